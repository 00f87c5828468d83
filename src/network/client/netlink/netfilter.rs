//! Connection tracking entries and the nftables generation. Source: `linux/netfilter/nfnetlink_conntrack.h`.

use std::{io, net::SocketAddrV4};

use proa_fleet_model::service::network::Protocol;
use proa_network_model::rotation::Flow;

use super::{Netlink, Payload, attribute, malformed, value};
use crate::tolerate;

// The high byte of a message type is its subsystem.
const IPCTNL_MSG_CT_GET: u16 = 0x101;
const IPCTNL_MSG_CT_DELETE: u16 = 0x102;
const NFT_MSG_GETGEN: u16 = 0xa10;
const NFTA_GEN_ID: u16 = 1;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_STATUS: u16 = 3;
const CTA_ID: u16 = 12;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_IP_V4_SRC: u16 = 1;
const CTA_IP_V4_DST: u16 = 2;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_PROTO_DST_PORT: u16 = 3;
/// `CTA_PROTOINFO`, `CTA_PROTOINFO_TCP` and `CTA_PROTOINFO_TCP_STATE`.
const TCP_STATE: [u16; 3] = [4, 1, 1];
const TCP_CONNTRACK_LAST_ACK: u8 = 6;
const IPS_SEEN_REPLY: u32 = 2;

/// A netfilter socket. Keep it open: closing one waits for the cleanup of recent nftables transactions.
pub struct Netfilter(pub(super) Netlink);

fn header() -> Payload {
    Payload::new(&[&[libc::AF_INET as u8, 0, 0, 0]])
}

impl Netfilter {
    /// Opens a netfilter socket in the current network namespace.
    pub fn open() -> io::Result<Self> {
        Netlink::open(libc::NETLINK_NETFILTER).map(Self)
    }

    /// A counter that each nftables transaction increments.
    pub fn generation(&self) -> io::Result<u32> {
        let parse = |message: &[u8]| value(message, 4, &[NFTA_GEN_ID]).map(u32::from_be_bytes);
        self.0.query(NFT_MSG_GETGEN, 0, header(), parse)?.pop().ok_or_else(malformed)
    }

    /// Whether a TCP or UDP entry matches.
    pub fn has_flow(&self, matches: impl Fn(&Flow) -> bool) -> io::Result<bool> {
        let select = |message: &[u8]| flow(message).filter(&matches).map(drop);
        Ok(!self.0.query(IPCTNL_MSG_CT_GET, libc::NLM_F_DUMP, header(), select)?.is_empty())
    }

    /// The matching TCP and UDP entries.
    pub fn flows(&self, matches: impl Fn(&Flow) -> bool) -> io::Result<Vec<Flow>> {
        self.0.query(IPCTNL_MSG_CT_GET, libc::NLM_F_DUMP, header(), |message| flow(message).filter(&matches))
    }

    /// Deletes the matching TCP and UDP entries, and returns them.
    pub fn delete_flows(&self, matches: impl Fn(&Flow) -> bool) -> io::Result<Vec<Flow>> {
        let deletion = |message: &[u8]| {
            let flow = flow(message).filter(&matches)?;
            let tuple = Payload::new(&[attribute(message.get(4..)?, &[CTA_TUPLE_ORIG])?]);
            Some((
                flow,
                header().nested(CTA_TUPLE_ORIG, tuple).bytes(CTA_ID, &value::<4>(message, 4, &[CTA_ID])?),
            ))
        };
        let mut deleted = Vec::new();
        for (flow, request) in self.0.query(IPCTNL_MSG_CT_GET, libc::NLM_F_DUMP, header(), deletion)? {
            tolerate(self.0.execute(IPCTNL_MSG_CT_DELETE, 0, request), &[libc::ENOENT])?;
            deleted.push(flow);
        }
        Ok(deleted)
    }
}

fn flow(message: &[u8]) -> Option<Flow> {
    let address = |tuple, ip, port| {
        let port = u16::from_be_bytes(value(message, 4, &[tuple, CTA_TUPLE_PROTO, port])?);
        Some(SocketAddrV4::new(value::<4>(message, 4, &[tuple, CTA_TUPLE_IP, ip])?.into(), port))
    };
    let [protocol] = value(message, 4, &[CTA_TUPLE_ORIG, CTA_TUPLE_PROTO, CTA_PROTO_NUM])?;
    Some(Flow {
        protocol: match i32::from(protocol) {
            libc::IPPROTO_TCP => Protocol::Tcp,
            libc::IPPROTO_UDP => Protocol::Udp,
            _ => return None,
        },
        source: address(CTA_TUPLE_ORIG, CTA_IP_V4_SRC, CTA_PROTO_SRC_PORT)?,
        destination: address(CTA_TUPLE_ORIG, CTA_IP_V4_DST, CTA_PROTO_DST_PORT)?,
        backend: address(CTA_TUPLE_REPLY, CTA_IP_V4_SRC, CTA_PROTO_SRC_PORT)?,
        has_reply: u32::from_be_bytes(value(message, 4, &[CTA_STATUS])?) & IPS_SEEN_REPLY != 0,
        is_open: value(message, 4, &TCP_STATE).is_some_and(|[state]| state < TCP_CONNTRACK_LAST_ACK),
    })
}

#[cfg(test)]
mod mutation {
    use super::*;

    #[test]
    fn flows_have_only_addresses_from_their_message() {
        let new = Payload::default;
        let tuple = |host| {
            let ports = new().bytes(CTA_PROTO_SRC_PORT, &[0, 80]).bytes(CTA_PROTO_DST_PORT, &[0, 81]);
            let addresses =
                new().bytes(CTA_IP_V4_SRC, &[192, 0, 2, host]).bytes(CTA_IP_V4_DST, &[192, 0, 3, host]);
            new().nested(CTA_TUPLE_IP, addresses).nested(CTA_TUPLE_PROTO, ports.bytes(CTA_PROTO_NUM, &[6]))
        };
        let sample = header()
            .nested(CTA_TUPLE_ORIG, tuple(1))
            .nested(CTA_TUPLE_REPLY, tuple(2))
            .bytes(CTA_STATUS, &IPS_SEEN_REPLY.to_be_bytes())
            .nested(TCP_STATE[0], new().nested(TCP_STATE[1], new().bytes(TCP_STATE[2], &[3])));
        proa_test_mutation::check_bytes(10_000, &[sample.0], |message| {
            let Some(flow) = flow(message) else { return false };
            for address in [flow.source, flow.destination, flow.backend] {
                assert!(message.windows(4).any(|it| it == address.ip().octets()));
            }
            true
        });
    }
}
