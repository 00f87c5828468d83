//! The dashboard's HTTP server on the operator's computer.
//!
//! Its data requires a token. The token is in the URL's fragment and the page sends it in a header, because
//! browsers send cookies to every port of a host. Other origins cannot set that header or read the response.
//!
//! The page has no build step and no dependencies. `tests/dashboard/check.sh` type-checks and lints it. Its
//! content security policy forbids HTML from strings.

mod details;
mod poll;

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, Method, Request, Response, header};
use hyper::body::Incoming;
use proa_admin_model::doctor::Finding;
use proa_base::known::{Known, Partial};
use proa_base::percent::decode;
use proa_machine_api::{About, Code, Error, Result};
use proa_machine_client::wire::{self, Body};
use proa_machine_client::{Cluster, random_id, say};
use sha2::{Digest, Sha256};
use tokio::sync::watch;

use crate::contexts;
use poll::State;

const JAVASCRIPT: &str = "text/javascript; charset=utf-8";
const ASSETS: [(&str, &str, &str); 10] = [
    ("/", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("/icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
    ("/style.css", "text/css", include_str!("page/style.css")),
    ("/app.js", JAVASCRIPT, include_str!("page/app.js")),
    ("/dom.js", JAVASCRIPT, include_str!("page/dom.js")),
    ("/known.js", JAVASCRIPT, include_str!("page/known.js")),
    ("/machines.js", JAVASCRIPT, include_str!("page/machines.js")),
    ("/projects.js", JAVASCRIPT, include_str!("page/projects.js")),
    ("/pages.js", JAVASCRIPT, include_str!("page/pages.js")),
    ("/widgets.js", JAVASCRIPT, include_str!("page/widgets.js")),
];
const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    ("cross-origin-resource-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-store"),
];
const POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// The body of `/api/state`.
#[derive(serde::Serialize)]
struct Page<'a> {
    name: &'a str,
    findings: Known<Partial<Vec<Finding>>>,
    #[serde(flatten)]
    state: &'a State,
}

struct Dashboard {
    cluster: Cluster,
    name: String,
    token: String,
    state: watch::Sender<State>,
    /// The time of the page's last request. The cluster is polled only while a page is open.
    visited: watch::Sender<Option<std::time::Instant>>,
}

/// Serves the dashboard on a loopback port until the process ends. `opened` receives its URL.
///
/// # Errors
/// The port is in use.
pub async fn serve(cluster: Cluster, name: String, port: u16, opened: impl FnOnce(&str)) -> Result {
    let listener = proa_transport::host::listen(&format!("127.0.0.1:{port}"))
        .await
        .about(format!("cannot listen on port {port}"))?;
    let (token, state, visited) = (random_id()?, watch::Sender::default(), watch::Sender::default());
    let url = format!("http://{}/#token={token}", listener.local_addr()?);
    let dashboard = Arc::new(Dashboard { cluster, name, token, state, visited });
    say(format!("Dashboard: {url}"));
    opened(&url);
    let server = Arc::clone(&dashboard);
    let respond = move |request| Arc::clone(&server).respond(request);
    tokio::join!(
        poll::run(&dashboard),
        proa_transport::http::serve(listener.into(), None, std::future::pending(), respond)
    );
    Ok(())
}

/// Opens a URL in the desktop's browser through a private file, because other users can read command lines.
pub fn open_browser(url: &str) {
    let has_desktop = ["DISPLAY", "WAYLAND_DISPLAY"].iter().any(|name| contexts::variable(name).is_some());
    let page = format!("<!doctype html><meta http-equiv=refresh content=\"0;url={url}\">");
    if has_desktop && let Ok(path) = contexts::write("dashboard.html", page.as_bytes()) {
        // The URL has been printed, so a failure needs no message.
        let _ =
            tokio::process::Command::new("xdg-open").arg(path).stderr(std::process::Stdio::null()).spawn();
    }
}

impl Dashboard {
    async fn respond(self: Arc<Self>, request: Request<Incoming>) -> Response<Body> {
        let mut response = self.route(&request.map(drop)).await.unwrap_or_else(wire::refusal);
        for (name, value) in HEADERS {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        response
    }

    async fn route(&self, request: &Request<()>) -> Result<Response<Body>> {
        let text =
            |name| request.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        // Against DNS rebinding. The port may differ behind an SSH tunnel.
        if !matches!(text(header::HOST).split(':').next(), Some("127.0.0.1" | "localhost")) {
            return Err(Error::new(Code::Denied, "expected the host 127.0.0.1"));
        }
        if request.method() != Method::GET {
            return Err(Error::new(Code::WrongMethod, "the dashboard is read-only"));
        }
        let path = request.uri().path();
        if let Some((_, media_type, content)) = ASSETS.iter().find(|(name, ..)| *name == path) {
            return Ok(wire::content(media_type, *content));
        }
        // Comparing digests reveals nothing about the token through timing.
        if Sha256::digest(text(header::AUTHORIZATION)) != Sha256::digest(format!("Bearer {}", self.token)) {
            return Err(Error::new(
                Code::Unauthenticated,
                "this tab has no token; open the complete address that proactl dashboard printed",
            ));
        }
        match path.split('/').collect::<Vec<_>>()[..] {
            ["", "api", "state", known] => Ok(self.next_state(known.parse().unwrap_or(u64::MAX)).await),
            ["", "api", "log", name, search] => {
                Ok(wire::json(&self.log(&decode(name)?, &decode(search)?).await?))
            }
            ["", "api", "releases", project] => Ok(wire::json(&self.releases(&decode(project)?).await?)),
            ["", "api", "volumes"] => Ok(wire::json(&self.volumes().await?)),
            ["", "api", "audit"] => Ok(wire::json(&self.audit().await?)),
            _ => Err(Error::new(Code::NotFound, "no such page")),
        }
    }

    async fn next_state(&self, known: u64) -> Response<Body> {
        self.visited.send_replace(Some(std::time::Instant::now()));
        let mut changes = self.state.subscribe();
        let _ = tokio::time::timeout(POLL_TIMEOUT, async {
            changes.wait_for(|state| state.version != known).await.is_ok()
        })
        .await;
        let state = &*self.state.borrow();
        wire::json(&Page { name: &self.name, findings: state.findings(), state })
    }
}
