//! How the load reaches a member.
//!
//! What the load takes of the processor the servers do not have, and what waits in it
//! counts as their delay. So requests go straight to the protocol, and no answer is decoded.

use std::fmt::Display;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use h2::client::SendRequest;
use http::{HeaderMap, Request, Uri};
use proa_etcd_client::api::EtcdError;
use prost::Message;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// More than the answers of all streams that wait.
const WINDOW_BYTES: u32 = 1 << 20;
/// What precedes a message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;
/// More than an answer of the v2 API has.
const MOST_HEADERS: usize = 32;
/// How often a request is made, and the pause in between. A member of etcd that has fallen behind
/// refuses its clients until those of the others are done, which takes minutes.
const TRIES: usize = 9_000;
const TRY_AGAIN: Duration = Duration::from_millis(100);
/// What a member says that has more to do than it can.
const BUSY: [EtcdError; 2] = [EtcdError::TooManyRequests, EtcdError::Timeout];

async fn connect(url: &str) -> TcpStream {
    let stream = TcpStream::connect(url.trim_start_matches("http://")).await.expect("a member that listens");
    stream.set_nodelay(true).expect("a TCP connection");
    stream
}

/// Pauses after a request was refused for the `tried`th time.
///
/// # Panics
/// If that was its last try.
async fn wait_to_try_again(tried: usize, refusal: impl Display) {
    assert!(tried < TRIES, "{refusal}");
    if tried == 1 {
        eprintln!("bench: trying again: {refusal}");
    }
    tokio::time::sleep(TRY_AGAIN).await;
}

/// A connection on which one method is called; clones share it.
#[derive(Clone)]
pub struct Grpc {
    sender: SendRequest<Bytes>,
    method: Uri,
}

impl Grpc {
    /// Connects to the member at `url`, for a method of its key-value service.
    pub async fn connect(url: &str, method: &str) -> Self {
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        let (sender, connection) = builder.handshake(connect(url).await).await.expect("HTTP/2");
        // It ends with the last sender.
        tokio::spawn(connection);
        let method = format!("{url}/etcdserverpb.KV/{method}").parse().expect("a URL made here");
        Self { sender, method }
    }

    /// Calls the method and takes the whole answer. A busy member is asked again, and that time is the call's.
    ///
    /// # Panics
    /// If it is refused for another reason.
    pub async fn call(&self, message: &impl Message) {
        self.call_while(message, is_busy).await;
    }

    /// The same for what is not measured, whatever the reason: leaders change while millions of keys come.
    pub async fn insist(&self, message: &impl Message) {
        self.call_while(message, |_| true).await;
    }

    async fn call_while(&self, message: &impl Message, may_pass: fn(&HeaderMap) -> bool) {
        for tried in 1.. {
            let Err(refusal) = self.try_call(message).await else { return };
            let said = format!("{}: {refusal:?}", self.method);
            assert!(may_pass(&refusal), "{said}");
            wait_to_try_again(tried, said).await;
        }
    }

    async fn try_call(&self, message: &impl Message) -> Result<(), HeaderMap> {
        let mut body = BytesMut::with_capacity(PREFIX_BYTES + message.encoded_len());
        body.put_u8(0);
        body.put_u32(message.encoded_len() as u32);
        message.encode(&mut body).expect("room was made");
        let request = Request::post(self.method.clone())
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())
            .expect("a request");
        let mut sender = self.sender.clone().ready().await.expect("a connection that lasts");
        let (answer, mut stream) = sender.send_request(request, false).expect("a connection that lasts");
        stream.send_data(body.freeze(), true).expect("a connection that lasts");
        let (head, mut body) = answer.await.expect("an answer").into_parts();
        while let Some(part) = body.data().await {
            let length = part.expect("a whole answer").len();
            body.flow_control().release_capacity(length).expect("what came is given back");
        }
        // A refusal has no body, and its status is where the headers are.
        let trailers = body.trailers().await.expect("a whole answer").unwrap_or(head.headers);
        if trailers.get("grpc-status").is_some_and(|status| status == "0") { Ok(()) } else { Err(trailers) }
    }
}

fn is_busy(refusal: &HeaderMap) -> bool {
    refusal.get("grpc-message").is_some_and(|said| BUSY.iter().any(|busy| said == busy.text()))
}

/// A connection for the v2 API.
pub struct V2 {
    stream: TcpStream,
    answer: Vec<u8>,
}

impl V2 {
    /// Connects to the member at `url`.
    pub async fn connect(url: &str) -> Self {
        Self { stream: connect(url).await, answer: Vec::new() }
    }

    /// Sets a key to a value, or reads it without one, and takes the whole answer.
    ///
    /// # Panics
    /// If the answer is no success.
    pub async fn ask(&mut self, key: &str, value: Option<&str>) {
        assert!(self.succeeds(key, value).await, "{}", self.answer.escape_ascii());
    }

    /// Sets a key as [`Grpc::insist`] does.
    pub async fn insist(&mut self, key: &str, value: &str) {
        for tried in 1.. {
            if self.succeeds(key, Some(value)).await {
                return;
            }
            wait_to_try_again(tried, self.answer.escape_ascii()).await;
        }
    }

    async fn succeeds(&mut self, key: &str, value: Option<&str>) -> bool {
        let request = match value {
            None => format!("GET /v2/keys/{key} HTTP/1.1\r\nHost: bench\r\n\r\n"),
            Some(value) => format!(
                "PUT /v2/keys/{key} HTTP/1.1\r\nHost: bench\r\n\
                 Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\nvalue={value}",
                "value=".len() + value.len()
            ),
        };
        self.stream.write_all(request.as_bytes()).await.expect("a connection that lasts");
        self.answer.clear();
        while !is_whole(&self.answer) {
            let read = self.stream.read_buf(&mut self.answer).await.expect("a connection that lasts");
            assert_ne!(read, 0, "{key}: the answer ends in the middle");
        }
        self.answer.starts_with(b"HTTP/1.1 2")
    }
}

/// Whether this is all of an answer, and not only its beginning.
///
/// # Panics
/// If it is none, or does not tell its length.
fn is_whole(answer: &[u8]) -> bool {
    let mut headers = [httparse::EMPTY_HEADER; MOST_HEADERS];
    let mut head = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(body) = head.parse(answer).expect("HTTP") else { return false };
    let length = head.headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-length"));
    let length = length.and_then(|length| std::str::from_utf8(length.value).ok()?.parse::<usize>().ok());
    answer.len() >= body + length.expect("a length")
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    /// Source: what etcd says under a load that lasts, and when its quota is used up.
    #[test]
    fn only_a_busy_member_is_asked_again() {
        let is_asked_again = |said| {
            let mut refusal = HeaderMap::new();
            refusal.insert("grpc-message", HeaderValue::from_static(said));
            is_busy(&refusal)
        };
        assert!(is_asked_again("etcdserver: too many requests"));
        assert!(is_asked_again("etcdserver: request timed out"));
        assert!(!is_asked_again("etcdserver: mvcc: database space exceeded"));
        assert!(!is_busy(&HeaderMap::new()));
    }
}
