//! One HTTP/1 request to a member of the store or to a socket of this machine.

use std::{io, time::Duration};

use http::{Method, Request, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{
    body::{Bytes, Incoming},
    client::conn::http1,
};
use proa_base::url::{self, Url};

use super::{Line, Proxies};
use crate::tls::{ClientTls, TlsError, TlsFiles};

/// The largest answer: a lock with 1024 holders, or a cordon with a thousand units.
const MAX_ANSWER_BYTES: usize = 1 << 20;
/// For connection, request and answer together: a leader election (about 1.3 s)
/// ends inside it.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Whom to ask.
#[derive(Clone, Debug)]
pub struct Place {
    /// Where it is.
    pub url: Url,
    /// What TLS is spoken with, if it is.
    pub tls: Option<ClientTls>,
}

impl Place {
    /// Where each of these members is asked, with these files where TLS is spoken.
    ///
    /// # Errors
    /// Files for TLS that cannot be used.
    ///
    /// # Panics
    /// On a URL that no client is made of.
    pub fn of_members(urls: &[String], files: Option<&TlsFiles>) -> Result<Vec<Self>, TlsError> {
        let has_pass = files.is_some_and(|files| files.pass.is_some());
        let has_files = files.is_some() && !has_pass;
        let parse = |text: &String| parse(text, has_files).expect("a client was made of it");
        let urls: Vec<Url> = urls.iter().map(parse).collect();
        let tls = match has_pass || urls.iter().any(|url| url.encrypted) {
            true => Some(ClientTls::new(files.cloned().unwrap_or_default())?),
            false => None,
        };
        let place = |url: Url| Self { tls: tls.clone().filter(|tls| tls.is_for(&url)), url };
        Ok(urls.into_iter().map(place).collect())
    }
}

/// An endpoint as the store's client takes it: without a scheme, and by `unix`, TLS is
/// spoken when there are files for it.
fn parse(text: &str, has_files: bool) -> Result<Url, String> {
    let scheme = text.split_once("://").map(|(scheme, _)| scheme);
    let url = match scheme {
        None => url::parse(&format!("http://{text}"))?,
        Some(_) => url::parse(text)?,
    };
    let encrypted = url.encrypted || (has_files && matches!(scheme, None | Some("unix")));
    Ok(Url { encrypted, ..url })
}

/// What was answered.
#[derive(Debug)]
pub struct Answer {
    /// The HTTP status.
    pub status: u16,
    /// `X-Etcd-Index`-like headers are not needed: bodies say it all.
    pub body: Bytes,
}

/// Asks once. `content_type` is that of a body that is not empty.
///
/// # Errors
/// What the connection said; nobody knows then whether the request arrived.
pub async fn ask(
    place: &Place,
    method: Method,
    path: &str,
    content_type: &'static str,
    body: String,
) -> io::Result<Answer> {
    let authority = place.url.address.authority();
    let asking = async {
        // Members are asked directly, as by their gRPC clients.
        let line = Line::open(&place.url, place.tls.as_ref(), &Proxies::default()).await?;
        exchange(line, &authority, method, path, content_type, body).await
    };
    match tokio::time::timeout(TIMEOUT, asking).await {
        Ok(answer) => answer,
        Err(_) => Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("request timed out after {} s", TIMEOUT.as_secs()),
        )),
    }
}

async fn exchange(
    line: Line,
    host: &str,
    method: Method,
    path: &str,
    content_type: &'static str,
    body: String,
) -> io::Result<Answer> {
    let mut request = Request::builder().method(method).uri(path).header(header::HOST, host);
    if !body.is_empty() {
        request = request.header(header::CONTENT_TYPE, content_type);
    }
    let request = request.body(Full::new(Bytes::from(body))).map_err(io::Error::other)?;
    let mut talk = line.talk(&http1::Builder::new()).await.map_err(io::Error::other)?;
    let answer = talk.ask(request).await.map_err(io::Error::other)?;
    let status = answer.status().as_u16();
    let body = Limited::<Incoming>::new(answer.into_body(), MAX_ANSWER_BYTES).collect().await;
    Ok(Answer { status, body: body.map_err(io::Error::other)?.to_bytes() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_asked_as_the_stores_client_asks_it() {
        #[rustfmt::skip]
        let cases = [
            ("http://m:1",   true,  false, "m:1"),
            ("https://m:1/", false, true,  "m:1"),
            ("m:1",          false, false, "m:1"),
            ("m:1",          true,  true,  "m:1"),
            ("unix:///r/e",  false, false, "/r/e"),
            ("unix:///r/e",  true,  true,  "/r/e"),
            ("unixs:///r/e", false, true,  "/r/e"),
        ];
        for (text, has_files, encrypted, want) in cases {
            let found = parse(text, has_files).map(|url| (url.encrypted, url.address.to_string()));
            assert_eq!(found, Ok((encrypted, want.to_owned())), "{text} {has_files}");
        }
    }
}
