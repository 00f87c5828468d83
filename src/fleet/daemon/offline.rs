//! The pinned replicas on disk, so that they start after a reboot while the store has no quorum.
//!
//! The file is written before the agent acts on a schedule, so it never has a replica whose stop was confirmed. It
//! contains secrets, and is encrypted like those in the store.

use std::{collections::BTreeMap, fs, io, sync::Arc, time::Duration};

use proa_fleet_model::registry::{DesiredState, ScheduleRecord};
use proa_fleet_model::service::container::SecretBytes;
use proa_fleet_model::service::records::SecretId;
use proa_fleet_model::service::start_order;
use proa_fleet_model::unit_file::UnitFile;
use proa_fleet_model::unit_name::UnitName;
use proa_fleet_registry::{config::Config, secrets::keyring::Keyring};
use serde::{Deserialize, Serialize};
use tokio::{sync::watch, task::spawn_blocking, time::timeout};

use crate::schedule::Schedule;

const FILE: &str = "/var/lib/proa/pinned-replicas";
/// The wait for the store. It covers an election, and a failover from this machine's own member.
const STORE_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval at which the file follows a new cluster key.
const KEY_INTERVAL: Duration = Duration::from_secs(10);
/// A hung disk must not keep the agent from its schedule.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

type Latest = Option<Arc<Schedule>>;
type Records = BTreeMap<UnitName, ScheduleRecord>;

#[derive(Serialize, Deserialize)]
struct Saved {
    unit: UnitName,
    record: ScheduleRecord,
    file: String,
    secrets: BTreeMap<String, (SecretId, SecretBytes)>,
}

/// Passes the store's schedules on to the agent. In a new boot, the saved one stands in until the first arrives.
pub async fn run(
    config: Arc<Config>,
    is_new_boot: bool,
    mut store: watch::Receiver<Latest>,
    agent: watch::Sender<Latest>,
) {
    let is_enabled = proa_base::copied::is_machine() && !config.systemd_user;
    if is_enabled
        && is_new_boot
        && timeout(STORE_TIMEOUT, store.wait_for(Option::is_some)).await.is_err()
        && let Some(schedule) = load(&config)
    {
        tracing::warn!(
            "the store is unavailable; starting {} pinned replicas without it",
            schedule.units.len()
        );
        agent.send_replace(Some(Arc::new(schedule)));
    }
    let (mut saved, mut writer) = (None, None::<tokio::task::JoinHandle<()>>);
    loop {
        let latest = store.borrow_and_update().clone();
        if let Some(schedule) = latest {
            let wanted =
                Keyring::of(&config).ok().filter(|_| is_enabled).map(|keyring| (pinned(&schedule), keyring));
            if wanted != saved && writer.as_ref().is_none_or(|it| it.is_finished()) {
                saved.clone_from(&wanted);
                let (schedule, context) = (Arc::clone(&schedule), context(&config));
                let write = writer.insert(spawn_blocking(move || {
                    replace(&schedule, &wanted.unwrap_or_default(), &context)
                }));
                let _ = timeout(WRITE_TIMEOUT, write).await;
            }
            agent.send_if_modified(|old| {
                old.replace(Arc::clone(&schedule)).is_none_or(|old| !Arc::ptr_eq(&old, &schedule))
            });
        }
        if let Ok(Err(_)) = timeout(KEY_INTERVAL, store.changed()).await {
            return;
        }
    }
}

/// Neither a clone nor another release, which may have followed one that did not update the file, can decrypt it.
fn context(config: &Config) -> String {
    format!("{FILE} {} {}", config.machine_id, proa_base::version::full())
}

fn pinned(schedule: &Schedule) -> Records {
    let mut units = schedule.units.clone();
    units.retain(|unit, it| {
        it.desired == DesiredState::Launched
            && schedule.secrets.units.get(unit).is_none_or(Result::is_ok)
            && start_order::starts_offline(&schedule.files[&it.hash])
    });
    units
}

fn replace(schedule: &Schedule, (units, keyring): &(Records, Keyring), context: &str) {
    let saved = |(unit, record): (&UnitName, &ScheduleRecord)| {
        let ids = schedule.secrets.units.get(unit).into_iter().flatten().flatten();
        let secrets = ids
            .map(|(name, id)| (name.clone(), (id.clone(), SecretBytes::clone(&schedule.secrets.values[id]))));
        Saved {
            unit: unit.clone(),
            record: *record,
            file: schedule.files[&record.hash].render(),
            secrets: secrets.collect(),
        }
    };
    let write = || -> io::Result<()> {
        let json = serde_json::to_vec(&Vec::from_iter(units.iter().map(saved)))?;
        proa_base::file::replace_secret(FILE.as_ref(), &keyring.encrypt(context, &json)?)
    };
    let is_written = !units.is_empty()
        && write().inspect_err(|error| tracing::warn!("cannot write {FILE}: {error}")).is_ok();
    if !is_written && fs::remove_file(FILE).is_ok() {
        let _ = fs::File::open("/var/lib/proa").and_then(|it| it.sync_all());
    }
}

fn load(config: &Config) -> Option<Schedule> {
    let json = Keyring::of(config).ok()?.decrypt(&context(config), &fs::read(FILE).ok()?)?;
    let mut schedule = Schedule::default();
    for Saved { unit, record, file, secrets } in serde_json::from_slice::<Vec<Saved>>(&json).ok()? {
        schedule.files.insert(record.hash, Arc::new(UnitFile::parse_stored(&file).ok()?));
        schedule.units.insert(unit.clone(), record);
        let ids = secrets.iter().map(|(name, (id, _))| (name.clone(), id.clone()));
        schedule.secrets.units.insert(unit, Ok(ids.collect()));
        schedule.secrets.values.extend(secrets.into_values().map(|(id, value)| (id, Arc::new(value))));
    }
    Some(schedule)
}
