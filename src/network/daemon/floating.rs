//! The floating IP: ARP on the LAN, and the address in the kernel.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Read},
    net::Ipv4Addr,
};

use proa_network_client::netlink::route::{Entry, Routing};
use proa_network_client::sysctl;
use proa_network_model::floating::{Arp, Mac, Role, Round};
use proa_network_model::{fitness::Fitness, range::interface_of};
use socket2::{Domain, SockAddr, SockAddrStorage, Socket, Type};

/// The most packets read in one round.
const MAX_PACKETS: usize = 16_384;

/// The interface on whose network the floating IP is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lan {
    pub address: Ipv4Addr,
    name: String,
    index: u32,
    mac: Mac,
}

impl Lan {
    pub fn find(address: Ipv4Addr) -> Option<Self> {
        let name = interface_of(address, &fs::read_to_string("/proc/net/route").ok()?)?.to_owned();
        let link = Routing::open().ok()?.link(&name).ok()?;
        Some(Self { address, name, index: link.index, mac: link.mac? })
    }

    fn broadcast(&self) -> SockAddr {
        let mut storage = SockAddrStorage::zeroed();
        // SAFETY: the storage can hold any socket address, and the length is that of the one written.
        unsafe {
            let link = storage.view_as::<libc::sockaddr_ll>();
            link.sll_family = libc::AF_PACKET as u16;
            link.sll_protocol = (libc::ETH_P_ARP as u16).to_be();
            (link.sll_ifindex, link.sll_halen, link.sll_addr) = (self.index as i32, 6, [255; 8]);
            SockAddr::new(storage, size_of::<libc::sockaddr_ll>() as u32)
        }
    }
}

/// A socket for ARP packets about the floating IP.
pub struct ArpSocket {
    pub lan: Lan,
    socket: Socket,
}

impl ArpSocket {
    pub fn open(lan: Lan) -> io::Result<Self> {
        let socket = Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), None)?;
        socket.bind(&lan.broadcast())?;
        crate::peers::enlarge_buffers(&socket);
        // A leaving machine has only a route for the address. It must then neither respond for it, nor name it
        // as the sender of its own requests.
        sysctl(&format!("ipv4/conf/{}/arp_ignore", lan.name), "3")?;
        sysctl(&format!("ipv4/conf/{}/arp_announce", lan.name), "2")?;
        Ok(Self { lan, socket })
    }

    /// The packets since the last call.
    pub fn receive(&self, role: Role) -> Round {
        let mut claimants = BTreeSet::new();
        let (mut round, mut packet) = (Round { mac: self.lan.mac, ..Round::default() }, [0; 64]);
        for _ in 0..MAX_PACKETS {
            let Ok(length) = (&self.socket).read(&mut packet) else { break };
            match Arp::decode(&packet[..length], self.lan.address)
                .filter(|(_, sender)| *sender != self.lan.mac)
            {
                Some((Arp::Announcement, sender)) => drop(claimants.insert(sender)),
                Some((Arp::Probe, _)) => match Arp::fitness(&packet[..length]) {
                    Some(fitness) => round.rival = round.rival.into_iter().chain([fitness]).min(),
                    None => round.is_probed = true,
                },
                None => {}
            }
        }
        // With two interfaces on one LAN, the second one responds to this machine's own probes.
        let is_own =
            |mac: &Mac| role == Role::Holder && Routing::open().is_ok_and(|routing| routing.has_mac(*mac));
        round.claimant = claimants.into_iter().find(|mac| !is_own(mac));
        round
    }

    /// A packet that cannot be sent counts as lost.
    pub fn send(&self, packet: Arp, fitness: Fitness) {
        let bytes = [packet.encode(self.lan.mac, self.lan.address), Arp::trailer(fitness)].concat();
        let _ = self.socket.send_to(&bytes, &self.lan.broadcast());
    }
}

/// Adds or removes the address. It is never on the LAN's interface, which belongs to the DHCP client or networkd.
pub fn configure(address: Ipv4Addr, role: Role) -> io::Result<()> {
    let routing = Routing::open()?;
    let entries = || {
        [(Role::Holder, Entry::FloatingAddress(address)), (Role::Leaving, Entry::LocalRoute(address))]
            .into_iter()
    };
    entries().filter(|(it, _)| *it == role).try_for_each(|(_, entry)| routing.add(entry))?;
    entries().filter(|(it, _)| *it != role).try_for_each(|(_, entry)| routing.remove(entry))
}

const LOOSE_TRACKING: &str = "netfilter/nf_conntrack_tcp_loose";
/// Exists while netd has turned [`LOOSE_TRACKING`] off.
const LOOSE_TRACKING_MARKER: &str = "/run/netd/loose-tracking-suspended";

/// Keeps conntrack from adopting the connections that are relayed to the previous holder. Their entries would have
/// no DNAT, so for minutes a new connection from the same client port would be refused.
pub fn suspend_loose_tracking() -> io::Result<()> {
    if fs::read_to_string(format!("/proc/sys/net/{LOOSE_TRACKING}"))?.trim() == "0" {
        return Ok(());
    }
    fs::write(LOOSE_TRACKING_MARKER, "")?;
    sysctl(LOOSE_TRACKING, "0")
}

/// Undoes [`suspend_loose_tracking`], also after a restart of netd.
pub fn resume_loose_tracking() -> io::Result<()> {
    if !fs::exists(LOOSE_TRACKING_MARKER)? {
        return Ok(());
    }
    sysctl(LOOSE_TRACKING, "1")?;
    fs::remove_file(LOOSE_TRACKING_MARKER)
}
