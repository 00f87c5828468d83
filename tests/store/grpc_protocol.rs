//! gRPC's own features at a member and through the proxy: timeouts, compression, abandoned calls.

use std::time::{Duration, Instant};

use http::uri::PathAndQuery;
use hyper_util::client::legacy::{Client as Http, connect::HttpConnector};
use hyper_util::rt::TokioExecutor;
use proa_etcd_api::etcdserverpb::watch_request::RequestUnion;
use proa_etcd_api::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, PutResponse, RangeRequest,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use proa_etcd_api::v3lockpb::{LockRequest, LockResponse};
use proa_etcd_client::Client;
use proa_test_support::etcd::{Cluster, PATIENCE, put_surely, runtime, wait_for};
use prost::Message;
use tokio_stream::StreamExt as _;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;

use crate::proxy::Proxy;

const PUT: &str = "/etcdserverpb.KV/Put";
const LOCK: &str = "/v3lockpb.Lock/Lock";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// A client that, unlike tonic's channel, does not enforce `grpc-timeout` itself.
#[derive(Clone)]
struct Caller {
    grpc: tonic::client::Grpc<Http<HttpConnector, tonic::body::Body>>,
    timeout: Option<&'static str>,
}

impl Caller {
    fn new(url: &str) -> Self {
        let http = Http::builder(TokioExecutor::new()).http2_only(true).build_http();
        Self { grpc: tonic::client::Grpc::with_origin(http, url.parse().unwrap()), timeout: None }
    }

    fn with_timeout(&self, timeout: &'static str) -> Self {
        Self { timeout: Some(timeout), ..self.clone() }
    }

    fn with_gzip(self) -> Self {
        Self { grpc: self.grpc.send_compressed(Gzip), ..self }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(timeout) = self.timeout {
            request.metadata_mut().insert("grpc-timeout", timeout.parse().unwrap());
        }
        request
    }

    async fn unary<Q: Message + 'static, A: Message + Default + 'static>(
        &self,
        path: &'static str,
        message: Q,
    ) -> Result<A, Status> {
        let mut grpc = self.grpc.clone();
        let call = grpc.unary(self.request(message), PathAndQuery::from_static(path), ProstCodec::default());
        Ok(tokio::time::timeout(PATIENCE, call).await.expect("a response in time")?.into_inner())
    }

    /// Sends one message and keeps the stream open.
    async fn stream<Q: Message + 'static, A: Message + Default + 'static>(
        &self,
        path: &'static str,
        message: Q,
    ) -> Streaming<A> {
        let requests = self.request(tokio_stream::once(message).chain(tokio_stream::pending()));
        let mut grpc = self.grpc.clone();
        grpc.streaming(requests, PathAndQuery::from_static(path), ProstCodec::default())
            .await
            .unwrap()
            .into_inner()
    }

    async fn put(&self, key: &'static str, value: Vec<u8>) -> Result<PutResponse, Status> {
        self.unary(PUT, PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }).await
    }

    async fn watch(&self) -> Streaming<WatchResponse> {
        let create = WatchCreateRequest { key: "watched".into(), ..WatchCreateRequest::default() };
        self.stream(WATCH, WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).await
    }
}

/// Runs `check` against a member and against a proxy in front of it.
fn at_member_and_proxy(check: impl AsyncFn(&Cluster, Caller, &'static str)) {
    let cluster = Cluster::start(1, &[]);
    let proxy = Proxy::start(&cluster.endpoints(), &[]);
    runtime().block_on(async {
        check(&cluster, Caller::new(&cluster.members[0].client_url), "member").await;
        check(&cluster, Caller::new(&proxy.url), "proxy").await;
    });
}

async fn values(cluster: &Cluster, key: &str, range_end: &str) -> Vec<bytes::Bytes> {
    let request = RangeRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        ..RangeRequest::default()
    };
    cluster.client().range(request).await.unwrap().kvs.into_iter().map(|entry| entry.value).collect()
}

/// The value of a series in a member's `/metrics`; 0 if it is absent.
fn metric(url: &str, series: &str) -> f64 {
    let page = proa_test_support::http::ask(url, "GET", "/metrics", &[], "").body;
    let value = page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    value.map_or(0.0, |value| value.parse().unwrap())
}

