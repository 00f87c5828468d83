//! Starts HAProxy and updates it through its runtime API.
//!
//! Every change is written to the files first, so a HAProxy that restarts needs neither netd nor the store.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder},
    io::{self, Read, Write},
    os::unix::{
        fs::{DirBuilderExt, chown},
        net::UnixStream,
    },
    path::Path,
    time::{Duration, Instant},
};

use proa_base::{file, notify};
use proa_network_client::PROXY_SOCKET;
use proa_network_model::proxy::{PROXY_ID, Upstream, constant_files};
use socket2::{Domain, SockAddr, Socket, Type};

use super::certificates::Certificates;

const DIRECTORY: &str = "/run/netd/proxy";
const LIST: &str = "/run/netd/proxy/certificates.list";
/// A self-signed certificate for hosts that have none yet.
const FALLBACK: &str = "/run/netd/proxy/fallback.crt";
/// The certificate for clients without a known server name: an IP address's, or else a copy of the fallback.
const DEFAULT: &str = "/run/netd/proxy/default.crt";
/// The list in `haproxy.cfg` of the addresses on which responses end their connection.
const HANDED_OVER: &str = "virt@handed-over";
const COMMAND_TIMEOUT: Duration = Duration::from_secs(2);
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// A command must fit into HAProxy's buffer, with one more entry of up to 6 KiB.
const COMMAND_BYTES: usize = 24 << 10;

type Map = BTreeMap<String, String>;

/// The state of the running proxy, as far as this process has set it.
#[derive(Default)]
pub struct Haproxy {
    upstream: Upstream,
    /// Whether the files that it reads only at its start are current.
    is_prepared: bool,
    routes: Map,
    certificates: Option<Certificates>,
    starting_since: Option<Instant>,
}

impl Haproxy {
    pub fn new(upstream: Upstream) -> Self {
        Self { upstream, ..Self::default() }
    }

    /// Returns whether the proxy is up to date, which it is not while it starts.
    pub fn apply(&mut self, routes: &Map, certificates: Option<&Certificates>) -> io::Result<bool> {
        if routes.is_empty() {
            *self = Self::new(self.upstream.clone());
            return stop().map(|()| true);
        }
        let certificates = certificates.filter(|new| self.certificates.as_ref() != Some(new));
        let has_changed = !self.is_prepared && prepare(&self.upstream)?;
        write("routes.map", &map_lines(routes).concat())?;
        if has_changed {
            systemctl(&["try-restart"])?;
        }
        self.is_prepared = true;
        certificates.map(write_certificates).transpose()?;
        if connect().is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock) {
            // A starting process may have read any earlier content of the files.
            (self.routes, self.certificates) = Default::default();
            return self.start().map(|()| false);
        }
        self.starting_since = None;
        if self.routes != *routes {
            self.routes.clear();
            replace_map("routes.map", routes)?;
            self.routes.clone_from(routes);
        }
        if let Some(new) = certificates {
            install_certificates(&self.certificates.take().unwrap_or_default(), new)?;
            self.certificates = Some(new.clone());
        }
        Ok(true)
    }

    fn start(&mut self) -> io::Result<()> {
        let is_late = self.starting_since.is_some_and(|since| since.elapsed() > START_TIMEOUT);
        if (self.starting_since.is_none() || is_late) && Path::new(LIST).exists() {
            self.starting_since = Some(Instant::now());
            systemctl(&["start"])?;
        }
        if is_late {
            return Err(io::Error::other(
                "it does not start; see `systemctl status netd-proxy.socket netd-proxy`",
            ));
        }
        Ok(())
    }
}

/// Whether netd has written all files that the proxy needs.
pub fn is_configured() -> bool {
    Path::new(LIST).exists()
}

/// Makes HTTP/1 clients of a floating IP that has moved reconnect after their next response.
pub fn set_handed_over(address: Option<std::net::Ipv4Addr>) -> io::Result<()> {
    let addition = address.map(|it| format!("; add acl {HANDED_OVER} {it}")).unwrap_or_default();
    command(&format!("clear acl {HANDED_OVER}{addition}"), "").map(drop)
}

fn systemctl(arguments: &[&str]) -> io::Result<()> {
    proa_system::systemd::systemctl(&[arguments, &["--no-block", "netd-proxy.service"]].concat())
}

fn stop() -> io::Result<()> {
    if Path::new(DIRECTORY).exists() {
        systemctl(&["stop", "netd-proxy.socket"])?;
        fs::remove_dir_all(DIRECTORY)?;
    }
    Ok(())
}

/// Creates the directory, which only root and the proxy can enter, and the constant files. Returns whether those
/// differ from the ones that a running proxy has read.
fn prepare(upstream: &Upstream) -> io::Result<bool> {
    DirBuilder::new().recursive(true).mode(0o750).create(DIRECTORY)?;
    chown(DIRECTORY, None, Some(PROXY_ID))?;
    let memory_kib =
        fs::read_to_string("/proc/meminfo")?.split_whitespace().nth(1).and_then(|it| it.parse().ok());
    let mut open_files = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointer is valid. Both units have systemd's default limit.
    unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut open_files) };
    let mut has_changed = false;
    for (name, text) in constant_files(upstream, memory_kib.unwrap_or(0_u64) >> 10, open_files.rlim_max) {
        has_changed |= fs::read_to_string(Path::new(DIRECTORY).join(name)).is_ok_and(|old| old != text);
        write(name, &text)?;
    }
    if Path::new(FALLBACK).exists() {
        return Ok(has_changed);
    }
    let fallback = rcgen::generate_simple_self_signed(["no-certificate.invalid".to_owned()])
        .map_err(io::Error::other)?;
    write(FALLBACK, &(fallback.cert.pem() + &fallback.signing_key.serialize_pem())).map(|()| false)
}

