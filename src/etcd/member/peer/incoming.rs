//! Connections that other members dial to this one.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use proa_key::Role;
use proa_transport::Socket;
use proa_transport::listener::{Limits, Listener, Server, Ticket, Tier};
use proa_transport::tls::server::{Caller, ServerTls};
use proa_transport::tls::{Guest, Stream, until_out};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::timeout;

use super::frame::{Frame, HANDSHAKE_BYTES, Handshake, MAGIC, MAX_FRAME_BYTES, Purpose, Verdict};
use super::snapshot::{self, Receiving};
use super::{Incoming, Shared, question, web};
use crate::{lock, metrics::METRICS};

/// The reserve is for members: a few connections for each of seven. Others only ask questions.
const LIMITS: Limits = Limits { reserved: 64, is_secondary: true, ..Limits::of(128) };
/// Members of other clusters that the log reports.
const MAX_STRANGERS: usize = 64;
/// Longest wait for a stranger to say who it is.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Accepts for ever.
pub(super) async fn accept(listener: Listener, tls: Option<Arc<ServerTls>>, shared: Weak<Shared>) {
    let handler = |socket, ticket| serve(socket, ticket, tls.clone(), shared.clone());
    Server::new("peers", LIMITS).accept(&listener, handler).await;
}

/// What somebody wants who has dialed.
pub(super) enum Wants {
    Peer(Handshake),
    /// Somebody with an HTTP request, of which this was read.
    Web(Vec<u8>),
}

pub(super) async fn greet(
    stream: Socket,
    tls: Option<Arc<ServerTls>>,
) -> io::Result<(Stream<Socket>, Wants, Option<Guest>)> {
    let (mut stream, guest) = match tls {
        None => (Stream::Plain(stream), None),
        Some(tls) => match tls.accept(stream).await? {
            Caller { role: Role::Machine, stream, guest, .. } => (stream, guest),
            Caller { role, .. } => {
                let why = format!("only machines can connect as peers, but the client has role {role}");
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
            }
        },
    };
    let mut bytes = [0; HANDSHAKE_BYTES];
    // A request may be shorter than a handshake.
    let (first, rest) = bytes.split_at_mut(MAGIC.len());
    timeout(HANDSHAKE_TIMEOUT, stream.read_exact(first)).await??;
    if web::is_http(first) {
        let first = first.to_vec();
        return Ok((stream, Wants::Web(first), guest));
    }
    timeout(HANDSHAKE_TIMEOUT, stream.read_exact(rest)).await??;
    Ok((stream, Wants::Peer(Handshake::decode(&bytes).map_err(invalid)?), guest))
}

async fn serve(
    socket: Socket,
    ticket: Ticket,
    tls: Option<Arc<ServerTls>>,
    weak: Weak<Shared>,
) -> io::Result<()> {
    let (mut stream, wants, guest) = ticket.handshake(socket, |socket| greet(socket, tls)).await?;
    let Some(cluster_id) = weak.upgrade().map(|shared| shared.config.cluster_id) else { return Ok(()) };
    let is_member = |peer: &Handshake| peer.cluster_id == cluster_id && peer.purpose != Purpose::Question;
    let tier = if matches!(&wants, Wants::Peer(peer) if is_member(peer)) {
        Tier::Privileged
    } else {
        Tier::Unranked
    };
    ticket.admit(&ticket.by_address(tier), &mut stream).await?;
    let handshake = match wants {
        Wants::Peer(handshake) => handshake,
        Wants::Web(first) => return web::serve(first, stream, weak).await,
    };
    let Some(shared) = weak.upgrade() else { return Ok(()) };
    let mut verdict = shared.judge(&handshake);
    let mut hold = None;
    if verdict == Verdict::Welcome && handshake.purpose == Purpose::Snapshot {
        hold = Receiving::begin(&shared.receiving);
        if hold.is_none() {
            verdict = Verdict::Busy;
        }
    }
    if verdict == Verdict::OtherCluster && shared.is_new_stranger(&handshake) {
        tracing::warn!(
            "rejected member {:x} at {}: it belongs to cluster {:x}, but this is cluster {:x}",
            handshake.from,
            stream
                .socket()
                .peer()
                .map_or_else(|_| "an unknown address".to_owned(), |address| address.to_string()),
            handshake.cluster_id,
            shared.config.cluster_id
        );
    }
    stream.write_all(&verdict.encode(shared.config.cluster_id)).await?;
    stream.flush().await?;
    if verdict != Verdict::Welcome {
        return Ok(());
    }
    match (handshake.purpose, hold) {
        (Purpose::Snapshot, Some(hold)) => {
            let (database, inbox) = (shared.config.database.clone(), shared.inbox.clone());
            drop(shared);
            let stream = stream.into_blocking()?;
            let receive = move || snapshot::receive(stream, &handshake, &database, hold, &inbox);
            let received = tokio::task::spawn_blocking(receive).await;
            received.map_err(io::Error::other)?
        }
        (Purpose::Question, _) => {
            let source = stream.socket().peer()?.ip();
            drop(shared);
            question::answer(stream, source, &weak).await
        }
        (Purpose::Snapshot, None) | (Purpose::Frames, _) => {
            let epoch = (handshake.boot, handshake.count);
            drop(shared);
            tokio::select! {
                ended = read_frames(stream, &weak, handshake.from, epoch) => ended,
                () = until_out(guest.as_ref()) => Err(invalid("its cluster key is no longer trusted")),
            }
        }
    }
}

