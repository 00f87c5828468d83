//! What this machine has to run: its part of the schedule, with the unit files it names.
//!
//! Read at the start, after a lost watch and now and then; kept up by the watch
//! in between. While the store does not answer, the last answer stands.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::FutureExt;
use proa_base::ids::MachineId;
use proa_etcd_client::Error;
use proa_fleet_model::agent::Desired;
use proa_fleet_model::cluster::Cluster;
use proa_fleet_model::registry::{Key, Millis, PREFIX, Revision, schedule_prefix};
use proa_fleet_model::requirements::Requirements;
use proa_fleet_model::service::records::CatalogKey;
use proa_fleet_model::unit_file::{UnitFile, UnitHash};
use proa_fleet_model::unit_name::{UnitName, UnitType};
use proa_fleet_registry::secrets::Vault;
use proa_fleet_registry::secrets::delivery::{self, Delivery};
use proa_fleet_registry::store::{Change, Place, Store};
use tokio::{
    sync::watch,
    time::{sleep, sleep_until},
};

use crate::watchdog;

/// Between two full reads with a watch in place. A lost connection causes one as well.
const RESYNC: Duration = Duration::from_secs(600);
/// Between two full reads without watches. Source: the original's agent looks every 5 s.
const POLL: Duration = Duration::from_secs(5);
/// Between two attempts to reach a store that did not answer.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// What this machine has to run.
#[derive(Clone, Debug, Default)]
pub struct Schedule {
    /// The units whose records and files are all there.
    pub units: Desired,
    /// Units that are to be left as they are: their record or their file cannot be read.
    pub unreadable: BTreeSet<UnitName>,
    /// The files of `units`.
    pub files: BTreeMap<UnitHash, Arc<UnitFile>>,
    /// The `[X-Fleet]` sections of `units`.
    pub requirements: BTreeMap<UnitName, Requirements>,
    /// Their secrets.
    pub secrets: Delivery,
    /// The last runs of their timers, on any machine.
    pub last_runs: BTreeMap<UnitName, Millis>,
}