fn write(name: &str, text: &str) -> io::Result<()> {
    file::replace(&Path::new(DIRECTORY).join(name), text.as_bytes())
}

/// A longer key precedes its prefixes.
fn map_lines(map: &Map) -> Vec<String> {
    map.iter().rev().map(|(key, value)| format!("{key} {value}\n")).collect()
}

fn pem_path(host: &str) -> String {
    format!("{DIRECTORY}/{host}.pem")
}

/// The host of a certificate's file.
fn pem_host(path: &str) -> Option<&str> {
    path.rsplit('/').next()?.strip_suffix(".pem")
}

fn default_pem(certificates: &Certificates) -> io::Result<String> {
    certificates.default.as_deref().map_or_else(|| fs::read_to_string(FALLBACK), |pem| Ok(pem.to_owned()))
}

fn write_certificates(certificates: &Certificates) -> io::Result<()> {
    let Certificates { pems, challenges, .. } = certificates;
    write("challenges.map", &map_lines(challenges).concat())?;
    pems.iter().try_for_each(|(host, pem)| write(&pem_path(host), pem))?;
    let lines: String = pems.keys().map(|host| format!("{} {host}\n", pem_path(host))).collect();
    write(DEFAULT, &default_pem(certificates)?)?;
    write(LIST, &format!("{DEFAULT} *\n{lines}"))?;
    for entry in fs::read_dir(DIRECTORY)? {
        let path = entry?.path();
        if path.to_str().and_then(pem_host).is_some_and(|host| !pems.contains_key(host)) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

fn install_certificates(old: &Certificates, new: &Certificates) -> io::Result<()> {
    replace_map("challenges.map", &new.challenges)?;
    command(
        &format!("abort ssl cert {DEFAULT}; set ssl cert {DEFAULT} <<\n{}", default_pem(new)?),
        "Transaction",
    )?;
    command(&format!("commit ssl cert {DEFAULT}"), "Success")?;
    let list = command(&format!("show ssl crt-list {LIST}"), "#")?;
    let listed: Vec<&str> = list.lines().filter_map(|line| pem_host(line.split(' ').next()?)).collect();
    for host in listed.iter().filter(|host| !new.pems.contains_key(**host)) {
        command(&format!("del ssl crt-list {LIST} {0}; del ssl cert {0}", pem_path(host)), "deleted")?;
    }
    for (host, pem) in new.pems.iter().filter(|(host, pem)| old.pems.get(*host) != Some(pem)) {
        notify::watchdog_ping();
        let path = pem_path(host);
        // These fail harmlessly if there is no interrupted transaction, or if the certificate exists.
        command(&format!("abort ssl cert {path}; new ssl cert {path}"), "")?;
        command(&format!("set ssl cert {path} <<\n{pem}"), "Transaction")?;
        command(&format!("commit ssl cert {path}"), "Success")?;
        if !listed.contains(&host.as_str()) {
            command(&format!("add ssl crt-list {LIST} <<\n{path} {host}\n"), "Success")?;
        }
    }
    Ok(())
}

/// Replaces all entries of a map atomically.
fn replace_map(name: &str, map: &Map) -> io::Result<()> {
    let created = command(&format!("prepare map {DIRECTORY}/{name}"), "created")?;
    let version = format!("@{} {DIRECTORY}/{name}", created.rsplit(' ').next().unwrap_or_default());
    let mut additions = Vec::<String>::new();
    for line in map_lines(map) {
        match additions.last_mut().filter(|it| it.len() < COMMAND_BYTES) {
            Some(last) => last.push_str(&line),
            None => additions.push(format!("add map {version} <<\n{line}")),
        }
    }
    for text in additions.into_iter().chain([format!("commit map {version}")]) {
        let response = command(&text, "")?;
        if !response.is_empty() {
            return Err(io::Error::other(format!("{name}: {response}")));
        }
    }
    Ok(())
}

/// The timeouts also bound the connect, which waits while a hung proxy's backlog is full.
fn connect() -> io::Result<UnixStream> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_read_timeout(Some(COMMAND_TIMEOUT))?;
    socket.set_write_timeout(Some(COMMAND_TIMEOUT))?;
    socket.connect(&SockAddr::unix(PROXY_SOCKET)?)?;
    Ok(socket.into())
}

/// Runs a command whose response must contain `expected`.
fn command(text: &str, expected: &str) -> io::Result<String> {
    let mut stream = connect()?;
    stream.write_all(format!("{text}\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    if !response.contains(expected) {
        return Err(io::Error::other(format!(
            "{}: {}",
            text.lines().next().unwrap_or_default(),
            response.trim()
        )));
    }
    Ok(response.trim().to_owned())
}
