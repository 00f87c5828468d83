//! Tells a client in its own protocol, HTTP/1 or HTTP/2, why its connection is refused.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

/// The start of the HTTP/2 preface, and of no HTTP/1 method. Source: RFC 9113, section 3.4.
const HTTP_2: &[u8; 3] = b"PRI";
/// How long a refused client has to send its request and read the reason.
const TIMEOUT: Duration = Duration::from_secs(1);
/// HTTP/2 error codes. Source: RFC 9113, section 7.
const ENHANCE_YOUR_CALM: u32 = 11;
const INADEQUATE_SECURITY: u32 = 12;

/// The kind of a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The client must use TLS.
    TlsRequired,
    /// The client is not authorized.
    Forbidden,
    /// A connection limit is reached.
    Overloaded,
}

/// Sends `text` to a client of which nothing was read yet, and closes the connection. A client that
/// does not speak HTTP gets nothing.
pub async fn reject<S: AsyncRead + AsyncWrite + Unpin>(stream: &mut S, reason: Reason, text: &str) {
    // A client that has gone needs no reason.
    let _ = timeout(TIMEOUT, explain(stream, reason, text)).await;
}

async fn explain<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    reason: Reason,
    text: &str,
) -> io::Result<()> {
    let mut start = [0; HTTP_2.len()];
    stream.read_exact(&mut start).await?;
    if !start.iter().all(u8::is_ascii_uppercase) {
        return Ok(());
    }
    let (status, code) = match reason {
        Reason::TlsRequired => ("400 Bad Request", INADEQUATE_SECURITY),
        Reason::Forbidden => ("403 Forbidden", INADEQUATE_SECURITY),
        Reason::Overloaded => ("503 Service Unavailable", ENHANCE_YOUR_CALM),
    };
    let answer = match &start == HTTP_2 {
        true => go_away(code, text),
        false => format!("HTTP/1.0 {status}\r\nContent-Type: text/plain\r\n\r\n{text}\n").into(),
    };
    stream.write_all(&answer).await?;
    stream.shutdown().await?;
    // Closing with unread input resets the connection, which discards the answer.
    tokio::io::copy(stream, &mut tokio::io::sink()).await.map(drop)
}

/// The empty SETTINGS frame that a server must begin with, and a GOAWAY frame with `text` as its
/// debug data. Source: RFC 9113, sections 6.5 and 6.8.
fn go_away(code: u32, text: &str) -> Vec<u8> {
    let text = &text.as_bytes()[..text.len().min(1024)];
    let [high, low] = u16::try_from(8 + text.len()).expect("it was cut").to_be_bytes();
    let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    let header = [0, high, low, 7, 0, 0, 0, 0, 0];
    let last_stream = [0; 4];
    [&settings[..], &header, &last_stream, &code.to_be_bytes(), text].concat()
}
