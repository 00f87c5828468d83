//! The reconciliation loop: collects changes, applies the state to the kernel, and responds to replicas.

use std::{
    fs::{self, File},
    io,
    path::Path,
    time::{Duration, Instant},
};

use proa_base::{file, notify};
use proa_fleet_model::suspicion::{self, Suspects};
use proa_network_client::netlink::route::Routing;
use proa_network_client::{Context, Error, STATE_FILE, namespace, ports, status};
use proa_network_model::floating::{Election, Role, Round, candidates, eligible};
use proa_network_model::liveness::PROBE_INTERVAL;
use proa_network_model::message::Message;
use proa_network_model::protocol::{Interface, Request, Response};
use proa_network_model::publish::Desired;
use proa_network_model::rotation::Rotation;
use proa_network_model::state::{State, Tunnel};
use proa_network_model::zone::Zone;
use proa_network_model::{VXLAN_INTERFACE, WIREGUARD_INTERFACE, mesh, readiness};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::{mpsc, oneshot},
    time::{MissedTickBehavior, interval, timeout},
};

use crate::config::Config;
use crate::control::{self, Call};
use crate::firewall::Firewall;
use crate::floating::{self, ArpSocket};
use crate::handover::Handover;
use crate::health::Monitor;
use crate::identity::Identity;
use crate::ingress::Ingress;
use crate::peers::Peers;
use crate::store::Store;
use crate::tunnels::{Tunnels, check_overlap};
use crate::{ZONE_FILE, offline, range};

/// The longest wait for other machines. It covers a restart of their netd.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest wait for an unavailable store. It covers a leader election.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// Rounds of probes between two repairs of interfaces and routes: 4 s.
const REPAIR_ROUNDS: u64 = 10;

/// A response that waits until all machines have applied the request.
struct Pending {
    unit: Option<String>,
    /// A store revision that includes the change.
    revision: Option<i64>,
    since: Instant,
    response: Response,
    reply: oneshot::Sender<Response>,
}

struct Daemon {
    config: Config,
    identity: Identity,
    state: State,
    store: Store,
    peers: Peers,
    readiness: readiness::Receiver,
    tunnels: Tunnels,
    firewall: Firewall,
    ingress: Ingress,
    election: Election,
    arp: Option<ArpSocket>,
    handover: Handover,
    monitor: Monitor,
    pending: Vec<Pending>,
    /// The contents of [`suspicion::FILE`].
    suspects: Option<Suspects>,
    /// Whether `state` differs from the kernel's configuration.
    is_dirty: bool,
    rounds: u64,
    /// The last reported conflict between the settings and the machine's networks.
    problem: Option<String>,
}

/// Runs netd until SIGTERM. The calling thread blocks on the kernel, so the runtime needs a worker thread.
///
/// # Errors
/// If the kernel cannot be configured. systemd then restarts netd, which resumes from its state file.
pub async fn run(config: Config) -> Result<(), Error> {
    let _lock = lock().context("lock /run/netd")?;
    let mut calls = control::listen().context("listen on the control socket")?;
    let saved = status::read_state().ok();
    let range = match (saved.as_ref().map(|state| state.machine.range), config.range) {
        (Some(old), Some(new)) if old != new => {
            return Err(Error::Refused(format!("network.range has changed from {old}; reboot to apply it")));
        }
        (Some(range), _) | (None, Some(range)) => range,
        (None, None) => {
            // The store may be unavailable for long, and units wait for this one.
            let _ = notify::notify("READY=1");
            range::discover(&config).await?
        }
    };
    let identity = Identity::load(&config, range)?;
    let desired = Desired {
        machine: identity.machine.clone(),
        subnet: saved.as_ref().map(|state| state.subnet),
        endpoints: saved.as_ref().map(|state| state.endpoints.clone()).unwrap_or_default(),
    };
    let mut store = Store::start(&config, desired)?;
    tokio::spawn(offline::save(store.cluster.clone()));
    let _ = notify::notify("READY=1");
    let state = match saved {
        Some(state) => state,
        None => join(&config, &mut store, &mut calls).await?,
    };
    tracing::info!("this machine's subnet is {}", state.subnet.network());
    let daemon = Daemon {
        peers: Peers::open(&state).context("open the sockets for other machines")?,
        readiness: readiness::Receiver::default(),
        firewall: Firewall::open().context("open a netfilter socket")?,
        ingress: Ingress::start(&config)?,
        election: Election::resume(state.floating),
        arp: None,
        handover: Handover::open().context("open a netfilter socket")?,
        monitor: Monitor::start(&config).context("open a socket for DNS probes")?,
        tunnels: Tunnels::default(),
        pending: Vec::new(),
        suspects: None,
        is_dirty: true,
        rounds: 0,
        problem: None,
        config,
        identity,
        state,
        store,
    };
    daemon.run(calls).await
}

