//! Probes the proxy and the DNS server without blocking, and restarts them through systemd.

use std::{
    fs,
    io::{self, Read},
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    time::Duration,
};

use proa_network_client::PROXY_SOCKET;
use proa_network_model::DNS_PORT;
use proa_network_model::watchdog::{Probe, Repair};
use socket2::{Domain, SockAddr, Socket, Type};

pub const PROXY: &str = "netd-proxy";
pub const DNS: &str = "netd-dns";
/// A query for the root's address. The server refuses it without asking any other.
const DNS_QUERY: [u8; 17] = [0x70, 0x72, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 1];

/// Uses the runtime API, because a healthy proxy at its connection limit leaves clients waiting.
#[derive(Default)]
pub struct ProxyProbe(Option<Socket>);

impl ProxyProbe {
    /// Returns whether the previous probe has got its response, and sends the next one.
    pub fn poll(&mut self) -> bool {
        let result = self.0.as_mut().map(|socket| socket.read(&mut [0; 256]));
        if !matches!(&result, Some(Err(error)) if error.kind() == io::ErrorKind::WouldBlock) {
            self.0 = Self::send().ok();
        }
        matches!(result, Some(Ok(1..)))
    }

    fn send() -> io::Result<Socket> {
        let socket = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)?;
        socket.connect(&SockAddr::unix(PROXY_SOCKET)?)?;
        socket.send_with_flags(b"show version\n", libc::MSG_NOSIGNAL)?;
        Ok(socket)
    }
}

/// Keeps its socket, whose conntrack entry then also exists while the table is full.
pub struct DnsProbe(UdpSocket);

impl DnsProbe {
    pub fn open() -> io::Result<Self> {
        let socket = Socket::new(Domain::IPV4, Type::DGRAM.nonblocking(), None)?;
        socket.connect(&SocketAddr::from((Ipv4Addr::LOCALHOST, DNS_PORT)).into())?;
        Ok(Self(socket.into()))
    }

    /// Returns whether a response has arrived since the last call, and sends the next probe.
    pub fn poll(&self) -> bool {
        let responses = std::iter::from_fn(|| self.0.recv(&mut [0; 64]).ok()).take(1024).count();
        // A probe that cannot be sent counts as lost.
        let _ = self.0.send(&DNS_QUERY);
        responses > 0
    }
}

/// The result of a probe, with the kernel's view of the unit's threads if there was no response.
pub fn observe(unit: &str, has_responded: bool) -> Probe {
    if has_responded {
        return Probe::Passed;
    }
    let read = |name| fs::read_to_string(format!("/sys/fs/cgroup/system.slice/{unit}.service/{name}"));
    // The image's units have DelegateSubgroup=main, unless an operator overrides that.
    let threads = ["main/cgroup.threads", "cgroup.threads"].map(|it| read(it).unwrap_or_default()).concat();
    if threads.is_empty() {
        return Probe::Absent;
    }
    // Source: proc_pid_stat(5). The state follows the command's name.
    let is_working = |thread| {
        let stat = fs::read_to_string(format!("/proc/{thread}/stat")).ok();
        stat.as_ref().and_then(|it| it.rsplit_once(") ")).is_none_or(|(_, rest)| rest.starts_with(['R', 'D']))
    };
    let statistics = read("cpu.stat").unwrap_or_default();
    let usage_us = statistics.lines().find_map(|line| line.strip_prefix("usage_usec ")?.parse().ok());
    Probe::Silent {
        cpu_time: Duration::from_micros(usage_us.unwrap_or(0)),
        is_working: threads.lines().any(is_working),
    }
}

pub fn repair(unit: &'static str, repair: Repair) {
    match repair {
        Repair::Start => systemctl(unit, &["start --no-block"]),
        // systemd does not start a unit that it has frozen.
        Repair::Kill => systemctl(unit, &["thaw", "kill --signal=KILL"]),
    }
}

/// Runs the commands in the background, because systemd may be slow too. The next probes show the result.
pub fn systemctl(unit: &'static str, commands: &'static [&'static str]) {
    tokio::task::spawn_blocking(move || {
        for command in commands {
            let result = proa_system::systemd::systemctl(&Vec::from_iter(command.split(' ').chain([unit])));
            tracing::debug!("systemctl {command} {unit}: {result:?}");
        }
    });
}
