//! The client of netd, and the kernel's network configuration, which netd and a replica's supervisor both change.

pub mod client;
pub mod host_access;
pub mod namespace;
pub mod netlink;
pub mod ports;
pub mod status;

use std::io;

/// The socket on which netd accepts requests.
pub const CONTROL_SOCKET: &str = "/run/netd/control.sock";
/// netd's view of the service network.
pub const STATE_FILE: &str = "/run/netd/state.json";
/// netd's report of this machine's fitness for traffic.
pub const HEALTH_FILE: &str = "/run/netd/health.json";
/// A file that exists from the start of a shutdown; see `netd-withdraw.service`.
pub const STOPPING_FILE: &str = "/run/netd/stopping";
/// The reason why the firewall's rules are not as configured.
pub const PROBLEM_FILE: &str = "/run/proa/firewall/problem";
/// HAProxy's runtime API.
pub const PROXY_SOCKET: &str = "/run/netd-proxy/admin.sock";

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
    Fleet(#[from] Box<proa_fleet_registry::config::BadConfig>),
}

/// Adds the operation to an I/O error.
pub trait Context<T> {
    /// Converts the error to [`Error::System`].
    fn context(self, operation: &'static str) -> Result<T, Error>;
}

impl<T> Context<T> for io::Result<T> {
    fn context(self, operation: &'static str) -> Result<T, Error> {
        self.map_err(|error| Error::System(operation, error))
    }
}

/// Treats the listed error numbers as success, which makes an operation idempotent.
pub fn tolerate<T>(result: io::Result<T>, numbers: &[i32]) -> io::Result<()> {
    match result {
        Err(error) if error.raw_os_error().is_some_and(|number| numbers.contains(&number)) => Ok(()),
        result => result.map(drop),
    }
}

/// Sets the kernel parameter at this path below `/proc/sys/net`.
pub fn sysctl(name: &str, value: &str) -> io::Result<()> {
    std::fs::write(format!("/proc/sys/net/{name}"), value)
}

/// Enables IPv4 forwarding to and from loopback on an interface, and disables IPv6, which the rules do not filter.
pub fn prepare_interface(name: &str) -> io::Result<()> {
    tolerate(sysctl(&format!("ipv6/conf/{name}/disable_ipv6"), "1"), &[libc::ENOENT])?;
    sysctl(&format!("ipv4/conf/{name}/route_localnet"), "1")?;
    sysctl(&format!("ipv4/conf/{name}/forwarding"), "1")
}
