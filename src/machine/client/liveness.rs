//! Requests without a deadline, which fail when their machine reboots or stays unreachable.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use http::{HeaderValue, Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use proa_machine_api::liveness::{Liveness, PROBE_INTERVAL_S, Probe};
use proa_machine_api::{Code, Error, Result, route::TARGET_HEADER, routes, status::Status};
use proa_transport::tls::ClientTls;
use tokio::time::{Instant, sleep, timeout};

use crate::wire::{self, Body};

const PROBE_TIMEOUT: Duration = Duration::from_secs(30);

/// Like [`wire::send`], and probes the endpoint and the target until the response's head arrives.
pub(crate) async fn send(
    endpoint: &str,
    tls: Option<&ClientTls>,
    request: Request<Body>,
) -> Result<Response<Incoming>> {
    let (target, has_sent) =
        (request.headers().get(TARGET_HEADER).cloned(), Arc::new(AtomicBool::new(false)));
    let request = request.map(|body| track(body, Arc::clone(&has_sent)));
    let watch = async {
        let (started, mut liveness) = (Instant::now(), Liveness::default());
        loop {
            sleep(Duration::from_secs(PROBE_INTERVAL_S)).await;
            let elapsed_s = started.elapsed().as_secs();
            // An upload can saturate a slow link, so that probes would time out.
            let probe = match has_sent.swap(false, Ordering::Relaxed) {
                true => Probe::Reachable { uptime_s: None },
                false => probe(endpoint, tls, target.as_ref()).boxed().await,
            };
            if let Some(loss) = liveness.record(elapsed_s, probe) {
                return Error::new(Code::Unreachable, loss.to_string());
            }
        }
    };
    tokio::select! {
        biased;
        response = wire::send(endpoint, tls, request) => response,
        error = watch => Err(error.hint("the request may have taken effect; see proactl status")),
    }
}

/// Sets `has_sent` with each part of a stream. A body in memory is left alone, and so keeps its `Content-Length`.
fn track(body: Body, has_sent: Arc<AtomicBool>) -> Body {
    if hyper::body::Body::size_hint(&body).exact().is_some() {
        return body;
    }
    let tracked = body.map_frame(move |frame| {
        has_sent.store(true, Ordering::Relaxed);
        frame
    });
    tracked.boxed_unsync()
}

async fn probe(endpoint: &str, tls: Option<&ClientTls>, target: Option<&HeaderValue>) -> Probe {
    let mut uptimes_s = Vec::new();
    for target in std::iter::once(None).chain(target.map(Some)) {
        match timeout(PROBE_TIMEOUT, status(endpoint, tls, target)).await {
            Ok(Ok(status)) => uptimes_s.push(status.uptime_s),
            Ok(Err(error)) if error.code != Code::Unreachable => {}
            Ok(Err(_)) | Err(_) => return Probe::Unreachable,
        }
    }
    // A machine that cannot read its uptime reports 0.
    Probe::Reachable { uptime_s: uptimes_s.into_iter().filter(|it| *it > 0).min() }
}

async fn status(endpoint: &str, tls: Option<&ClientTls>, target: Option<&HeaderValue>) -> Result<Status> {
    let mut request = Request::get(routes::STATUS.0.path).body(wire::full(""))?;
    if let Some(target) = target {
        request.headers_mut().insert(TARGET_HEADER, target.clone());
    }
    let response = wire::accept(wire::send(endpoint, tls, request).await?).await?;
    Ok(serde_json::from_slice(&wire::read(response.into_body()).await?)?)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{UnixListener, UnixStream};

    use super::*;

    async fn accept(listener: &UnixListener) -> (UnixStream, String) {
        let (mut stream, mut head) = (listener.accept().await.unwrap().0, String::new());
        while !head.ends_with("\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap().into());
        }
        (stream, head)
    }

    async fn respond(stream: &mut UnixStream, body: &str) {
        let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        stream.write_all(response.as_bytes()).await.unwrap();
    }

    /// Sends a request to an endpoint that responds only when the second round of probes begins.
    async fn send_slow_request(endpoint_uptime_s: u64, target_uptime_s: u64) -> Result {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("socket");
        let listener = UnixListener::bind(&socket).unwrap();
        tokio::spawn(async move {
            let (mut pending, _) = accept(&listener).await;
            for _ in 0..2 {
                let (mut stream, head) = accept(&listener).await;
                let uptime_s = if head.contains("machine-3") { target_uptime_s } else { endpoint_uptime_s };
                respond(&mut stream, &format!(r#"{{"uptime_s":{uptime_s}}}"#)).await;
            }
            let _probe = accept(&listener).await;
            respond(&mut pending, "null").await;
        });
        let request = Request::post("/").header(TARGET_HEADER, "machine-3").body(wire::full("")).unwrap();
        let response = timeout(Duration::from_secs(120), send(socket.to_str().unwrap(), None, request));
        response.await.unwrap().map(drop)
    }

    #[tokio::test]
    async fn a_slow_request_fails_only_if_a_machine_on_its_path_has_rebooted() {
        let (neither, unknown, endpoint, target) = tokio::join!(
            send_slow_request(900, 900),
            send_slow_request(900, 0),
            send_slow_request(3, 900),
            send_slow_request(900, 3),
        );
        neither.and(unknown).unwrap();
        for error in [endpoint, target].map(Result::unwrap_err) {
            assert_eq!(error.code, Code::Unreachable);
            assert!(error.message.contains("rebooted before it responded"), "{error}");
        }
    }
}
