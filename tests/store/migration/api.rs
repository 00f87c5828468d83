//! A blocking client for the JSON gateway and the v2 API, which etcd and Proa both serve.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use proa_test_support::etcd::PATIENCE;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

/// A response. The status is 0 if there was none.
#[derive(Debug, Default)]
pub struct Response {
    pub status: u16,
    pub body: Value,
    /// `X-Etcd-Index`.
    pub index: Option<u64>,
}

pub struct Api {
    url: String,
    client: Client<HttpConnector, Full<Bytes>>,
    runtime: Runtime,
}

pub fn base64(text: &str) -> String {
    STANDARD.encode(text)
}

impl Api {
    pub fn new(url: &str) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        Self { url: url.to_owned(), client: Client::builder(TokioExecutor::new()).build_http(), runtime }
    }

    pub fn v3(&self, token: Option<&str>, path: &str, body: &Value) -> Response {
        self.send("POST", &format!("/v3/{path}"), token, body.to_string())
    }

    /// Writes a v3 key; the HTTP status.
    pub fn put(&self, token: Option<&str>, key: &str, value: &str) -> u16 {
        self.v3(token, "kv/put", &json!({"key": base64(key), "value": base64(value)})).status
    }

    /// The value of a v3 key.
    pub fn get(&self, token: Option<&str>, key: &str) -> Option<String> {
        let response = self.v3(token, "kv/range", &json!({"key": base64(key)}));
        assert_eq!(response.status, 200, "{response:?}");
        Some(String::from_utf8(STANDARD.decode(response.body["kvs"][0]["value"].as_str()?).unwrap()).unwrap())
    }

    /// `login` is `USER:PASSWORD`.
    pub fn v2(&self, login: Option<&str>, method: &str, path: &str, body: &str) -> Response {
        let credentials = login.map(|login| format!("Basic {}", base64(login)));
        self.send(method, &format!("/v2/{path}"), credentials.as_deref(), body.to_owned())
    }

    /// A token; `None` if the login fails or authentication is disabled.
    pub fn log_in(&self, user: &str, password: &str) -> Option<String> {
        let response = self.v3(None, "auth/authenticate", &json!({"name": user, "password": password}));
        response.body["token"].as_str().map(str::to_owned)
    }

    /// Whether the server has a leader and reports a cluster version with this prefix.
    pub fn is_ready(&self, version: &str) -> bool {
        let reported = self.send("GET", "/version", None, String::new()).body["etcdcluster"].take();
        reported.as_str().is_some_and(|reported| reported.starts_with(version))
            && self.v2(None, "GET", "auth/enable", "").status == 200
            && self.v2(None, "GET", "stats/self", "").body["state"] == "StateLeader"
    }

    fn send(&self, method: &str, path: &str, credentials: Option<&str>, body: String) -> Response {
        let kind =
            if body.starts_with('{') { "application/json" } else { "application/x-www-form-urlencoded" };
        let request = http::Request::builder().method(method).uri(format!("{}{path}", self.url));
        let request =
            credentials.into_iter().fold(request, |request, value| request.header("authorization", value));
        let request = request.header("content-type", kind).body(Full::from(body)).unwrap();
        let exchange = async {
            let (head, body) = self.client.request(request).await.ok()?.into_parts();
            let body = serde_json::from_slice(&body.collect().await.ok()?.to_bytes()).unwrap_or_default();
            let index = head.headers.get("x-etcd-index").and_then(|index| index.to_str().ok()?.parse().ok());
            Some(Response { status: head.status.as_u16(), body, index })
        };
        let response = self.runtime.block_on(async { tokio::time::timeout(PATIENCE, exchange).await });
        response.unwrap_or_else(|_| panic!("no response to {method} {path}")).unwrap_or_default()
    }
}
