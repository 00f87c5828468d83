//! The blocking client with which a replica joins and leaves the service network.
//!
//! Every call is idempotent and is retried while netd restarts. The caller must be root, in the machine's
//! mount and network namespaces.

use std::{
    io::{self, BufRead, BufReader, Write},
    net::{IpAddr, Ipv4Addr, TcpStream},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    thread::sleep,
    time::{Duration, Instant},
};

use proa_base::machine;
use proa_fleet_model::service::{container::Instance, name::Name, network::Network, route::Route};
use proa_network_model::{
    DOCKER_DNS,
    drain::{DRAIN_TIMEOUT, Drain},
    floating::Role,
    ports,
    protocol::{AttachOptions, Request, Response},
    records::{Health, Service},
    rotation::Flow,
};

use crate::{
    CONTROL_SOCKET, Context, Error, STOPPING_FILE, namespace,
    netlink::{netfilter::Netfilter, sockets},
    status::{read_health, read_state},
};

/// Covers netd's first start, which needs the store.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than netd waits for other machines.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(20);
/// Short, because netd also releases an address when it finds the namespace gone.
const DETACH_TIMEOUT: Duration = Duration::from_secs(2);
/// Short, so that a newer result does not wait behind this one.
const READINESS_TIMEOUT: Duration = Duration::from_secs(2);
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
pub fn attach(unit: &str, instance: &Instance, hostname: Option<String>) -> Result<Attached, Error> {
    let slot = (!instance.network.replica_names.is_empty()).then_some(instance.slot);
    attach_as(
        unit,
        instance.service.clone(),
        Service { stack: instance.stack.clone(), network: instance.network.clone() },
        AttachOptions { slot, has_readiness_check: instance.container.has_readiness_check, hostname },
    )
}

fn attach_as(
    unit: &str,
    service: Name,
    definition: Service,
    options: AttachOptions,
) -> Result<Attached, Error> {
    let (path, uses_host_network) = (namespace::path(unit)?, definition.network.networks.is_empty());
    let create = if uses_host_network { namespace::reserve } else { namespace::create };
    create(&path).context("create the network namespace")?;
    let request = Request::Attach {
        unit: unit.to_owned(),
        service: service.clone(),
        definition: Box::new(definition.clone()),
        options,
    };
    let Response::Attached(interface) = call(&request, ATTACH_TIMEOUT)? else {
        return Err(Error::Refused("netd did not assign an address".to_owned()));
    };
    // The other machines have confirmed the replica by now, and have had time to report their conflicts.
    if let Err(reason) = ports::check(&read_state().context("read netd's state")?, &service, &definition) {
        return detach(unit).and(Err(Error::Refused(reason)));
    }
    if uses_host_network {
        return Ok(Attached { address: interface.address, options: Vec::new() });
    }
    machine::set_stack(interface.address.into(), definition.stack.as_str())
        .context("record the replica's stack")?;
    namespace::connect(&path, &interface).context("connect the network namespace")?;
    let options = vec![format!("--network=ns:{}", path.display()), format!("--dns={}", interface.dns)];
    Ok(Attached { address: interface.address, options })
}

/// Creates a network namespace that reaches what a replica without `x-proa.access` does, and no service. Returns its
/// path and its DNS server.
///
/// # Errors
/// See [`attach`].
pub fn attach_alone(unit: &str, stack: &Name) -> Result<(PathBuf, Ipv4Addr), Error> {
    // No Compose file can name this network.
    let networks = [(format!("/{unit}"), Default::default())].into();
    let network = Network { networks, access: Some(Default::default()), ..Network::default() };
    let service = unit.parse().map_err(|error| Error::Refused(format!("{error}")))?;
    attach_as(unit, service, Service { stack: stack.clone(), network }, AttachOptions::default())?;
    Ok((namespace::path(unit)?, DOCKER_DNS))
}

/// Puts the replica of a unit file into rotation once the ports of its routes accept connections. The unit's
/// `TimeoutStartSec=` bounds the wait.
///
/// # Errors
/// If a route is invalid. See also [`attach`].
pub fn register(unit: &str, routes: &[String]) -> Result<(), Error> {
    let routes: Vec<Route> =
        routes.iter().map(|route| route.parse()).collect::<Result<_, _>>().map_err(Error::Refused)?;
    let service = unit.split_once('@').and_then(|(service, _)| service.parse::<Name>().ok());
    let service = service.ok_or_else(|| Error::Refused(format!("{unit:?} is not a replica of a service")))?;
    let network = Network { routes: routes.clone(), ..Network::default() };
    let Attached { address, .. } =
        attach_as(unit, service.clone(), Service { stack: service, network }, AttachOptions::default())?;
    for port in routes.iter().filter_map(|route| route.port) {
        eprintln!("waiting for port {port} to accept connections on all addresses");
        while TcpStream::connect_timeout(&(address, port).into(), DETACH_TIMEOUT).is_err() {
            // systemd would wait for this command even after the unit's main process has exited.
            if std::env::var("MAINPID").is_ok_and(|pid| !Path::new("/proc").join(pid).exists()) {
                return Err(Error::Refused(format!("the unit has exited without opening port {port}")));
            }
            sleep(RETRY_INTERVAL);
        }
    }
    set_healthy(unit)
}

