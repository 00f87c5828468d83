//! The UDP messages between machines inside the tunnel.
//!
//! A message is a type byte, a big-endian number and a body. Unknown types are ignored.

use std::net::Ipv4Addr;

use crate::{range::Subnet, readiness};

const HEADER_BYTES: usize = 9;
/// The size limit of a message.
pub const MAX_BYTES: usize = HEADER_BYTES + readiness::MAX_BYTES;
/// The most subnets in one message. A longer list is truncated.
pub const MAX_SUBNETS: usize = readiness::MAX_BYTES / 4;

/// A message to another machine's netd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Requests the confirmation of a store revision.
    Request(i64),
    /// The revision that the sender has applied, and the machines that are out of its rotation.
    Confirmation(i64, Vec<Subnet>),
    /// The sender is handing the floating IP over, since this many rounds.
    Leaving(u32),
    /// The sender's ready replicas, from [`readiness::encode`].
    Readiness(Vec<u8>),
    /// Requests a [`Self::Readiness`].
    ReadinessRequest,
    /// Machines that have stopped responding to the sender's probes.
    Report(Vec<Subnet>),
    /// Requests the confirmations of the receiver's whole group.
    GroupRequest(i64),
    /// A revision, and the members of the sender's group that have applied it and have the receiver in rotation.
    GroupConfirmation(i64, Vec<Subnet>),
    /// Machines that the sender finds unreliable.
    Unreliable(Vec<Subnet>),
    /// The sender's netd is stopping, so a failure that follows is a planned one.
    Goodbye,
}

impl Message {
    /// The datagram.
    pub fn encode(&self) -> Vec<u8> {
        let list = |all: &[Subnet]| all.iter().take(MAX_SUBNETS).flat_map(|it| it.0.octets()).collect();
        let (kind, number, body): (u8, i64, Vec<u8>) = match self {
            Self::Request(revision) => (1, *revision, Vec::new()),
            Self::Confirmation(revision, unreachable) => (2, *revision, list(unreachable)),
            Self::Leaving(rounds) => (3, (*rounds).into(), Vec::new()),
            Self::Readiness(ready) => (4, 0, ready.clone()),
            Self::ReadinessRequest => (5, 0, Vec::new()),
            Self::Report(silent) => (6, 0, list(silent)),
            Self::GroupRequest(revision) => (7, *revision, Vec::new()),
            Self::GroupConfirmation(revision, members) => (8, *revision, list(members)),
            Self::Unreliable(all) => (9, 0, list(all)),
            Self::Goodbye => (10, 0, Vec::new()),
        };
        [&[kind][..], &number.to_be_bytes(), &body].concat()
    }

    /// `None` if the datagram is too short or of an unknown type.
    pub fn decode(datagram: &[u8]) -> Option<Self> {
        let (&[kind, number @ ..], body) = datagram.split_first_chunk::<HEADER_BYTES>()?;
        let number = i64::from_be_bytes(number);
        let list = || body.as_chunks::<4>().0.iter().map(|it| Subnet(Ipv4Addr::from(*it))).collect();
        Some(match kind {
            1 => Self::Request(number),
            2 => Self::Confirmation(number, list()),
            3 => Self::Leaving(number.try_into().unwrap_or(0)),
            4 => Self::Readiness(body.to_vec()),
            5 => Self::ReadinessRequest,
            6 => Self::Report(list()),
            7 => Self::GroupRequest(number),
            8 => Self::GroupConfirmation(number, list()),
            9 => Self::Unreliable(list()),
            10 => Self::Goodbye,
            _ => return None,
        })
    }
}

#[cfg(test)]
mod mutation {
    use super::*;

    #[test]
    fn the_messages_of_earlier_releases_keep_their_bytes() {
        let cases =
            [(1, Message::Request(7)), (2, Message::Confirmation(7, Vec::new())), (3, Message::Leaving(7))];
        for (kind, message) in cases {
            assert_eq!(message.encode(), [kind, 0, 0, 0, 0, 0, 0, 0, 7]);
        }
    }

    #[test]
    fn a_decoded_message_encodes_to_itself() {
        let subnets = vec![Subnet([10, 56, 16, 0].into()), Subnet([10, 56, 17, 0].into())];
        let messages = [
            Message::Confirmation(9, subnets.clone()),
            Message::Readiness(vec![1, 2, 3, 4]),
            Message::Report(subnets.clone()),
            Message::Unreliable(subnets.clone()),
            Message::GroupConfirmation(9, subnets),
        ];
        proa_test_mutation::check_bytes(10_000, &messages.map(|it| it.encode()), |datagram| {
            let Some(message) = Message::decode(&datagram[..datagram.len().min(MAX_BYTES)]) else {
                return false;
            };
            assert_eq!(Message::decode(&message.encode()), Some(message));
            true
        });
    }
}
