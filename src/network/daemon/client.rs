//! The blocking client with which a replica joins and leaves the service network.
//!
//! Every call is idempotent and is retried while netd restarts. The caller must be root, in the machine's
//! mount and network namespaces.

use std::{
    io::{self, BufRead, BufReader, Write},
    net::Ipv4Addr,
    os::unix::net::UnixStream,
    thread::sleep,
    time::{Duration, Instant},
};

use proa_fleet_model::service::container::Instance;
use proa_network_model::{
    drain::{DRAIN_TIMEOUT, Drain},
    protocol::{Request, Response},
    records::{Health, Service},
};

use crate::{CONTROL_SOCKET, Context, Error, namespace, netlink::sockets};

/// Covers netd's first start, which needs the store.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than netd waits for other machines.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(20);
/// Short, because netd also releases an address when it finds the namespace gone.
const DETACH_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A network namespace that is ready for a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attached {
    /// The container's address, which the machine can connect to.
    pub address: Ipv4Addr,
    /// Options of `podman run` that select the namespace and the DNS server.
    pub options: Vec<String>,
}

/// Creates the unit's network namespace. Names and other services are reachable from it on return.
///
/// # Errors
/// If netd is unavailable for a minute or refuses the replica, or the kernel refuses the namespace.
pub fn attach(unit: &str, instance: &Instance) -> Result<Attached, Error> {
    let path = namespace::path(unit)?;
    namespace::create(&path).context("create the network namespace")?;
    let definition = Service { stack: instance.stack.clone(), network: instance.network.clone() };
    let request = Request::Attach { unit: unit.to_owned(), service: instance.service.clone(), definition };
    let Response::Attached(interface) = call(&request, ATTACH_TIMEOUT)? else {
        return Err(Error::Refused("netd did not assign an address".to_owned()));
    };
    namespace::connect(&path, &interface).context("connect the network namespace")?;
    let options = vec![
        format!("--network=ns:{}", path.display()),
        format!("--dns={}", interface.dns),
        // Service names take precedence over the search domains.
        "--dns-option=ndots:0".to_owned(),
    ];
    Ok(Attached { address: interface.address, options })
}

/// Puts the replica into rotation, and waits up to 15 s for all reachable machines to confirm it.
///
/// # Errors
/// If netd is unavailable or the unit is not attached.
pub fn set_healthy(unit: &str) -> Result<(), Error> {
    set_health(unit, Health::Healthy)
}

/// Takes the replica out of rotation, unless its service has no healthy replica.
///
/// # Errors
/// See [`set_healthy`].
pub fn set_unhealthy(unit: &str) -> Result<(), Error> {
    set_health(unit, Health::Unhealthy)
}

/// Takes the replica out of rotation on all reachable machines and waits for its requests, 30 s at most.
///
/// # Errors
/// See [`set_healthy`]. The caller should stop the container regardless.
pub fn drain(unit: &str) -> Result<(), Error> {
    let deadline = Instant::now() + DRAIN_TIMEOUT;
    let removal = set_health(unit, Health::Draining);
    let wait = || {
        let (mut drain, start) = (Drain::default(), Instant::now());
        while drain.is_busy(&sockets::inbound()?, start.elapsed()) && Instant::now() < deadline {
            sleep(RETRY_INTERVAL);
        }
        Ok(())
    };
    removal.and(namespace::enter(&namespace::path(unit)?, wait).context("list the container's connections"))
}

/// Removes the unit's network namespace, if it has one, and releases its address.
///
/// # Errors
/// If the namespace cannot be removed.
pub fn detach(unit: &str) -> Result<(), Error> {
    let path = namespace::path(unit)?;
    if path.exists() {
        let _ = call(&Request::Detach { unit: unit.to_owned() }, DETACH_TIMEOUT);
    }
    namespace::remove(&path).context("remove the network namespace")
}

fn set_health(unit: &str, health: Health) -> Result<(), Error> {
    call(&Request::SetHealth { unit: unit.to_owned(), health }, HEALTH_TIMEOUT).map(drop)
}

pub(crate) fn call(request: &Request, timeout: Duration) -> Result<Response, Error> {
    let deadline = Instant::now() + timeout;
    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        match exchange(request, remaining.max(RETRY_INTERVAL)) {
            Ok(Response::Refused(reason)) => return Err(Error::Refused(reason)),
            Ok(response) => return Ok(response),
            Err(error) if Instant::now() >= deadline => return Err(Error::Unavailable(error)),
            Err(_) => sleep(RETRY_INTERVAL),
        }
    }
}

fn exchange(request: &Request, timeout: Duration) -> io::Result<Response> {
    let mut stream = UnixStream::connect(CONTROL_SOCKET)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    stream.write_all((serde_json::to_string(request)? + "\n").as_bytes())?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}
