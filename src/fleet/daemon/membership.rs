//! This machine's place in the cluster: a lease, and the record that lives under it.
//!
//! A beat is a keep-alive, which the store's leader keeps in memory: a healthy
//! cluster costs no writes. Losing the lease touches no unit; the machine is
//! announced anew, and the states are published again under the new lease.
//!
//! A machine whose id another one lives by, since one disk is a copy of the other, stays outside and is
//! given no unit. After a time to be sure it takes an id of its own.

use std::{
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use proa_base::copied::take_new_id;
use proa_etcd_client::Error;
use proa_fleet_model::registry::{
    Degradation, Key, LeaseId, MachineRecord, Recovery, Revision, schedule_prefix,
};
use proa_fleet_model::{cluster::Cluster, suspicion::Votes, txn::announce_machine};
use proa_fleet_registry::config::Config;
use proa_fleet_registry::store::{Place, Store};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use crate::{units_dir::Boot, watchdog};

/// Between two attempts to reach a store that did not answer.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The interval between renewals, as a part of the TTL: two of three may be lost. By default that is just under
/// the 10 s of silence after which the connection would need a ping as well.
const RENEWAL_PERCENT: u32 = 32;
/// Added to the TTL for [`Recovery::Early`]: the store's election, and the engine's.
const RECOVERY_MARGIN: Duration = Duration::from_secs(10);

/// Why this machine is not in the cluster yet.
#[derive(Debug, thiserror::Error)]
enum Outside {
    #[error(transparent)]
    Store(#[from] Error),
    #[error("the running machine at {} has the same ID as this one; was the disk of {here} cloned?", there.as_deref().unwrap_or("another address"))]
    Twin { here: IpAddr, there: Option<String> },
    #[error("its record was modified concurrently")]
    Contended,
}

/// Whether this machine has come back from a crash or a power failure.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reboot {
    /// The store has not responded yet.
    Unknown,
    /// The machine is new or was drained, or only fleetd has restarted.
    Orderly,
    /// It has, and reached the store at this time.
    Unplanned(Instant),
}

impl Reboot {
    async fn detect(store: &Store, config: &Config, boot: &Boot) -> Result<Self, Error> {
        let id = config.machine_id;
        let places =
            [Place::Key(Key::Machine(id)), Place::Key(Key::Cordon(id)), Place::Under(schedule_prefix(id))];
        let cluster = Cluster::from_entries(store.read_together(&places).await?.entries);
        let has_rebooted = match cluster.machines().get(&id) {
            Some(Some(old)) if !old.boot.is_empty() => old.boot != boot.mark,
            Some(_) | None => boot.is_new && cluster.units_on(id).next().is_some(),
        };
        Ok(if has_rebooted && !cluster.is_draining(id) {
            Self::Unplanned(Instant::now())
        } else {
            Self::Orderly
        })
    }

    /// The current stage of the recovery, and the time until it ends.
    fn stage(self, config: &Config) -> Option<(Recovery, Duration)> {
        let Self::Unplanned(since) = self else { return None };
        let ends = [(Recovery::Early, RECOVERY_MARGIN), (Recovery::Late, config.boot_grace)];
        ends.into_iter()
            .find_map(|(stage, end)| Some((stage, (config.agent_ttl + end).checked_sub(since.elapsed())?)))
    }
}

/// The parts of this machine's record that change while it runs.
pub struct Observations {
    pub degradation: watch::Receiver<Option<Degradation>>,
    pub votes: watch::Receiver<Votes>,
}

impl Observations {
    fn copy_to(&mut self, record: &mut MachineRecord) {
        record.degraded = self.degradation.borrow_and_update().clone();
        record.unreachable = self.votes.borrow_and_update().clone();
    }

    /// A source that has ended never changes.
    async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.degradation.changed() => {}
            Ok(()) = self.votes.changed() => {}
            else => std::future::pending().await,
        }
    }
}

