//! What the client of a watch stream hears: the last step of every delivery.
//!
//! The generated services pass each message through a dozen layers. Events come by the
//! hundred thousand, so their way from the hub to the connection is this one.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{BufMut as _, Bytes};
use futures_util::Stream as _;
use futures_util::future::BoxFuture;
use hyper::body::Frame;
use proa_etcd_member::watch::answer::Answer;
use proa_etcd_member::watch::deliveries::Deliveries;
use proa_etcd_member::watch::hub::Delivery;
use prost::Message;
use tokio::task::JoinHandle;
use tonic::Status;

use super::rights::Rights;
use crate::ending::last_frame;

/// Answers that are there together leave in one frame of about this size.
const FRAME_BYTES: usize = 16 << 10;
/// Length of a message's prefix: the compression flag and the length.
const PREFIX_BYTES: usize = 5;

/// The body of a stream's response.
pub(super) struct Answers {
    deliveries: Deliveries,
    rights: Arc<Rights>,
    /// Ends the stream before its client does.
    lost: Option<BoxFuture<'static, Status>>,
    /// Reads what the client wants. Dropping the answers, because the client has gone, ends it, and with
    /// it the watchers.
    reader: JoinHandle<()>,
    /// Held back until it is known whether its watch may go on.
    checked: Option<BoxFuture<'static, Option<Delivery>>>,
    /// The next pieces of an answer that is too long for its client.
    pieces: std::vec::IntoIter<Answer>,
    /// Nothing comes after the status.
    is_over: bool,
}

impl Answers {
    pub(super) fn new(
        deliveries: Deliveries,
        rights: Arc<Rights>,
        lost: Option<BoxFuture<'static, Status>>,
        reader: JoinHandle<()>,
    ) -> Self {
        let pieces = Vec::new().into_iter();
        Self { deliveries, rights, lost, reader, checked: None, pieces, is_over: false }
    }

    fn next(&mut self, context: &mut Context<'_>) -> Poll<Option<Answer>> {
        loop {
            if let Some(piece) = self.pieces.next() {
                return Poll::Ready(Some(piece));
            }
            let passed = match &mut self.checked {
                Some(checked) => {
                    let passed = ready!(checked.as_mut().poll(context));
                    self.checked = None;
                    passed
                }
                None => match ready!(Pin::new(&mut self.deliveries).poll_next(context)) {
                    Some(delivery) if self.rights.are_settled_for(&delivery) => Some(delivery),
                    Some(delivery) => {
                        let rights = Arc::clone(&self.rights);
                        self.checked = Some(Box::pin(async move { rights.pass(delivery).await }));
                        continue;
                    }
                    None => return Poll::Ready(None),
                },
            };
            match passed {
                Some(Delivery { answer, fragment_bytes: None, .. }) => return Poll::Ready(Some(answer)),
                Some(Delivery { answer, fragment_bytes: Some(limit), .. }) => {
                    self.pieces = answer.fragments(limit).into_iter();
                }
                None => {}
            }
        }
    }

    fn end(&mut self, status: &Status) -> Result<Frame<Bytes>, Status> {
        self.is_over = true;
        last_frame(status)
    }
}

impl hyper::body::Body for Answers {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        if this.is_over {
            return Poll::Ready(None);
        }
        let mut data = Vec::new();
        while data.len() < FRAME_BYTES {
            match this.next(context) {
                Poll::Ready(Some(answer)) => put_message(&mut data, &answer),
                Poll::Ready(None) if data.is_empty() => {
                    return Poll::Ready(Some(this.end(&Status::ok(""))));
                }
                Poll::Ready(None) | Poll::Pending => break,
            }
        }
        if !data.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(data.into()))));
        }
        match &mut this.lost {
            Some(lost) => {
                let status = ready!(lost.as_mut().poll(context));
                Poll::Ready(Some(this.end(&status)))
            }
            None => Poll::Pending,
        }
    }
}

/// Appends a length-prefixed, uncompressed message.
fn put_message(data: &mut Vec<u8>, message: &impl Message) {
    let length = message.encoded_len();
    data.reserve(PREFIX_BYTES + length);
    data.put_u8(0);
    data.put_u32(u32::try_from(length).expect("what fits in memory for a client is below 4 GiB"));
    message.encode_raw(data);
}

impl Drop for Answers {
    fn drop(&mut self) {
        self.reader.abort();
    }
}