/// Moves the floating IP to another machine if this one has it, and waits for its forwarded connections.
///
/// # Errors
/// If netd is unavailable, or no machine takes the address.
pub fn hand_over() -> Result<(), Error> {
    let deadline = Instant::now() + DRAIN_TIMEOUT;
    let held = read_state().ok().filter(|state| state.floating.role != Role::Standby);
    let Some(address) = held.and_then(|state| state.machine.floating_ip) else { return Ok(()) };
    call(&Request::Handover, HEALTH_TIMEOUT)?;
    loop {
        let floating = read_state().context("read netd's state")?.floating;
        if floating.is_succeeded || floating.role == Role::Standby {
            // The proxy finishes its own connections when it stops.
            return wait_for_flows(deadline, |flow| {
                *flow.destination.ip() == address && flow.backend != flow.destination
            });
        }
        if floating.role == Role::Holder || Instant::now() >= deadline {
            return Err(Error::Refused("no other machine has taken the floating IP".to_owned()));
        }
        sleep(RETRY_INTERVAL);
    }
}

/// Marks this machine as shutting down. If it has a health check, gives load balancers the time to notice, and
/// waits for their connections to published ports.
///
/// # Errors
/// If the mark cannot be written.
pub fn withdraw() -> Result<(), Error> {
    // netd has not joined the service network.
    let Ok(state) = read_state() else { return Ok(()) };
    std::fs::write(STOPPING_FILE, "").context("mark the shutdown")?;
    let Some(delay) = read_health().ok().and_then(|health| health.shutdown_delay) else { return Ok(()) };
    sleep(delay);
    let range = state.machine.range.network();
    // The proxy finishes its own connections when it stops.
    wait_for_flows(Instant::now() + DRAIN_TIMEOUT, |Flow { source, destination, backend, .. }| {
        let is_outside = |address: &Ipv4Addr| !range.contains(address) && !address.is_loopback();
        is_outside(source.ip()) && is_outside(destination.ip()) && range.contains(backend.ip())
    })
}

fn wait_for_flows(deadline: Instant, matches: impl Fn(&Flow) -> bool) -> Result<(), Error> {
    let wait = || {
        let netfilter = Netfilter::open()?;
        while netfilter.has_flow(|flow| flow.is_open && flow.has_reply && matches(flow))?
            && Instant::now() < deadline
        {
            sleep(4 * RETRY_INTERVAL);
        }
        Ok(())
    };
    wait().context("list the open connections")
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

/// Reports the result of the replica's readiness check.
///
/// # Errors
/// See [`set_healthy`].
pub fn set_readiness(unit: &str, is_ready: bool) -> Result<(), Error> {
    call(&Request::SetReadiness { unit: unit.to_owned(), is_ready }, READINESS_TIMEOUT).map(drop)
}

/// Takes the replica out of rotation on all reachable machines and waits for its requests, 30 s at most.
///
/// # Errors
/// See [`set_healthy`]. The caller should stop the container regardless.
pub fn drain(unit: &str) -> Result<(), Error> {
    let deadline = Instant::now() + DRAIN_TIMEOUT;
    let removal = set_health(unit, Health::Draining);
    let state = read_state().ok();
    let endpoint = state.as_ref().and_then(|state| state.endpoints.get(unit));
    let stateful = endpoint.filter(|it| it.slot.is_some());
    if stateful.is_some_and(|it| it.readiness == Some(false)) {
        // The connections through its service's address have been reset.
        return removal;
    }
    // Replication never ends, and would keep the service without a primary for the whole timeout.
    let all = state.iter().flat_map(|state| state.all_endpoints());
    let siblings = all.filter(|(_, other)| stateful.is_some_and(|it| it.service == other.service));
    let siblings: Vec<IpAddr> = siblings.map(|(_, other)| other.address.into()).collect();
    if let Some(endpoint) = endpoint.filter(|it| it.definition.network.networks.is_empty()) {
        // Its sockets may be in any namespace, but the proxy closes idle connections within seconds.
        return removal.and(wait_for_flows(deadline, |Flow { destination, .. }| {
            [endpoint.address, Ipv4Addr::LOCALHOST].contains(destination.ip())
                && endpoint
                    .definition
                    .network
                    .routes
                    .iter()
                    .any(|route| route.port == Some(destination.port()))
        }));
    }
    let wait = || {
        let (mut drain, start) = (Drain::default(), Instant::now());
        while drain.is_busy(&sockets::inbound(&siblings)?, start.elapsed()) && Instant::now() < deadline {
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

/// Sends a request to netd, and waits for its response.
pub fn call(request: &Request, timeout: Duration) -> Result<Response, Error> {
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