/// Keeps this machine in the cluster until the task is dropped; `lease` says
/// under which lease, or `None` while the store says that there is none.
pub async fn run(
    store: Store,
    config: Arc<Config>,
    boot: Boot,
    lease: watch::Sender<Option<LeaseId>>,
    mut observations: Observations,
) {
    // What was said last: each reason is told once, not at each attempt.
    let mut told = None;
    let mut twin_since: Option<Instant> = None;
    let mut reboot = Reboot::Unknown;
    loop {
        watchdog::progress(RETRY_PAUSE);
        let mut record = record(&config, &boot.mark);
        observations.copy_to(&mut record);
        let registered = async {
            if reboot == Reboot::Unknown {
                reboot = Reboot::detect(&store, &config, &boot).await?;
            }
            record.recovery = reboot.stage(&config).map(|(stage, _)| stage);
            register(&store, &config, &record).await
        };
        match registered.await {
            Ok(id) => {
                tracing::info!("machine {} joined the cluster", config.machine_id);
                (told, twin_since) = (None, None);
                lease.send_replace(Some(id));
                tokio::select! {
                    () = keep(&store, id, config.agent_ttl * RENEWAL_PERCENT / 100) => {}
                    () = republish(&store, &config, record, id, reboot, &mut observations) => {}
                }
                lease.send_replace(None);
                tracing::warn!("this machine's lease has expired; leaving units unchanged");
            }
            Err(error) => {
                let reason = Some(std::mem::discriminant(&error));
                if told != reason {
                    tracing::warn!("cannot join the cluster; leaving units unchanged and retrying: {error}");
                    told = reason;
                }
                match error {
                    Outside::Twin { .. } => {
                        // A record of this machine's own, from before it got another address, has ended by then.
                        if twin_since.get_or_insert_with(Instant::now).elapsed() > config.agent_ttl * 2 {
                            part(&config);
                            twin_since = None;
                        }
                    }
                    Outside::Store(_) | Outside::Contended => {}
                }
            }
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Has the machine take an id of its own, where it can.
fn part(config: &Config) {
    match take_new_id(config.machine_id) {
        Ok(Some(id)) => tracing::warn!("this machine is a clone; its new machine ID is {id}"),
        Ok(None) => tracing::warn!("this machine will not join the cluster until it has a unique machine ID"),
        Err(error) => tracing::warn!("cannot assign a new machine ID: {error}"),
    }
}

fn record(config: &Config, boot: &str) -> MachineRecord {
    MachineRecord {
        primary_ip: Some(config.public_ip),
        metadata: config.metadata.clone(),
        api: config.advertise.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        boot: boot.to_owned(),
        degraded: None,
        unreachable: Votes::default(),
        recovery: None,
        host: Some(crate::host::describe()),
    }
}

/// The revision of the record that `record` may replace; `None` if there is none.
async fn replaceable(
    store: &Store,
    config: &Config,
    record: &MachineRecord,
) -> Result<Option<Revision>, Outside> {
    let known = store.get(&Key::Machine(config.machine_id)).await?;
    let read_at = known.as_ref().map(|entry| entry.mod_revision);
    let cluster = Cluster::from_entries(known);
    if let Some(Some(other)) = cluster.machines().get(&config.machine_id)
        && record.is_twin(other)
    {
        return Err(Outside::Twin {
            here: config.public_ip,
            there: other.primary_ip.map(|ip| ip.to_string()),
        });
    }
    Ok(read_at)
}

async fn register(store: &Store, config: &Config, record: &MachineRecord) -> Result<LeaseId, Outside> {
    let read_at = replaceable(store, config, record).await?;
    let ttl_s = i64::try_from(config.agent_ttl.as_secs()).expect("a time to live is at most an hour");
    let lease = store.grant(ttl_s).await?;
    let announced = store.commit(&announce_machine(config.machine_id, read_at, record, lease)).await?;
    announced.map(|_| lease).ok_or(Outside::Contended)
}

/// Rewrites the record whenever the machine's health, votes or recovery change. Never returns: only [`keep`] knows
/// when the lease has expired.
async fn republish(
    store: &Store,
    config: &Config,
    mut record: MachineRecord,
    lease: LeaseId,
    reboot: Reboot,
    observations: &mut Observations,
) {
    loop {
        let (stage, left) = reboot.stage(config).unzip();
        if stage == record.recovery {
            let _ = timeout(left.unwrap_or(Duration::MAX), observations.changed()).await;
        }
        loop {
            record.recovery = reboot.stage(config).map(|(stage, _)| stage);
            observations.copy_to(&mut record);
            let written = async {
                let read_at = replaceable(store, config, &record).await?;
                let txn = announce_machine(config.machine_id, read_at, &record, lease);
                store.commit(&txn).await?.ok_or(Outside::Contended)
            };
            let Err(error) = written.await else { break };
            tracing::debug!("cannot publish this machine's health: {error}");
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Returns when the store says that the lease is no more; its silence is no such word.
pub(crate) async fn keep(store: &Store, lease: LeaseId, beat: Duration) {
    let mut answered = true;
    loop {
        watchdog::progress(beat);
        sleep(if answered { beat } else { RETRY_PAUSE.min(beat) }).await;
        match store.keep_alive(lease).await {
            Ok(true) => {
                if !answered {
                    tracing::info!("the store is responding again");
                }
                answered = true;
            }
            Ok(false) => return,
            Err(error) => {
                if answered {
                    tracing::warn!("the store is not responding; leaving units unchanged: {error}");
                }
                answered = false;
            }
        }
    }
}