async fn read_frames(
    stream: Stream<Socket>,
    weak: &Weak<Shared>,
    from: u64,
    epoch: (u64, u64),
) -> io::Result<()> {
    let mut stream = BufReader::with_capacity(64 << 10, stream);
    loop {
        let length = stream.read_u32().await? as usize;
        if length == 0 || length > MAX_FRAME_BYTES {
            return Err(invalid(format!("invalid frame length: {length} bytes")));
        }
        let mut body = vec![0; length];
        stream.read_exact(&mut body).await?;
        METRICS.peers.note(from, |counts| counts.received_bytes += 4 + length as u64);
        let frame = Frame::decode(Bytes::from(body)).map_err(invalid)?;
        let Some(shared) = weak.upgrade() else { return Ok(()) };
        // A later connection has taken over: what comes here is from before.
        if lock(&shared.epochs).get(&from) != Some(&epoch) {
            return Ok(());
        }
        // It dials again and is told why it is refused.
        if lock(&shared.removed).contains(&from) {
            return Err(invalid(format!("member {from:x} was removed")));
        }
        if let Frame::Raft(message) = &frame
            && message.from != from
        {
            return Err(invalid(format!("member {from:x} sent a message as member {:x}", message.from)));
        }
        (shared.inbox)(Incoming::Frame { from, frame });
    }
}

fn invalid(what: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_string())
}

impl Shared {
    /// Whether this stranger was not complained about yet: it dials ten times
    /// a second, and one line says it all.
    fn is_new_stranger(&self, handshake: &Handshake) -> bool {
        let mut strangers = lock(&self.strangers);
        strangers.len() < MAX_STRANGERS && strangers.insert((handshake.from, handshake.cluster_id))
    }

    /// Decides on a handshake, and makes it the current one of its peer.
    fn judge(&self, handshake: &Handshake) -> Verdict {
        let asks_for_cluster = handshake.purpose == Purpose::Question && handshake.cluster_id == 0;
        if handshake.cluster_id != self.config.cluster_id && !asks_for_cluster {
            return Verdict::OtherCluster;
        }
        if handshake.purpose == Purpose::Question {
            return Verdict::Welcome;
        }
        if handshake.to != self.config.member_id || handshake.from == self.config.member_id {
            return Verdict::OtherMember;
        }
        if lock(&self.removed).contains(&handshake.from) {
            return Verdict::Removed;
        }
        if handshake.purpose == Purpose::Frames {
            let mut epochs = lock(&self.epochs);
            // The number grows within one boot; between boots the later one
            // to arrive counts, for nobody has a clock that says more.
            if let Some((boot, count)) = epochs.get(&handshake.from)
                && *boot == handshake.boot
                && *count >= handshake.count
            {
                return Verdict::Busy;
            }
            epochs.insert(handshake.from, (handshake.boot, handshake.count));
        }
        Verdict::Welcome
    }
}