/// Follows the schedule until the task is dropped.
pub async fn run(
    store: Store,
    vault: Vault,
    machine: MachineId,
    watches: bool,
    schedule: watch::Sender<Option<Arc<Schedule>>>,
) {
    let mut newest = Revision(0);
    let mut quiet = false;
    loop {
        watchdog::progress(RESYNC);
        let known = schedule.borrow().clone().unwrap_or_default();
        match follow(&store, &vault, machine, watches, known, &mut newest, &schedule).await {
            Ok(()) => quiet = false,
            Err(error) => {
                if !quiet {
                    tracing::warn!("cannot read the schedule; leaving units unchanged: {error}");
                }
                quiet = true;
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Why a schedule was not taken over.
#[derive(Debug, thiserror::Error)]
enum Unread {
    #[error(transparent)]
    Store(#[from] Error),
    /// Restored from an old copy, or another cluster: nothing it says of this
    /// machine is newer than what runs here.
    #[error("the store's revision went back from {from} to {to}; restart fleetd to accept the older state")]
    WentBack { from: i64, to: i64 },
}

/// One full read, and then the watch until it is time for the next read.
async fn follow(
    store: &Store,
    vault: &Vault,
    machine: MachineId,
    watches: bool,
    known: Arc<Schedule>,
    newest: &mut Revision,
    schedule: &watch::Sender<Option<Arc<Schedule>>>,
) -> Result<(), Unread> {
    let prefix = schedule_prefix(machine);
    let snapshot = store.read(&prefix).await?;
    if snapshot.revision < *newest {
        return Err(Unread::WentBack { from: newest.0, to: snapshot.revision.0 });
    }
    *newest = snapshot.revision;
    let mut cluster = Cluster::from_entries(snapshot.entries);
    let mut current = gather(store, vault, machine, &cluster, known, Secrets::Changed).await?;
    schedule.send_replace(Some(Arc::clone(&current)));
    if !watches {
        sleep(POLL).await;
        return Ok(());
    }
    let mut changes = store.watch(&prefix, snapshot.revision);
    let resync = tokio::time::Instant::now() + RESYNC;
    let mut secrets = store.watch(&format!("{PREFIX}secrets/"), snapshot.revision);
    loop {
        watchdog::progress(RESYNC);
        let (change, freshness) = tokio::select! {
        biased;
        change = secrets.next() => (change, Secrets::Changed),
        change = changes.next() => (change, Secrets::Unchanged),
                    () = sleep_until(resync) => return Ok(()),
                    () = sleep(POLL), if current.secrets.is_incomplete => return Ok(()),
                };
        for change in std::iter::once(change).chain(std::iter::from_fn(|| changes.next().now_or_never())) {
            let Change::Events(revision, events) = change else { return Ok(()) };
            events.into_iter().for_each(|event| cluster.apply(event));
            *newest = revision.max(*newest);
        }
        current = gather(store, vault, machine, &cluster, current, freshness).await?;
        schedule.send_replace(Some(Arc::clone(&current)));
    }
}

/// Whether the watch has reported a change of any secret or registry login.
#[derive(PartialEq, Eq)]
enum Secrets {
    Changed,
    Unchanged,
}

/// The schedule with its files: those that are known already, and the rest from the store.
async fn gather(
    store: &Store,
    vault: &Vault,
    machine: MachineId,
    cluster: &Cluster,
    known: Arc<Schedule>,
    secrets: Secrets,
) -> Result<Arc<Schedule>, Error> {
    let placements = cluster.schedule().get(&machine).cloned().unwrap_or_default();
    let hashes: BTreeSet<UnitHash> =
        placements.values().filter_map(|placement| Some(placement.record?.hash)).collect();
    let mut files: BTreeMap<_, _> = known.files.clone();
    files.retain(|hash, _| hashes.contains(hash));
    let missing: Vec<Place> = hashes
        .iter()
        .filter(|hash| !files.contains_key(hash))
        .map(|hash| Place::Key(Key::Body(*hash)))
        .collect();
    let bodies = Cluster::from_entries(store.read_together(&missing).await?.entries);
    for hash in &hashes {
        if let Some(file) = bodies.body(*hash) {
            files.insert(*hash, Arc::clone(file));
        }
    }
    let mut schedule = Schedule { files, ..Schedule::default() };
    for (name, placement) in placements {
        match placement.record.filter(|record| schedule.files.contains_key(&record.hash)) {
            Some(record) => drop(schedule.units.insert(name, record)),
            None => {
                if !known.unreadable.contains(&name) {
                    tracing::warn!("{name}: cannot parse its schedule or unit file; leaving it unchanged");
                }
                schedule.unreadable.insert(name);
            }
        }
    }
    let requirements = schedule.units.iter().filter_map(|(name, record)| {
        let unchanged =
            known.requirements.get(name).filter(|_| known.units.get(name) == Some(record)).cloned();
        Some((
            name.clone(),
            unchanged.or_else(|| Requirements::of(name, &schedule.files[&record.hash]).ok())?,
        ))
    });
    schedule.requirements = requirements.collect();
    // The two watches are not ordered, so a unit that is restarted for a new secret must not rely on the other one.
    let has_users = !known.secrets.units.is_empty()
        || schedule.requirements.values().any(|asks| !asks.secrets.is_empty());
    schedule.secrets = if has_users || secrets == Secrets::Changed || known.secrets.is_incomplete {
        delivery::fetch(vault, &schedule.requirements, &known.secrets).await?
    } else {
        known.secrets.clone()
    };
    schedule.last_runs = last_runs(store, &schedule.units).await?;
    Ok(Arc::new(schedule))
}

async fn last_runs(store: &Store, units: &Desired) -> Result<BTreeMap<UnitName, Millis>, Error> {
    let timers = units.keys().filter(|name| name.unit_type() == UnitType::Timer);
    let places: Vec<Place> = timers.map(|name| Place::Key(CatalogKey::Timer(name.clone()).into())).collect();
    let records = Cluster::from_entries(store.read_together(&places).await?.entries);
    Ok(records.catalog().timers.iter().map(|(name, stored)| (name.clone(), stored.record)).collect())
}
