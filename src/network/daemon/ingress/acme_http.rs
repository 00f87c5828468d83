//! The HTTP client for ACME, with Proa's resolver, trusted CAs and proxy settings.

use std::{
    path::PathBuf,
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
};

use http::{Request, StatusCode, header};
use http_body_util::Limited;
use hyper::{body::Bytes, client::conn::http1};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};
use proa_base::{cli::chain, utc::now_unix_s};
use proa_fleet_registry::certificates::Error;
use proa_transport::tls::{ClientTls, TlsFiles};
use proa_transport::web::{Line, Proxies, Target};
use time::{OffsetDateTime, format_description::well_known::Rfc2822};

const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// The parts of a response that the ACME library's errors leave out.
#[derive(Clone, Copy, Default)]
pub struct LastResponse {
    pub status: StatusCode,
    pub retry_after_s: Option<u64>,
}

impl LastResponse {
    fn of(parts: &http::response::Parts) -> Self {
        let text = |name| parts.headers.get(name)?.to_str().ok();
        // A date is relative to the CA's clock.
        let now_unix_s = text(header::DATE).and_then(parse_date).unwrap_or_else(now_unix_s);
        let retry_after_s = text(header::RETRY_AFTER).and_then(|it| parse_retry_after(it, now_unix_s));
        Self { status: parts.status, retry_after_s }
    }

    pub fn asks_to_wait(self) -> bool {
        matches!(self.status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE)
    }
}

fn parse_date(text: &str) -> Option<u64> {
    OffsetDateTime::parse(text, &Rfc2822).ok()?.unix_timestamp().try_into().ok()
}

/// The seconds to wait. Source: RFC 9110, section 10.2.3.
fn parse_retry_after(text: &str, now_unix_s: u64) -> Option<u64> {
    text.trim().parse().ok().or_else(|| Some(parse_date(text.trim())?.saturating_sub(now_unix_s)))
}

/// Clones share their last response.
#[derive(Clone)]
pub struct Client {
    tls: ClientTls,
    last: Arc<Mutex<LastResponse>>,
}

impl Client {
    pub fn new(trusted_ca: Option<PathBuf>) -> Result<Self, Error> {
        Ok(Self {
            tls: ClientTls::new(TlsFiles { trusted_ca, ..TlsFiles::default() })?,
            last: Arc::default(),
        })
    }

    pub fn last_response(&self) -> LastResponse {
        *self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl HttpClient for Client {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let (client, url) = (self.clone(), request.uri().to_string());
        Box::pin(async move {
            let response = send(&client.tls, &url, request).await;
            let last = response.as_ref().map(|it| LastResponse::of(&it.parts)).unwrap_or_default();
            *client.last.lock().unwrap_or_else(PoisonError::into_inner) = last;
            response.map_err(|error| instant_acme::Error::Other(format!("{url}: {}", chain(&*error)).into()))
        })
    }
}

async fn send(
    tls: &ClientTls,
    url: &str,
    mut request: Request<BodyWrapper<Bytes>>,
) -> Result<BytesResponse, Error> {
    let target = Target::parse(url)?;
    let host = request.uri().authority().map_or("", |authority| authority.as_str()).parse()?;
    request.headers_mut().insert(header::HOST, host);
    request.headers_mut().entry(header::USER_AGENT).or_insert("proa-netd".parse()?);
    *request.uri_mut() = target.path.parse()?;
    let line = Line::open(&target.url, Some(tls), &Proxies::of_environment()).await?;
    let response = line.talk(&http1::Builder::new()).await?.ask(request).await?;
    Ok(response.map(|body| Limited::new(body, MAX_RESPONSE_BYTES)).into())
}

#[cfg(test)]
mod mutation {
    use super::*;

    #[test]
    fn retry_after_is_a_number_of_seconds_or_a_date() {
        let samples = ["86400", "Fri, 02 Jan 1970 00:01:40 GMT"];
        assert_eq!(samples.map(|text| parse_retry_after(text, 100)), [Some(86_400); 2]);
        assert_eq!([samples[1], "soon"].map(|text| parse_retry_after(text, 90_000)), [Some(0), None]);
        proa_test_mutation::check_text(10_000, &samples, |text| parse_retry_after(text, 100).is_some());
    }
}
