//! netd: configures the firewall and the service network, and serves its DNS.
//!
//! ```text
//! replica (client) -> control -> daemon <-> store
//!      other machines <-> peers <-' '-> tunnels, firewall, floating, ingress, zone file -> dns
//! ```
//!
//! The kernel forwards all packets, and DNS is a separate process. netd removes nothing when it exits.

pub mod client;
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
mod namespace;
mod netlink;
mod offline;
pub mod password;
mod peers;
pub mod ports;
mod range;
pub mod status;
mod store;
mod tunnels;
mod watchdog;

use std::{io, process::Command};

pub use daemon::run;
pub use ingress::ADMIN_SOCKET as PROXY_SOCKET;

const CONTROL_SOCKET: &str = "/run/netd/control.sock";
const STATE_FILE: &str = "/run/netd/state.json";
const HEALTH_FILE: &str = "/run/netd/health.json";
/// Exists from the start of a shutdown; see `netd-withdraw.service`.
const STOPPING_FILE: &str = "/run/netd/stopping";
const ZONE_FILE: &str = "/run/netd/zone.json";

/// A failure of netd or of a request to it.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An operation of the system failed.
    #[error("cannot {0}: {1}")]
    System(&'static str, io::Error),
    /// netd does not respond.
    #[error("netd is unavailable ({0}); see `journalctl -u netd`")]
    Unavailable(io::Error),
    /// A request or the configuration is not acceptable.
    #[error("{0}")]
    Refused(String),
    /// One of netd's settings is invalid.
    #[error(transparent)]
    Setting(#[from] proa_base::settings::BadSetting),
    /// One of fleetd's settings is invalid.
    #[error(transparent)]
    Fleet(#[from] Box<proa_fleet_daemon::config::BadConfig>),
}

trait Context<T> {
    fn context(self, operation: &'static str) -> Result<T, Error>;
}

impl<T> Context<T> for io::Result<T> {
    fn context(self, operation: &'static str) -> Result<T, Error> {
        self.map_err(|error| Error::System(operation, error))
    }
}

/// Treats the listed error numbers as success, which makes an operation idempotent.
fn tolerate<T>(result: io::Result<T>, numbers: &[i32]) -> io::Result<()> {
    match result {
        Err(error) if error.raw_os_error().is_some_and(|number| numbers.contains(&number)) => Ok(()),
        result => result.map(drop),
    }
}

/// Runs `systemctl`. The error has its message.
fn systemctl<'a>(arguments: impl IntoIterator<Item = &'a str>) -> io::Result<()> {
    let output = Command::new("systemctl").args(arguments).env_remove("NOTIFY_SOCKET").output()?;
    output
        .status
        .success()
        .then_some(())
        .ok_or_else(|| io::Error::other(String::from_utf8_lossy(&output.stderr).trim()))
}

fn sysctl(name: &str, value: &str) -> io::Result<()> {
    std::fs::write(format!("/proc/sys/net/{name}"), value)
}

/// Enables IPv4 forwarding to and from loopback on an interface, and disables IPv6, which the rules do not filter.
fn prepare_interface(name: &str) -> io::Result<()> {
    tolerate(sysctl(&format!("ipv6/conf/{name}/disable_ipv6"), "1"), &[libc::ENOENT])?;
    sysctl(&format!("ipv4/conf/{name}/route_localnet"), "1")?;
    sysctl(&format!("ipv4/conf/{name}/forwarding"), "1")
}

fn bind_udp(address: std::net::SocketAddr) -> io::Result<tokio::net::UdpSocket> {
    let domain = socket2::Domain::for_address(address);
    let socket = socket2::Socket::new(domain, socket2::Type::DGRAM.nonblocking(), None)?;
    socket.bind(&address.into())?;
    tokio::net::UdpSocket::from_std(socket.into())
}
