//! The reconciliation loop: collects changes, applies the state to the kernel, and responds to replicas.

use std::{
    fs::{self, File},
    io,
    path::Path,
    time::{Duration, Instant},
};

use proa_base::{file, notify};
use proa_network_model::{
    VXLAN_INTERFACE, WIREGUARD_INTERFACE,
    liveness::PROBE_INTERVAL,
    protocol::{Interface, Request, Response},
    publish::Desired,
    state::{State, Tunnel},
    zone::Zone,
};
use tokio::{
    sync::{mpsc, oneshot},
    time::{MissedTickBehavior, interval, timeout},
};

use crate::{
    Context, Error, STATE_FILE, ZONE_FILE,
    config::Config,
    control::{self, Call},
    firewall::Firewall,
    identity::Identity,
    namespace,
    netlink::route::Routing,
    peers::Peers,
    status,
    store::Store,
    tunnels::{Tunnels, check_overlap},
};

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
    tunnels: Tunnels,
    firewall: Firewall,
    pending: Vec<Pending>,
    /// Whether `state` differs from the kernel's configuration.
    is_dirty: bool,
    rounds: u64,
    /// The last reported overlap with a network of the machine.
    overlap: Option<String>,
}

/// Runs netd until it is killed. The calling thread blocks on the kernel, so the runtime needs a worker thread.
///
/// # Errors
/// If the kernel cannot be configured. systemd then restarts netd, which resumes from its state file.
pub async fn run(config: Config) -> Result<(), Error> {
    let _lock = lock().context("lock /run/netd")?;
    let mut calls = control::listen().context("listen on the control socket")?;
    let identity = Identity::load(&config)?;
    let saved = status::read_state().ok();
    if let Some(old) = saved.as_ref().map(|state| state.machine.range).filter(|old| *old != config.range) {
        return Err(Error::Refused(format!("network.range has changed from {old}; reboot to apply it")));
    }
    let desired = Desired {
        machine: identity.machine.clone(),
        subnet: saved.as_ref().map(|state| state.subnet),
        endpoints: saved.as_ref().map(|state| state.endpoints.clone()).unwrap_or_default(),
    };
    let mut store = Store::start(&config, desired)?;
    let _ = notify::notify("READY=1");
    let state = match saved {
        Some(state) => state,
        None => join(&config, &mut store, &mut calls).await?,
    };
    tracing::info!("this machine's subnet is {}", state.subnet.network());
    let daemon = Daemon {
        peers: Peers::open(&state).context("open the sockets for other machines")?,
        firewall: Firewall::open().context("open a netfilter socket")?,
        tunnels: Tunnels::default(),
        pending: Vec::new(),
        is_dirty: true,
        rounds: 0,
        overlap: None,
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
    let mut reported = None;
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
fn report(reported: &mut Option<String>, problem: Option<String>) {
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
        loop {
            tokio::select! {
                Some(call) = calls.recv() => self.handle(call),
                Ok(()) = self.store.cluster.changed() => self.store.cluster.mark_changed(),
                () = self.peers.receive(&self.state) => {}
                _ = rounds.tick() => self.round()?,
            }
            // Everything that arrived during the last update shares the next one.
            while let Ok(call) = calls.try_recv() {
                self.handle(call);
            }
            self.read_records()?;
            if self.is_dirty {
                self.apply()?;
            }
            self.peers.confirm(&self.state);
            self.respond();
        }
    }

    fn handle(&mut self, (request, reply): Call) {
        let (dns, mtu) = (self.config.range.dns(), self.tunnels.mtu);
        let attached = |address| Response::Attached(Interface { address, dns, mtu });
        let result = match request {
            Request::Attach { unit, service, definition } => {
                self.state.attach(&unit, service, definition).map(|address| (Some(unit), attached(address)))
            }
            Request::SetHealth { unit, health } => {
                self.state.set_health(&unit, health).map(|()| (Some(unit), Response::Done))
            }
            Request::Detach { unit } => {
                self.state.endpoints.remove(&unit);
                Ok((None, Response::Done))
            }
            Request::Gateway => Ok((None, attached(self.state.subnet.gateway()))),
        };
        let (unit, response) = result.unwrap_or_else(|reason| (None, Response::Refused(reason)));
        self.pending.push(Pending { unit, revision: None, since: Instant::now(), response, reply });
        self.is_dirty = true;
    }

    fn read_records(&mut self) -> Result<(), Error> {
        let records = self.store.cluster.borrow_and_update();
        let Some(cluster) = records.as_ref().filter(|_| records.has_changed()) else { return Ok(()) };
        if cluster.revision < self.state.cluster.revision {
            self.peers.forget_confirmations();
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
        self.peers.probe(&self.state);
        let unreachable = self.peers.liveness.unreachable();
        for subnet in unreachable.symmetric_difference(&self.state.unreachable) {
            if let Some(machine) = self.state.cluster.subnets.get(subnet) {
                let status = if unreachable.contains(subnet) { "unreachable" } else { "reachable again" };
                tracing::warn!("machine {} ({}) is {status}", machine.id, machine.address);
            }
            self.is_dirty = true;
        }
        self.state.unreachable = unreachable;
        self.is_dirty |= self.firewall.may_be_damaged();
        if let Some(revision) = self.pending.iter().filter_map(|pending| pending.revision).max() {
            self.peers.request(&self.state, revision);
        }
        self.rounds += 1;
        if self.rounds.is_multiple_of(REPAIR_ROUNDS) { self.repair() } else { Ok(()) }
    }

    /// Catches up with changes that cause no event.
    fn repair(&mut self) -> Result<(), Error> {
        notify::watchdog_ping();
        self.config.check_current()?;
        let (identity, count) = (Identity::load(&self.config)?, self.state.endpoints.len());
        self.state.endpoints.retain(|unit, _| namespace::path(unit).is_ok_and(|path| path.exists()));
        self.is_dirty |= identity != self.identity || count != self.state.endpoints.len();
        self.identity = identity;
        self.store.expired.send_replace(self.peers.liveness.expired());
        report(&mut self.overlap, check_overlap(self.config.range).err().map(|error| error.to_string()));
        self.tunnels.apply(&self.state).context("configure the tunnels")
    }

    fn apply(&mut self) -> Result<(), Error> {
        notify::watchdog_ping();
        self.state.machine = self.identity.machine.clone();
        let peers = self.identity.peers(&self.state);
        let previous = std::mem::replace(&mut self.state.peers, peers);
        let state = &self.state;
        for (subnet, tunnel) in state.peers.iter().filter(|(subnet, new)| previous.get(subnet) != Some(new)) {
            if let Tunnel::Blocked(reason) = tunnel {
                tracing::error!("no tunnel to machine {}: {reason}", state.cluster.subnets[subnet].id);
            }
        }
        file::replace(Path::new(STATE_FILE), &json(state)).context("save the state")?;
        let (machine, endpoints) = (state.machine.clone(), state.endpoints.clone());
        self.store.desired.send_replace(Desired { machine, subnet: Some(state.subnet), endpoints });
        // The rules come first, so that the tunnel's port is never open without them.
        self.firewall.apply(state).context("update the nftables rules")?;
        if previous != state.peers {
            self.tunnels.apply(state).context("configure the tunnels")?;
        }
        file::replace(Path::new(ZONE_FILE), &json(&Zone::plan(state))).context("save the DNS zone")?;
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
    fn advance(&self, pending: &mut Pending) -> bool {
        let Some(unit) = &pending.unit else { return true };
        if pending.revision.is_none() && self.state.is_published(unit) {
            pending.revision = Some(self.state.cluster.last_change);
            self.peers.request(&self.state, self.state.cluster.last_change);
        }
        let (awaited, limit) = match pending.revision {
            None if self.store.cluster.borrow().is_none() => ("the store".to_owned(), STORE_TIMEOUT),
            None => ("the store".to_owned(), CONFIRMATION_TIMEOUT),
            Some(revision) => match self.peers.lagging(&self.state, revision).next() {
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
