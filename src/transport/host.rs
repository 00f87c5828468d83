//! The addresses of hosts, and connections to them.
//!
//! Nothing here depends on how the system is set up to look names up: a static binary cannot
//! load the modules that another system's C library has for it, and dies of trying.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use proa_base::dns::{self, LOOPBACK, ResolvConf, Server, in_hosts, is_localhost};
use proa_base::net;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep_until};

use crate::names::{Asked, LookupError, PORT, Why, ask_servers, conf, place, search};
use crate::stagger::first;

const HOSTS: &str = "/etc/hosts";
/// The name that the machine has itself.
const OWN_NAME: &str = "/proc/sys/kernel/hostname";
/// How long one address is waited for before the next is tried as well. Source: RFC 8305,
/// section 8, has 250 ms and Go 300.
const NEXT_AFTER: Duration = Duration::from_millis(300);
/// How long one who dials waits for a host's addresses of the other family when he has some:
/// there are servers that never answer for IPv6.
const OTHER_FAMILY: Duration = Duration::from_millis(300);
/// Longer than any look-up takes.
const FOR_EVER: Duration = Duration::from_secs(3600);

/// All addresses of `host`, a name or an address, with this port; those that are likely to be
/// reached first.
///
/// # Errors
/// There are none, or nobody who knows could be asked.
pub async fn lookup(host: &str, port: u16) -> Result<Vec<SocketAddr>, LookupError> {
    find(host, port, FOR_EVER).await
}

/// Connects to `host`: to the next of its addresses, too, when one is silent.
///
/// # Errors
/// Why the last address could not be reached.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    first(find(host, port, OTHER_FAMILY).await?.into_iter().map(TcpStream::connect), NEXT_AFTER).await
}

/// Listens at the first address of `HOST:PORT` that can be had.
///
/// # Errors
/// No such text, no such host, or what the system says of the last address.
pub async fn listen(address: &str) -> io::Result<TcpListener> {
    let bad = || io::Error::new(io::ErrorKind::InvalidInput, "expected HOST:PORT");
    let (host, port) = address.rsplit_once(':').ok_or_else(bad)?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let port = port.parse().map_err(|_| bad())?;
    let mut last = bad();
    for address in lookup(host, port).await? {
        match TcpListener::bind(address).await {
            Ok(listener) => return Ok(listener),
            Err(error) => last = error,
        }
    }
    Err(last)
}

async fn find(host: &str, port: u16, other_family: Duration) -> Result<Vec<SocketAddr>, LookupError> {
    if let Some(address) = Server::parse(host).and_then(|address| place(&address, port)) {
        return Ok(vec![address]);
    }
    // Without the file nobody is known by it.
    let mut found = in_hosts(&std::fs::read_to_string(HOSTS).unwrap_or_default(), host);
    if found.is_empty() && is_localhost(host) {
        found = LOOPBACK.to_vec();
    }
    if found.is_empty() {
        let conf = conf();
        let conf = &conf;
        let asking = search(conf, host, |whole| async move { both(conf, PORT, &whole, other_family).await });
        found = match asking.await {
            Ok(found) => found,
            Err(error) => own_addresses(host).ok_or(error)?,
        };
    }
    let mut found: Vec<SocketAddr> = found.into_iter().map(|ip| SocketAddr::new(ip, port)).collect();
    dns::sort(&mut found, source);
    Ok(found)
}

/// This machine's addresses, if `host` is its name: not every system writes that into its files.
fn own_addresses(host: &str) -> Option<Vec<IpAddr>> {
    let own = std::fs::read_to_string(OWN_NAME).ok()?;
    if !own.trim().eq_ignore_ascii_case(host) {
        return None;
    }
    let found: Vec<IpAddr> = net::locals().ok()?.into_iter().map(|local| local.address).collect();
    let is_far =
        |ip: &IpAddr| !ip.is_loopback() && !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    let far: Vec<IpAddr> = found.iter().copied().filter(is_far).collect();
    Some(if far.is_empty() { LOOPBACK.to_vec() } else { far })
}

/// The address that `there` would be dialed from. Nothing is sent for this.
fn source(there: &SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match there {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = std::net::UdpSocket::bind(SocketAddr::new(any, 0)).ok()?;
    // Any port will do but 0.
    socket.connect(SocketAddr::new(there.ip(), 9)).ok()?;
    socket.local_addr().ok().map(|own| own.ip())
}

/// A host's addresses of both families. As soon as one is known the other is waited for so
/// long only.
async fn both(conf: &ResolvConf, port: u16, whole: &str, other_family: Duration) -> Asked<IpAddr> {
    let mut v6 = pin!(family::<Ipv6Addr>(conf, port, whole));
    let mut v4 = pin!(family::<Ipv4Addr>(conf, port, whole));
    let (mut found, mut refusals, mut until) = (Vec::new(), Vec::new(), None);
    let (mut has_v6, mut has_v4) = (false, false);
    while !(has_v6 && has_v4) {
        let asked = tokio::select! {
            asked = &mut v6, if !has_v6 => { has_v6 = true; asked }
            asked = &mut v4, if !has_v4 => { has_v4 = true; asked }
            () = sleep_until(until.unwrap_or_else(Instant::now)), if until.is_some() => break,
        };
        match asked {
            Ok(more) => {
                found.extend(more);
                until = Some(Instant::now() + other_family);
            }
            Err(refusal) => refusals.push(refusal),
        }
    }
    // That a host has no address of one family says less than why the other is not known.
    refusals.sort_by_key(|(_, why)| matches!(why, Why::NoSuchHost));
    match refusals.into_iter().next() {
        Some(refusal) if found.is_empty() => Err(refusal),
        Some(_) | None => Ok(found),
    }
}

async fn family<R: dns::Record + Into<IpAddr>>(conf: &ResolvConf, port: u16, whole: &str) -> Asked<IpAddr> {
    Ok(ask_servers::<R>(conf, port, whole).await?.into_iter().map(Into::into).collect())
}
