//! The network's decisions: addresses, rotation, all of a machine's nftables rules, and DNS answers.
//!
//! ```text
//! store -> records::Cluster -.                       .-> ruleset -> nftables
//! local replicas ------------+-> State -> Rotation --+-> zone -> dns
//! liveness, floating --------'     |-> proxy -> HAProxy
//!                                  '-> publish -> store
//! ```
//!
//! No record has a lease, a peer's kernel responds to the probes, and DNS is a separate process. Traffic
//! therefore does not depend on netd or the store.

pub mod addresses;
pub mod confirmation;
pub mod dns;
pub mod drain;
pub mod fitness;
pub mod floating;
pub mod handover;
pub mod health_check;
pub mod liveness;
pub mod mesh;
pub mod message;
pub mod nftables;
pub mod policy;
pub mod ports;
pub mod protocol;
pub mod proxy;
pub mod publish;
pub mod range;
pub mod readiness;
pub mod records;
pub mod reliability;
pub mod reset;
pub mod rotation;
pub mod ruleset;
pub mod state;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
pub mod watchdog;
pub mod zone;

/// The UDP port of WireGuard.
pub const WIREGUARD_PORT: u16 = 2383;
/// The UDP port of VXLAN. Some hypervisors and network cards intercept the standard port.
pub const VXLAN_PORT: u16 = 2384;
/// The UDP port on which netd confirms revisions and announces readiness, inside the tunnel.
pub const CONFIRMATION_PORT: u16 = 2385;
/// The DNS server's port on loopback, as in `netd-dns.socket`. Port 53 stays free for users.
pub const DNS_PORT: u16 = 2386;
/// The address of Docker's embedded DNS server, which the configurations of proxies name.
pub const DOCKER_DNS: std::net::Ipv4Addr = std::net::Ipv4Addr::new(127, 0, 0, 11);

/// The start of the name of each interface of the service network.
pub const INTERFACE_PREFIX: &str = "proa-";
/// The start of the name of each replica's veth interface on the machine.
pub const VETH_PREFIX: &str = "proa-c";
/// The VXLAN interface. It runs inside WireGuard, which alone would drop outside clients' source addresses.
pub const VXLAN_INTERFACE: &str = "proa-vxlan";
/// The WireGuard interface.
pub const WIREGUARD_INTERFACE: &str = "proa-wg";
/// The bridge of `flanneld.service`.
pub const FLANNEL_INTERFACE: &str = "proa-flannel";
