//! The sockets for liveness probes and messages between machines inside the tunnel.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, UdpSocket},
};

use proa_network_model::{
    CONFIRMATION_PORT,
    confirmation::Outbox,
    floating::{CANDIDATES, candidates},
    liveness::Liveness,
    mesh::{Mesh, Packets},
    message::{self, Message},
    range::Subnet,
    state::State,
};
use socket2::{Domain, Protocol, SockRef, Socket, Type};

/// An ICMP echo request: type, code, checksum, identifier and sequence number (RFC 792).
const PROBE: [u8; 8] = [8, 0, 0x87, 0x8d, 0x70, 0x72, 0, 0];
/// The most packets read at once: several for each of 4096 machines.
const MAX_PACKETS: usize = 16_384;

/// The sockets, and the knowledge about other machines.
pub struct Peers {
    /// A raw socket; `UdpSocket` provides the datagram calls.
    icmp: UdpSocket,
    udp: tokio::net::UdpSocket,
    pub mesh: Mesh,
}

fn sender(address: SocketAddr, state: &State) -> Option<Subnet> {
    let SocketAddr::V4(address) = address else { return None };
    let subnet = Subnet::of(*address.ip());
    (subnet.gateway() == *address.ip() && state.peers.contains_key(&subnet)).then_some(subnet)
}

impl Peers {
    pub fn open(state: &State) -> io::Result<Self> {
        let icmp = Socket::new(Domain::IPV4, Type::RAW.nonblocking(), Some(Protocol::ICMPV4))?;
        // Otherwise pings from outside could fill the receive buffer.
        icmp.set_freebind_v4(true)?;
        icmp.bind(&SocketAddr::from((state.subnet.gateway(), 0)).into())?;
        let udp = crate::bind_udp((Ipv4Addr::UNSPECIFIED, CONFIRMATION_PORT).into())?;
        enlarge_buffers(&icmp);
        enlarge_buffers(&udp);
        let mesh = Mesh { liveness: Liveness::resume(&state.unreachable), ..Mesh::default() };
        Ok(Self { icmp: icmp.into(), udp, mesh })
    }

    /// Collects the responses to the previous probes, and sends the packets of the next round.
    pub fn advance(&mut self, state: &State, is_store_current: bool) {
        let mut packet = [0; 64];
        for _ in 0..MAX_PACKETS {
            let Ok((length, from)) = self.icmp.recv_from(&mut packet) else { break };
            // The type follows the IP header. A request would prove only one direction.
            if let (Some(subnet), Some(0)) = (sender(from, state), packet[..length].get(20)) {
                self.mesh.responded(subnet);
            }
        }
        let packets = self.mesh.advance(state, is_store_current);
        self.send_all(state, packets);
    }

    /// Waits for messages, records them and responds. It is safe to cancel.
    pub async fn receive(&mut self, state: &State) {
        let _ = self.udp.readable().await;
        let mut datagram = [0; message::MAX_BYTES];
        for _ in 0..MAX_PACKETS {
            let Ok((length, from)) = self.udp.try_recv_from(&mut datagram) else { break };
            if let (Some(subnet), Some(message)) = (sender(from, state), Message::decode(&datagram[..length]))
            {
                let packets = self.mesh.receive(state, subnet, message);
                self.send_all(state, packets);
            }
        }
    }

    /// Tells the candidates for the floating IP, and its previous holder, that this machine is leaving.
    pub fn give_notice(&self, state: &State, age_rounds: u32) {
        let receivers = candidates(state).take(CANDIDATES).chain(state.floating.previous);
        self.send(receivers.map(|subnet| (subnet, Message::Leaving(age_rounds))).collect());
    }

    fn send_all(&self, state: &State, Packets { probes, messages }: Packets) {
        for subnet in probes.into_iter().filter(|subnet| state.is_connected(*subnet)) {
            // A probe that cannot be sent counts as lost.
            let _ = self.icmp.send_to(&PROBE, (subnet.gateway(), 0));
        }
        self.send(messages);
    }

    pub fn send(&self, messages: Outbox) {
        for (subnet, message) in messages {
            let destination = SocketAddr::from((subnet.gateway(), CONFIRMATION_PORT));
            let _ = SockRef::from(&self.udp).send_to(&message.encode(), &destination.into());
        }
    }
}

/// Raises the limits to hold a round of messages in a large cluster. The defaults suffice for 100 machines.
pub fn enlarge_buffers(socket: &impl std::os::fd::AsRawFd) {
    let bytes: i32 = 4 << 20;
    for option in [libc::SO_RCVBUFFORCE, libc::SO_SNDBUFFORCE] {
        // SAFETY: the pointer and the length describe `bytes`.
        unsafe {
            libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, option, (&raw const bytes).cast(), 4)
        };
    }
}
