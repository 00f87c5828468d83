//! gRPC messages inside of HTTP bodies: taken out, changed, put back.
//!
//! Source: gRPC over HTTP2, "Length-Prefixed-Message".

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf as _, Bytes, BytesMut};
use http::{HeaderMap, HeaderValue, Response, header};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Frame;
use prost::Message;
use tonic::body::Body;
use tonic::codec::{CompressionEncoding, DecodeBuf, Decoder};
use tonic::{Status, Streaming};

const PREFIX_BYTES: usize = 5;

/// A message with its prefix.
pub fn frame(message: &[u8]) -> Bytes {
    // What is longer than 4 GiB is refused long before.
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    [&[0], &length.to_be_bytes()[..], message].concat().into()
}

/// The message of a body that holds one, and nothing else.
///
/// # Errors
/// It is compressed, or no message at all.
pub fn only_message(mut body: Bytes) -> Result<Bytes, Status> {
    match body.first_chunk::<PREFIX_BYTES>() {
        Some([0, length @ ..]) if u32::from_be_bytes(*length) as usize == body.len() - PREFIX_BYTES => {
            body.advance(PREFIX_BYTES);
            Ok(body)
        }
        Some([1, ..]) => Err(Status::internal("the message is compressed, but grpc-encoding is not set")),
        Some(_) | None => Err(Status::internal("the request must contain exactly one message")),
    }
}

/// The message of a unary request that may be compressed.
///
/// # Errors
/// It is malformed, or decompresses to more than `limit` bytes.
pub async fn decompress(body: Bytes, encoding: CompressionEncoding, limit: usize) -> Result<Bytes, Status> {
    let mut messages = Streaming::new_request(RawDecoder, Full::new(body), Some(encoding), Some(limit));
    match (messages.message().await?, messages.message().await?) {
        (Some(message), None) => Ok(message),
        _ => Err(Status::internal("the request must contain exactly one message")),
    }
}

/// Decodes a message as its bytes.
struct RawDecoder;

impl Decoder for RawDecoder {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(source.copy_to_bytes(source.remaining())))
    }
}

/// An answer of one message.
pub fn respond(message: &impl Message) -> Response<Body> {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    let body = Full::new(frame(&message.encode_to_vec()));
    let body = body.with_trailers(std::future::ready(Some(Ok(trailers))));
    let mut response = Response::new(Body::new(body));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// What happens to a message on its way.
pub type Change = Box<dyn FnMut(Bytes) -> Result<Bytes, Status> + Send>;

/// An answer's body, each message of which is changed.
pub struct Changed {
    inner: Body,
    held: BytesMut,
    /// Longest message that is taken.
    limit: usize,
    change: Change,
}

impl Changed {
    /// `inner`, of messages of at most `limit` bytes.
    pub fn new(inner: Body, limit: usize, change: Change) -> Self {
        Self { inner, held: BytesMut::new(), limit, change }
    }

    /// All messages that have arrived whole.
    fn take(&mut self) -> Result<Bytes, Status> {
        let mut out = BytesMut::new();
        while let Some([flag, length @ ..]) = self.held.first_chunk::<PREFIX_BYTES>() {
            let (flag, length) = (*flag, u32::from_be_bytes(*length) as usize);
            if length > self.limit {
                let text = format!("grpc: received message larger than max ({length} vs. {})", self.limit);
                return Err(Status::resource_exhausted(text));
            }
            if self.held.len() < PREFIX_BYTES + length {
                break;
            }
            let mut message = self.held.split_to(PREFIX_BYTES + length).freeze();
            if flag == 0 {
                message.advance(PREFIX_BYTES);
                message = frame(&(self.change)(message)?);
            }
            out.extend_from_slice(&message);
        }
        Ok(out.freeze())
    }
}

impl hyper::body::Body for Changed {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            let next = std::task::ready!(Pin::new(&mut self.inner).poll_frame(context));
            let piece = match next {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(piece) => piece,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                other => return Poll::Ready(other),
            };
            self.held.extend_from_slice(&piece);
            match self.take() {
                Ok(messages) if messages.is_empty() => {}
                Ok(messages) => return Poll::Ready(Some(Ok(Frame::data(messages)))),
                Err(status) => return Poll::Ready(Some(Ok(Frame::trailers(trailers_of(&status))))),
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }
}

/// A refusal behind messages that were sent already.
fn trailers_of(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    // A status that cannot be written is an end all the same.
    let _ = status.add_header(&mut trailers);
    trailers
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn changed(limit: usize) -> Changed {
        let double = |message: Bytes| Ok([&message[..], &message[..]].concat().into());
        Changed::new(Body::empty(), limit, Box::new(double))
    }

    #[test]
    fn messages_are_changed_however_they_arrive() {
        let wire = [frame(b"one"), frame(b""), frame(b"three")].concat();
        let want = [frame(b"oneone"), frame(b""), frame(b"threethree")].concat();
        for size in 1..=wire.len() {
            let mut body = changed(5);
            let mut got = Vec::new();
            for piece in wire.chunks(size) {
                body.held.extend_from_slice(piece);
                got.extend_from_slice(&body.take().unwrap());
            }
            assert_eq!(got, want, "in pieces of {size}");
        }
        let mut body = changed(4);
        body.held.extend_from_slice(&wire);
        assert_eq!(body.take().unwrap_err().code(), tonic::Code::ResourceExhausted);
    }

    #[test]
    fn a_request_is_one_message() {
        assert_eq!(only_message(frame(b"x")).unwrap(), "x");
        assert_eq!(only_message(frame(b"")).unwrap(), "");
        for wrong in [&b""[..], b"\0\0\0", b"\0\0\0\0\x02x", b"\x01\0\0\0\x01x", b"\0\0\0\0\x01xy"] {
            assert!(only_message(Bytes::copy_from_slice(wrong)).is_err(), "{wrong:?}");
        }
    }
}
