//! netd: configures the firewall and the service network, and serves its DNS.
//!
//! ```text
//! replica (client) -> control -> daemon <-> store
//!      other machines <-> peers <-' '-> tunnels, firewall, floating, ingress, zone file -> dns
//! ```
//!
//! The kernel forwards all packets, and DNS is a separate process. netd removes nothing when it exits.

pub mod config;
mod control;
mod daemon;
pub mod dns;
pub mod firewall;
pub mod flannel;
mod floating;
mod handover;
mod health;
mod health_server;
mod identity;
mod ingress;
mod offline;
pub mod password;
mod peers;
mod range;
mod store;
mod tunnels;
mod watchdog;

use std::io;

pub use daemon::run;

const ZONE_FILE: &str = "/run/netd/zone.json";

fn bind_udp(address: std::net::SocketAddr) -> io::Result<tokio::net::UdpSocket> {
    let domain = socket2::Domain::for_address(address);
    let socket = socket2::Socket::new(domain, socket2::Type::DGRAM.nonblocking(), None)?;
    socket.bind(&address.into())?;
    tokio::net::UdpSocket::from_std(socket.into())
}