fn lock() -> io::Result<File> {
    fs::create_dir_all("/run/netd")?;
    let directory = File::open("/run/netd")?;
    directory.try_lock().map_err(|_| io::Error::other("netd is already running"))?;
    Ok(directory)
}

/// Waits for a subnet. Requests stay queued, unless the configuration rules out a subnet.
async fn join(config: &Config, store: &mut Store, calls: &mut mpsc::Receiver<Call>) -> Result<State, Error> {
    let desired = store.desired.borrow().clone();
    let range = desired.machine.range;
    let (mut reported, started) = (None, Instant::now());
    loop {
        notify::watchdog_ping();
        config.check_current()?;
        let mut problem = check_overlap(range).err().map(|error| error.to_string());
        if let (None, Some(cluster)) = (&problem, &*store.cluster.borrow_and_update()) {
            if let Some(subnet) = desired.assigned_subnet(cluster) {
                return Ok(State::new(desired.machine, subnet, cluster.clone()));
            }
            let is_taken =
                |subnet| cluster.subnets.get(&subnet).is_some_and(|owner| owner.id != desired.machine.id);
            let is_full = range.subnets("").all(is_taken);
            problem = is_full.then(|| format!("{range} has no free subnet; set a larger network.range"));
        }
        if problem.is_none()
            && started.elapsed() > offline::STORE_TIMEOUT
            && store.cluster.borrow().is_none()
            && let Some(state) = offline::load(&desired)
        {
            tracing::warn!("the store is unavailable; using the records from before the reboot");
            return Ok(state);
        }
        while let Some(problem) = &problem
            && let Ok((_, reply)) = calls.try_recv()
        {
            let _ = reply.send(Response::Refused(problem.clone()));
        }
        report(&mut reported, problem);
        let _ = timeout(PROBE_INTERVAL, store.cluster.changed()).await;
    }
}

/// Logs a problem once.
pub fn report(reported: &mut Option<String>, problem: Option<String>) {
    if let Some(new) = problem.as_ref().filter(|_| problem != *reported) {
        tracing::error!("{new}");
    }
    *reported = problem;
}

fn json(value: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("all keys serialize as strings")
}

impl Daemon {
    async fn run(mut self, mut calls: mpsc::Receiver<Call>) -> Result<(), Error> {
        self.apply()?;
        self.repair()?;
        let mut rounds = interval(PROBE_INTERVAL);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut termination = signal(SignalKind::terminate()).context("handle signals")?;
        loop {
            tokio::select! {
                _ = termination.recv() => {
                    self.peers.send(mesh::broadcast(&self.state, &Message::Goodbye));
                    // The other tasks would report their closed channels as faults.
                    std::process::exit(0);
                }
                Some(call) = calls.recv() => self.handle(call),
                Ok(()) = self.store.cluster.changed() => self.store.cluster.mark_changed(),
                () = self.peers.receive(&self.state) => {}
                _ = rounds.tick() => self.round()?,
            }
            // Everything that arrived during the last update shares the next one.
            while let Ok(call) = calls.try_recv() {
                self.handle(call);
            }
            for (sender, message) in std::mem::take(&mut self.peers.mesh.announcements) {
                self.is_dirty |= self.readiness.receive(&mut self.state, sender, &message);
            }
            self.read_records()?;
            if self.is_dirty {
                self.apply()?;
            }
            if self.ingress.is_settled() {
                let confirmations = self.peers.mesh.confirm(&self.state);
                self.peers.send(confirmations);
                self.respond();
            }
        }
    }