#[test]
fn a_call_ends_at_its_timeout() {
    at_member_and_proxy(async |cluster, caller, name| {
        for (timeout, want) in [("1n", Code::DeadlineExceeded), ("soon", Code::Internal)] {
            let refused = caller.with_timeout(timeout).put("refused", Vec::new()).await.unwrap_err();
            assert_eq!(refused.code(), want, "{name}, {timeout}: {refused}");
        }
        caller.with_timeout("99999999H").put("in time", Vec::new()).await.unwrap();
        assert!(values(cluster, "refused", "").await.is_empty(), "{name}");

        let lock = || LockRequest { name: name.into(), lease: 0 };
        let _held: LockResponse = caller.unary(LOCK, lock()).await.unwrap();
        let begun = Instant::now();
        let waited = caller.with_timeout("500m").unary::<_, LockResponse>(LOCK, lock()).await.unwrap_err();
        assert_eq!(waited.code(), Code::DeadlineExceeded, "{name}: {waited}");
        assert!(begun.elapsed() >= Duration::from_millis(500), "{name}");

        let mut watch = caller.with_timeout("2S").watch().await;
        assert!(watch.message().await.unwrap().unwrap().created, "{name}");
        let ended = tokio::time::timeout(PATIENCE, watch.message()).await.unwrap().unwrap_err();
        assert_eq!(ended.code(), Code::DeadlineExceeded, "{name}: {ended}");
    });
}

#[test]
fn gzip_is_accepted_up_to_the_size_limit() {
    at_member_and_proxy(async |cluster, caller, name| {
        let caller = caller.with_gzip();
        let value = name.repeat(10_000).into_bytes();
        caller.put(name, value.clone()).await.unwrap();
        let refused = caller.put(name, vec![0; 3 << 20]).await.unwrap_err();
        assert_eq!(refused.code(), Code::ResourceExhausted, "{name}: {refused}");
        assert_eq!(values(cluster, name, "").await, [value], "{name}");

        assert!(caller.watch().await.message().await.unwrap().unwrap().created, "{name}");
        let id = cluster.client().lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).await.unwrap().id;
        let mut renewals: Streaming<LeaseKeepAliveResponse> =
            caller.stream("/etcdserverpb.Lease/LeaseKeepAlive", LeaseKeepAliveRequest { id }).await;
        assert_eq!(renewals.message().await.unwrap().unwrap().ttl, 600, "{name}");
    });
}

#[test]
fn writes_that_are_abandoned_or_time_out_count_as_failures() {
    let mut cluster = Cluster::start(2, &[]);
    let (url, runtime) = (&cluster.members[0].client_url.clone(), runtime());
    // After this write the member has no proposal of its own pending.
    runtime
        .block_on(async { put_surely(&Client::connect(std::slice::from_ref(url)).unwrap(), "k", "v").await });
    cluster.members[1].kill();
    let failed = || metric(url, "etcd_server_proposals_failed_total");
    let puts = |code: &str| {
        let labels = r#"grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary""#;
        metric(url, &format!(r#"grpc_server_handled_total{{grpc_code="{code}",{labels}}}"#))
    };
    let (caller, before) = (Caller::new(url), failed());

    let timed_out = runtime.block_on(caller.with_timeout("1S").put("k", Vec::new())).unwrap_err();
    assert_eq!(timed_out.code(), Code::DeadlineExceeded, "{timed_out}");
    assert_eq!((failed() - before, puts("DeadlineExceeded")), (1.0, 1.0));

    let pending = || metric(url, "etcd_server_proposals_pending");
    let others = pending();
    let abandoned = runtime.spawn(async move { caller.put("k", Vec::new()).await });
    wait_for("the proposal", || (pending() > others).then_some(()));
    abandoned.abort();
    wait_for("the abandoned call", || (puts("Unknown") == 1.0).then_some(()));
    wait_for("the second failed proposal", || (failed() - before == 2.0).then_some(()));
    assert_eq!(puts("Canceled"), 0.0);
}
