//! The content of nftables tables, and notifications of changes. Source: `linux/netfilter/nf_tables.h`.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    io::{self, Read},
    time::Duration,
};

use socket2::{SockAddr, SockAddrStorage};

use super::{Netlink, Payload, attribute, netfilter::Netfilter};

const NFT_MSG_GETTABLE: u16 = 0xa01;
const NFT_MSG_GETCHAIN: u16 = 0xa04;
const NFT_MSG_GETRULE: u16 = 0xa07;
/// `NFTA_TABLE_NAME`, `NFTA_CHAIN_TABLE` and `NFTA_RULE_TABLE`.
const TABLE_NAME: u16 = 1;
const NFNLGRP_NFTABLES: u32 = 7;
/// More than the socket's buffer holds.
const MAX_NOTIFICATIONS: usize = 4096;

/// A summary of some tables.
pub struct Content {
    /// A checksum of their flags, chains and rules. It does not cover the elements of named sets.
    pub checksum: u64,
    /// The number of their rules.
    pub rules: usize,
}

impl Netfilter {
    /// The attributes of a table's objects of one kind. The header is left out, because it has the generation.
    fn objects(&self, kind: u16, family: i32, table: &str) -> io::Result<Vec<Vec<u8>>> {
        let request = Payload::new(&[&[family as u8, 0, 0, 0]]).text(TABLE_NAME, table);
        // The kernel filters only rules by their table.
        self.0.query(kind, libc::NLM_F_DUMP, request, |message| {
            let attributes = message.get(4..)?;
            let name = attribute(attributes, &[TABLE_NAME])?.strip_suffix(b"\0")?;
            (name == table.as_bytes()).then(|| attributes.to_vec())
        })
    }

    /// Whether the kernel has a table of this family and name.
    pub fn has_table(&self, family: i32, table: &str) -> io::Result<bool> {
        Ok(!self.objects(NFT_MSG_GETTABLE, family, table)?.is_empty())
    }

    /// A table that does not exist counts as empty.
    pub fn content(&self, family: i32, tables: &[&str]) -> io::Result<Content> {
        let (mut hasher, mut rules) = (DefaultHasher::new(), 0);
        for table in tables {
            for kind in [NFT_MSG_GETTABLE, NFT_MSG_GETCHAIN, NFT_MSG_GETRULE] {
                let objects = self.objects(kind, family, table)?;
                objects.hash(&mut hasher);
                rules += if kind == NFT_MSG_GETRULE { objects.len() } else { 0 };
            }
        }
        Ok(Content { checksum: hasher.finish(), rules })
    }
}

/// A socket that becomes readable after each nftables transaction.
pub struct Changes(Netlink);

impl Changes {
    /// Subscribes to changes of the ruleset.
    pub fn subscribe() -> io::Result<Self> {
        let mut storage = SockAddrStorage::zeroed();
        // SAFETY: the storage can hold any socket address, and the length is that of the one written.
        let address = unsafe {
            let netlink = storage.view_as::<libc::sockaddr_nl>();
            (netlink.nl_family, netlink.nl_groups) = (libc::AF_NETLINK as u16, 1 << (NFNLGRP_NFTABLES - 1));
            SockAddr::new(storage, size_of::<libc::sockaddr_nl>() as u32)
        };
        let netlink = Netlink::open(libc::NETLINK_NETFILTER)?;
        netlink.0.bind(&address)?;
        Ok(Self(netlink))
    }

    /// Waits for a transaction or the timeout, and discards the notifications.
    pub fn wait(&self, timeout: Duration) -> io::Result<()> {
        let mut socket = &self.0.0;
        socket.set_read_timeout(Some(timeout))?;
        for _ in 0..MAX_NOTIFICATIONS {
            // Any other error, such as an overflow of the buffer, only means that there were changes.
            if socket.read(&mut [0; 1]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
                break;
            }
            socket.set_nonblocking(true)?;
        }
        socket.set_nonblocking(false)
    }
}