    fn handle(&mut self, (request, reply): Call) {
        let (dns, mtu) = (self.state.machine.range.dns(), self.tunnels.mtu);
        let attached = |address| Response::Attached(Interface { address, dns, mtu });
        let result = match request {
            Request::Attach { unit, service, definition, options } => self
                .state
                .attach(&unit, service, *definition, options)
                .map(|address| (Some(unit), attached(address))),
            Request::SetHealth { unit, health } => {
                self.state.set_health(&unit, health).map(|()| (Some(unit), Response::Done))
            }
            Request::SetReadiness { unit, is_ready } => {
                self.state.set_readiness(&unit, is_ready).map(|()| (None, Response::Done))
            }
            Request::Detach { unit } => {
                self.state.endpoints.remove(&unit);
                Ok((None, Response::Done))
            }
            Request::Gateway => Ok((None, attached(self.state.subnet.gateway()))),
            Request::Handover if eligible(&self.state).next().is_none() => {
                Err("no other machine can take the floating IP".to_owned())
            }
            Request::Handover => {
                self.election.leave();
                Ok((None, Response::Done))
            }
        };
        let (unit, response) = result.unwrap_or_else(|reason| (None, Response::Refused(reason)));
        self.pending.push(Pending { unit, revision: None, since: Instant::now(), response, reply });
        self.is_dirty = true;
    }

    fn read_records(&mut self) -> Result<(), Error> {
        let records = self.store.cluster.borrow_and_update();
        let Some(cluster) = records.as_ref().filter(|_| records.has_changed()) else { return Ok(()) };
        if cluster.revision < self.state.cluster.revision {
            self.peers.mesh.confirmations.forget();
        }
        self.state.cluster = cluster.clone();
        self.is_dirty = true;
        let owner = cluster.subnets.get(&self.state.subnet);
        let Some(owner) = owner.filter(|owner| owner.id != self.state.machine.id) else { return Ok(()) };
        let reset = || {
            let routing = Routing::open()?;
            [VXLAN_INTERFACE, WIREGUARD_INTERFACE].iter().try_for_each(|name| routing.delete_link(name))?;
            fs::remove_file(STATE_FILE)
        };
        reset().context("release the subnet")?;
        let (subnet, owner) = (self.state.subnet.network(), &owner.id);
        Err(Error::Refused(format!(
            "{subnet} now belongs to machine {owner}; restart this machine's replicas"
        )))
    }

    fn round(&mut self) -> Result<(), Error> {
        let has_store = self.store.cluster.borrow().is_some();
        self.peers.advance(&self.state, has_store);
        let unreachable = self.peers.mesh.liveness.unreachable();
        for subnet in unreachable.symmetric_difference(&self.state.unreachable) {
            if let Some(machine) = self.state.cluster.subnets.get(subnet) {
                let status = if unreachable.contains(subnet) { "unreachable" } else { "reachable again" };
                tracing::warn!("machine {} ({}) is {status}", machine.id, machine.address);
            }
            self.is_dirty = true;
        }
        self.state.unreachable = unreachable;
        let (lost, unreliable) =
            (self.peers.mesh.liveness.lost(), self.peers.mesh.reliability.avoided(&self.state));
        for machine in
            unreliable.difference(&self.state.unreliable).filter_map(|it| self.state.cluster.subnets.get(it))
        {
            tracing::warn!("machine {} ({}) loses packets or keeps failing", machine.id, machine.address);
        }
        self.is_dirty |= lost != self.state.lost || unreliable != self.state.unreliable;
        (self.state.lost, self.state.unreliable) = (lost, unreliable);
        self.is_dirty |= self.readiness.advance(&mut self.state, has_store);
        self.save_suspects();
        self.is_dirty |= self.firewall.may_be_damaged();
        if !self.state.ports.in_use.is_empty() {
            self.is_dirty |= ports::update(&mut self.state).context("list the listening sockets")?;
        }
        if let Some(revision) = self.pending.iter().filter_map(|pending| pending.revision).max() {
            let waited = self.pending.iter().map(|pending| pending.since.elapsed()).max();
            self.request(revision, waited.unwrap_or_default());
        }
        self.monitor.advance(&self.state, &mut self.ingress, &mut self.peers.mesh, has_store);
        self.elect()?;
        self.ingress.synchronize();
        self.rounds += 1;
        if self.rounds.is_multiple_of(REPAIR_ROUNDS) { self.repair() } else { Ok(()) }
    }

