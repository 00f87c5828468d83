//! Connects to a URL, with TLS where it is required.

use std::io;

use proa_base::url::Url;

use crate::Socket;
use crate::tls::{ClientTls, Stream};

/// Dials who is at `url` and shakes hands, if that or the cluster asks for TLS.
///
/// # Errors
/// What went wrong with the connection or was wrong with a certificate.
pub async fn reach(url: &Url, tls: Option<&ClientTls>) -> io::Result<Stream<Socket>> {
    let socket = Socket::connect(&url.address).await?;
    let Some(tls) = tls.filter(|tls| tls.is_for(url)) else { return Ok(Stream::Plain(socket)) };
    match tls.connect(&url.address.authority(), socket).await {
        Err(error) if tls.forgives(url, &error) => Socket::connect(&url.address).await.map(Stream::Plain),
        shaken => shaken,
    }
}
