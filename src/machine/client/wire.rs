//! HTTP requests and streamed bodies, for clients and for machines that forward.

use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::FutureExt;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use hyper::body::{Bytes, Incoming};
use proa_base::url::{self, Address, Url};
use proa_machine_api::Code;

use data_encoding::HEXLOWER;
use digest_io::IoWrapper;
pub use proa_transport::http::{Body, chunks, content, full, relay, streamed};
use proa_transport::tls::ClientTls;
use proa_transport::web::{Line, Proxies};
use sha2::{Digest, Sha256};
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use proa_machine_api::{About, Error, Result};

/// The header with a file's permission bits, in decimal.
pub const MODE_HEADER: &str = "proa-mode";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest pause in a body. Commands send keepalives.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The limit for a response that is read into memory.
const MAX_RESPONSE_BYTES: usize = 64 << 20;
/// Sends a request to `HOST:PORT` over TLS, or to the Unix socket at an absolute path.
///
/// # Errors
/// [`Code::Unreachable`].
pub async fn send(
    address: &str,
    tls: Option<&ClientTls>,
    mut request: Request<Body>,
) -> Result<Response<Incoming>> {
    let (url, tls) = match address.starts_with('/') {
        true => (Url { encrypted: false, address: Address::Unix(address.into()) }, None),
        false => (url::parse(&format!("https://{address}"))?, tls),
    };
    request.headers_mut().entry(header::HOST).or_insert(HeaderValue::from_static("proa"));
    let exchange = async {
        if url.encrypted && tls.is_none() {
            return Err("the machine API requires a cluster key and an identity; pass --identity FILE, or run proactl auth enable".into());
        }
        let line = timeout(CONNECT_TIMEOUT, Line::open(&url, tls, &Proxies::default())).await;
        let line = line.map_err(|_| "connection timed out")??;
        Result::Ok(line.talk(&hyper::client::conn::http1::Builder::new()).await?.ask(request).await?)
    };
    // Boxed, or every caller's future would contain the state of the TLS handshake.
    exchange.boxed().await.map_err(|error| {
        Error::new(
            Code::Unreachable,
            proa_transport::tls::with_remedy(format!("cannot reach {address}: {error}")),
        )
    })
}

/// A successful response.
///
/// # Errors
/// The status and message of any other.
pub async fn accept(response: Response<Incoming>) -> Result<Response<Incoming>> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    Err(Error::of_response(status.as_u16(), &read(response.into_body()).await?))
}

/// A response with JSON.
pub fn json(value: &impl serde::Serialize) -> Response<Body> {
    proa_transport::http::json(StatusCode::OK, value)
}

/// The response for an error, in the format of fleet's API.
pub fn refusal(error: Error) -> Response<Body> {
    let status = StatusCode::from_u16(error.code.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    proa_transport::http::json(status, &error.body())
}

/// A whole body.
///
/// # Errors
/// It is too large or incomplete.
pub async fn read(body: Incoming) -> Result<Bytes> {
    let collected = timeout(IDLE_TIMEOUT, Limited::new(body, MAX_RESPONSE_BYTES).collect()).await;
    Ok(collected.map_err(|_| interrupted())?.map_err(|_| interrupted())?.to_bytes())
}

/// The next part of a body; `None` at its regular end.
///
/// # Errors
/// The body is incomplete.
pub async fn chunk(body: &mut Incoming) -> Result<Option<Bytes>> {
    let frame = timeout(IDLE_TIMEOUT, body.frame()).await.map_err(|_| interrupted())?;
    Ok(frame.transpose().map_err(|_| interrupted())?.map(|frame| frame.into_data().unwrap_or_default()))
}

pub(crate) fn interrupted() -> Error {
    Error::new(Code::Unreachable, "the connection was lost")
}

/// A regular file as a body, and its permission bits.
///
/// # Errors
/// It cannot be opened.
pub async fn open(path: &Path) -> Result<(Body, u32)> {
    let metadata = tokio::fs::metadata(path).await.about(path.display())?;
    if !metadata.is_file() {
        return Err(Error::new(
            Code::Invalid,
            format!("{}: expected a regular file; copy a directory with proactl exec tar", path.display()),
        ));
    }
    Ok((streamed(chunks(tokio::fs::File::open(path).await.about(path.display())?)), metadata.mode() & 0o777))
}

/// A temporary file, which is deleted when it is dropped.
pub struct Temporary(pub PathBuf);

impl Drop for Temporary {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Replaces a file with a body, once that is complete and on disk. Returns its SHA-256.
///
/// # Errors
/// The body is incomplete or cannot be written. The old file is then unchanged.
pub async fn save(mut body: Incoming, path: &Path, mode: u32) -> Result<String> {
    let write = async {
        let path = std::path::absolute(path.canonicalize().as_deref().unwrap_or(path))?;
        let old = path.metadata().ok();
        if old.as_ref().is_some_and(|old| !old.is_file()) {
            return Err(Error::new(Code::Invalid, "expected the path of a regular file"));
        }
        let temporary = Temporary(path.with_file_name(format!(".proa-{}.part", crate::random_id()?)));
        let mut file =
            tokio::fs::File::options().write(true).create_new(true).mode(0o600).open(&temporary.0).await?;
        let mut digest = Sha256::new();
        while let Some(bytes) = chunk(&mut body).await? {
            digest.update(&bytes);
            file.write_all(&bytes).await?;
        }
        file.flush().await?;
        // Only root can keep the owner, and FAT has neither owners nor modes.
        let _ = old.as_ref().map(|old| std::os::unix::fs::fchown(&file, Some(old.uid()), Some(old.gid())));
        let _ = file.set_permissions(PermissionsExt::from_mode(old.map_or(mode, |old| old.mode()))).await;
        file.sync_all().await?;
        tokio::fs::rename(&temporary.0, &path).await?;
        tokio::fs::File::open(path.parent().unwrap_or(&path)).await?.sync_all().await?;
        Ok(HEXLOWER.encode(&digest.finalize()))
    };
    write.await.about(format!("cannot write {}", path.display()))
}

/// The SHA-256 of a file.
///
/// # Errors
/// It cannot be read.
pub fn digest(path: &Path) -> Result<String> {
    let mut digest = IoWrapper(Sha256::new());
    std::fs::File::open(path).and_then(|mut file| io::copy(&mut file, &mut digest)).about(path.display())?;
    Ok(HEXLOWER.encode(&digest.0.finalize()))
}