    /// Tells fleetd which machines have failed. A write that fails is repeated in the next round.
    fn save_suspects(&mut self) {
        let suspects = self.peers.mesh.suspects(&self.state);
        if self.suspects.as_ref() != Some(&suspects) {
            self.suspects =
                file::replace(Path::new(suspicion::FILE), &json(&suspects)).ok().map(|()| suspects);
        }
    }

    fn request(&mut self, revision: i64, waited: Duration) {
        let requests = self.peers.mesh.request(&self.state, revision, waited);
        self.peers.send(requests);
    }

    /// One round of the election for the floating IP.
    fn elect(&mut self) -> Result<(), Error> {
        let Some(arp) = &self.arp else { return Ok(()) };
        let (state, fitness) = (&self.state, self.monitor.fitness());
        let packets = self.election.advance(&Round {
            fitness,
            is_drained: self.handover.advance(state, self.election.leaving_rounds()),
            notice: self.peers.mesh.notice.take(),
            rank: candidates(state).filter(|subnet| *subnet < state.subnet).count(),
            is_isolated: !state.peers.is_empty() && state.reachable().next().is_none(),
            ..arp.receive(state.floating.role)
        });
        if self.election.floating != state.floating {
            self.apply()?;
        }
        let packets = packets.repeat(self.peers.mesh.reliability.copies());
        self.arp.iter().for_each(|arp| packets.iter().for_each(|packet| arp.send(*packet, fitness)));
        if let Some(age_rounds) = self.election.leaving_rounds() {
            self.peers.give_notice(&self.state, age_rounds);
        }
        Ok(())
    }

    /// Follows a change of the floating IP or its interface, and copies the election's result into the state.
    fn update_floating(&mut self) -> io::Result<()> {
        let new = self.identity.machine.floating_ip;
        if let Some(old) = self.state.machine.floating_ip.filter(|old| Some(*old) != new) {
            floating::configure(old, Role::Standby)?;
            self.election = Election::default();
        }
        if self.arp.as_ref().map(|arp| &arp.lan) != self.identity.lan.as_ref() {
            self.arp = self.identity.lan.clone().map(ArpSocket::open).transpose()?;
        }
        let role = self.election.floating.role;
        if let Some(address) = new.filter(|_| role != self.state.floating.role) {
            tracing::info!("{}", status::floating_ip(address, role));
        }
        self.state.floating = self.election.floating;
        Ok(())
    }

    fn configure_floating(&self) -> Result<(), Error> {
        match self.state.floating.previous {
            Some(_) => floating::suspend_loose_tracking(),
            None => floating::resume_loose_tracking(),
        }
        .context("configure connection tracking")?;
        let configure = |address| floating::configure(address, self.state.floating.role);
        self.state.machine.floating_ip.map_or(Ok(()), configure).context("configure the floating IP")
    }

    /// Catches up with changes that cause no event.
    fn repair(&mut self) -> Result<(), Error> {
        notify::watchdog_ping();
        self.config.check_current()?;
        let range = self.state.machine.range;
        let (identity, count) = (Identity::load(&self.config, range)?, self.state.endpoints.len());
        self.state.endpoints.retain(|unit, _| namespace::path(unit).is_ok_and(|path| path.exists()));
        self.is_dirty |= identity != self.identity || count != self.state.endpoints.len();
        self.identity = identity;
        self.store.expired.send_replace(self.peers.mesh.liveness.expired());
        let overlap = check_overlap(range).err().map(|error| error.to_string());
        let unusable = self.config.floating_ip.filter(|_| self.identity.lan.is_none()).map(|address| {
            format!("cannot use network.floating-ip={address}: expected an unused address on one of this machine's networks")
        });
        report(&mut self.problem, overlap.or(unusable));
        self.tunnels.apply(&self.state).context("configure the tunnels")?;
        self.configure_floating()
    }

