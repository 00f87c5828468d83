//! The addresses of the cluster's other machines, which the daemons leave in files for the firewall.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::{fs, io};

/// A daemon's list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The store's members, including those that have yet to start.
    Members,
    /// The ends of the service network's tunnels.
    Tunnels,
    /// All machines, including those that are down. This list outlasts a reboot.
    Inventory,
}

impl Source {
    fn path(self) -> &'static str {
        match self {
            Self::Members => "/run/proa/member-addresses",
            Self::Tunnels => "/run/netd/peer-addresses",
            Self::Inventory => "/var/lib/proa/machine-addresses",
        }
    }

    fn read(self) -> BTreeSet<IpAddr> {
        fs::read_to_string(self.path()).unwrap_or_default().lines().filter_map(|it| it.parse().ok()).collect()
    }

    /// Replaces the list, if it has changed.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn publish(self, addresses: &BTreeSet<IpAddr>) -> io::Result<()> {
        if self.read() == *addresses {
            return Ok(());
        }
        let lines = Vec::from_iter(addresses.iter().map(IpAddr::to_string));
        crate::file::replace(self.path().as_ref(), (lines.join("\n") + "\n").as_bytes())
    }
}

/// The addresses in all lists.
pub fn all() -> BTreeSet<IpAddr> {
    [Source::Members, Source::Tunnels, Source::Inventory].into_iter().flat_map(Source::read).collect()
}
