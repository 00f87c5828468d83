//! Blocking netlink requests. The image has no `wg`, `bridge` or `conntrack`.
//!
//! Source: netlink(7). Constants have the names of the kernel's `include/uapi/linux` headers.

pub mod links;
pub mod netfilter;
pub mod nftables;
pub mod route;
pub mod sockets;
pub mod wireguard;

use std::{
    io::{self, Read},
    time::Duration,
};

use socket2::{Domain, Socket, Type};

const HEADER_BYTES: usize = 16;
/// The kernel's limit for one datagram of a dump.
const BUFFER_BYTES: usize = 32 << 10;
const NLA_F_NESTED: u16 = 0x8000;
const NLA_TYPE_MASK: u16 = 0x3fff;

/// A payload under construction: a fixed header followed by attributes.
#[derive(Default)]
struct Payload(Vec<u8>);

impl Payload {
    fn new(header: &[&[u8]]) -> Self {
        Self(header.concat())
    }

    fn bytes(mut self, kind: u16, value: &[u8]) -> Self {
        let length = u16::try_from(value.len() + 4).expect("attributes are small");
        self.0.extend([&length.to_ne_bytes(), &kind.to_ne_bytes(), value].concat());
        self.0.resize(self.0.len().next_multiple_of(4), 0);
        self
    }

    fn number(self, kind: u16, value: u32) -> Self {
        self.bytes(kind, &value.to_ne_bytes())
    }

    fn text(self, kind: u16, value: &str) -> Self {
        self.bytes(kind, format!("{value}\0").as_bytes())
    }

    fn nested(self, kind: u16, value: Self) -> Self {
        self.bytes(kind | NLA_F_NESTED, &value.0)
    }
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

/// The types and values in a sequence of attributes.
fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let length = usize::from(u16::from_ne_bytes(field(bytes, 0)?));
        let next = (u16::from_ne_bytes(field(bytes, 2)?) & NLA_TYPE_MASK, bytes.get(4..length)?);
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some(next)
    })
}

/// The value of the attribute at a path of nested attribute types.
fn attribute<'a>(bytes: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    path.iter().try_fold(bytes, |bytes, wanted| Some(attributes(bytes).find(|(kind, _)| kind == wanted)?.1))
}

/// A fixed-size attribute of a message whose header has `header_bytes`.
fn value<const N: usize>(message: &[u8], header_bytes: usize, path: &[u16]) -> Option<[u8; N]> {
    field(attribute(message.get(header_bytes..)?, path)?, 0)
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "unexpected netlink response")
}

/// A socket in the network namespace of the thread that opened it.
struct Netlink(Socket);

impl Netlink {
    fn open(protocol: i32) -> io::Result<Self> {
        let socket = Socket::new(Domain::from(libc::AF_NETLINK), Type::RAW, Some(protocol.into()))?;
        socket.set_read_timeout(Some(Duration::from_secs(10)))?;
        Ok(Self(socket))
    }

    fn execute(&self, kind: u16, flags: i32, payload: Payload) -> io::Result<()> {
        self.request(kind, flags, payload, &mut |_| ())
    }

    /// The results of `parse` for the messages of the response.
    fn query<T>(
        &self,
        kind: u16,
        flags: i32,
        payload: Payload,
        parse: impl Fn(&[u8]) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        let mut results = Vec::new();
        self.request(kind, flags, payload, &mut |message| results.extend(parse(message)))?;
        Ok(results)
    }

    fn request(
        &self,
        kind: u16,
        flags: i32,
        payload: Payload,
        each: &mut dyn FnMut(&[u8]),
    ) -> io::Result<()> {
        let length = ((HEADER_BYTES + payload.0.len()) as u32).to_ne_bytes();
        let flags = ((flags | libc::NLM_F_REQUEST | libc::NLM_F_ACK) as u16).to_ne_bytes();
        self.0.send(&[&length[..], &kind.to_ne_bytes(), &flags, &[0; 8], &payload.0].concat())?;
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let received = (&self.0).read(&mut buffer)?;
            if read_datagram(&buffer[..received], each)? {
                return Ok(());
            }
        }
    }
}

/// Passes the body of each message to `each`. Returns whether the response is complete.
fn read_datagram(mut rest: &[u8], each: &mut dyn FnMut(&[u8])) -> io::Result<bool> {
    while let (Some(length), Some(kind)) = (field(rest, 0), field(rest, 4)) {
        let length = u32::from_ne_bytes(length) as usize;
        let body = rest.get(HEADER_BYTES..length).ok_or_else(malformed)?;
        if matches!(i32::from(u16::from_ne_bytes(kind)), libc::NLMSG_ERROR | libc::NLMSG_DONE) {
            return match field(body, 0).map_or(0, i32::from_ne_bytes) {
                0.. => Ok(true),
                error => Err(error.checked_neg().map_or_else(malformed, io::Error::from_raw_os_error)),
            };
        }
        each(body);
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Ok(false)
}

#[cfg(test)]
mod mutation {
    use super::*;

    #[test]
    fn attributes_of_a_datagram_survive_a_round_trip() {
        let message = |kind: i32, body: &[u8]| {
            let length = (HEADER_BYTES + body.len()) as u32;
            [&length.to_ne_bytes()[..], &(kind as u16).to_ne_bytes(), &[0; 10], body].concat()
        };
        assert!(read_datagram(&message(libc::NLMSG_ERROR, &i32::MIN.to_ne_bytes()), &mut |_| ()).is_err());
        let payload = Payload::default().text(3, "eth0").nested(18, Payload::default().number(1, 7));
        let dump = [message(16, &payload.0), message(libc::NLMSG_DONE, &[0; 4])].concat();
        proa_test_mutation::check_bytes(10_000, &[dump, message(libc::NLMSG_ERROR, &[0; 20])], |datagram| {
            let mut check = |body: &[u8]| {
                let copy = attributes(body).fold(Payload::default(), |copy, (kind, it)| copy.bytes(kind, it));
                assert!(attributes(&copy.0).eq(attributes(body)));
                assert_eq!(value::<4>(&copy.0, 0, &[18, 1]), value(body, 0, &[18, 1]));
            };
            read_datagram(datagram, &mut check).unwrap_or(false)
        });
    }
}
