//! The HTTP client for ACME, with Proa's resolver, trusted CAs and proxy settings.

use std::{path::PathBuf, pin::Pin};

use http::{Request, header};
use http_body_util::Limited;
use hyper::{body::Bytes, client::conn::http1};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};
use proa_base::cli::chain;
use proa_fleet_daemon::certificates::Error;
use proa_net::{
    tls::{ClientTls, TlsFiles},
    web::{Line, Proxies, Target},
};

const MAX_RESPONSE_BYTES: usize = 1 << 20;

pub struct Client(ClientTls);

impl Client {
    pub fn new(trusted_ca: Option<PathBuf>) -> Result<Self, Error> {
        Ok(Self(ClientTls::new(TlsFiles { trusted_ca, ..TlsFiles::default() })?))
    }
}

impl HttpClient for Client {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let (tls, url) = (self.0.clone(), request.uri().to_string());
        Box::pin(async move {
            let response = send(&tls, &url, request).await;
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