    fn apply(&mut self) -> Result<(), Error> {
        notify::watchdog_ping();
        self.update_floating().context("set up the floating IP")?;
        self.state.machine = self.identity.machine.clone();
        let peers = self.identity.peers(&self.state);
        let previous = std::mem::replace(&mut self.state.peers, peers);
        self.state.is_behind_nat = self.identity.is_behind_nat;
        ports::update(&mut self.state).context("list the listening sockets")?;
        let state = &self.state;
        for (subnet, tunnel) in state.peers.iter().filter(|(subnet, new)| previous.get(subnet) != Some(new)) {
            if let Tunnel::Blocked(reason) = tunnel {
                tracing::error!("no tunnel to machine {}: {reason}", state.cluster.subnets[subnet].id);
            }
        }
        proa_metrics::set("netd_peers", "Other machines in the service network.", state.peers.len() as f64);
        proa_metrics::set(
            "netd_unreachable_peers",
            "Machines that fail the liveness probe.",
            state.unreachable.len() as f64,
        );
        proa_metrics::set(
            "netd_replicas",
            "Replicas attached on this machine.",
            state.endpoints.len() as f64,
        );
        file::replace(Path::new(STATE_FILE), &json(state)).context("save the state")?;
        let addresses = state.cluster.subnets.values().map(|machine| machine.address).collect();
        proa_base::peer_addresses::Source::Tunnels
            .publish(&addresses)
            .context("save the peers' addresses")?;
        let (machine, endpoints) = (state.machine.clone(), state.endpoints.clone());
        let published =
            self.store.desired.send_replace(Desired { machine, subnet: Some(state.subnet), endpoints });
        if published.endpoints != state.endpoints {
            self.peers.send(mesh::announce(state));
        }
        let mut rotation = Rotation::choose(state);
        let routes = rotation.routes.clone();
        // The proxy uses its previous map until it is updated below.
        for (listener, replicas) in &self.ingress.routes.backends {
            rotation.routes.backends.entry(*listener).or_insert_with(|| replicas.clone());
        }
        // The rules come first, so that the tunnel's port is never open without them.
        self.firewall.apply(state, &rotation).context("update the nftables rules")?;
        if previous != state.peers {
            self.tunnels.apply(state).context("configure the tunnels")?;
        }
        file::replace(Path::new(ZONE_FILE), &json(&Zone::plan(state))).context("save the DNS zone")?;
        self.configure_floating()?;
        self.ingress.set(state, routes);
        self.is_dirty = false;
        Ok(())
    }

    fn respond(&mut self) {
        for mut pending in std::mem::take(&mut self.pending) {
            if self.advance(&mut pending) {
                let _ = pending.reply.send(pending.response);
            } else {
                self.pending.push(pending);
            }
        }
    }

    /// Requests confirmations once the store has the change. Returns whether the wait is over.
    fn advance(&mut self, pending: &mut Pending) -> bool {
        let Some(unit) = &pending.unit else { return true };
        if pending.revision.is_none() && self.state.is_published(unit) {
            pending.revision = Some(self.state.cluster.last_change);
            self.request(self.state.cluster.last_change, Duration::ZERO);
        }
        let (awaited, limit) = match pending.revision {
            None if self.store.cluster.borrow().is_none() => ("the store".to_owned(), STORE_TIMEOUT),
            None => ("the store".to_owned(), CONFIRMATION_TIMEOUT),
            Some(revision) => match self.peers.mesh.lagging(&self.state, revision) {
                Some(subnet) => {
                    (format!("machine {}", self.state.cluster.subnets[&subnet].id), CONFIRMATION_TIMEOUT)
                }
                None => return true,
            },
        };
        let is_late = pending.since.elapsed() >= limit;
        if is_late {
            tracing::warn!("timed out waiting for {awaited} to confirm the change of {unit}");
        }
        is_late
    }
}
