//! What `locksmithctl` does, as text to print.

use std::{fmt, time::Duration};

use proa_base::text::printable;
use proa_etcd_client::txn::{delete, missing, put};
use proa_update_model::reboot::concurrency::{Concurrency, fixed_key};
use proa_update_model::reboot::lease::{Phase, Record, Standing, holder_key, intent_key, standing};
use proa_update_model::{reboot::fleetlock, reboot::semaphore::Semaphore};
use serde::Serialize;

use super::round::{Asked, Outcome, Rounds, now_unix_s, tell};
use super::store::{forget, put_without_lease};
use super::{Error, Store, config::Config};
use crate::systemd;

/// Between two rounds of a reboot that a person waits for.
const PAUSE: Duration = Duration::from_secs(1);
/// Rounds of a person's reboot that may fail in a row: an election takes two.
const MAX_ERRORS: usize = 10;

/// What `status` says. The names of the fields are those of its JSON.
#[derive(Debug, Serialize)]
pub struct Status {
    /// The lock group; empty for the lock of the whole cluster.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub group: String,
    /// How many machines may take the lock now.
    pub available: i64,
    /// How many may hold it at a time.
    pub max: i64,
    /// Who holds it.
    pub holders: Vec<Told>,
    /// Releases that no machine boots.
    pub suspects: Vec<Told>,
    /// What `locksmithd` of this machine waits for; nothing where none runs.
    pub this_machine: Option<String>,
}

/// A machine or a release, and why it is there.
#[derive(Debug, Serialize)]
pub struct Told {
    /// The machine's id, or the release's version.
    pub id: String,
    /// Why.
    pub why: String,
}

/// Reads what `status` says.
///
/// # Errors
/// When the store does not answer.
pub async fn status(store: &Store, group: &str) -> Result<Status, Error> {
    let lock = store.lock(group).await?.semaphore;
    let records = store.records().await?;
    let holder = |id: &String| Told { id: id.clone(), why: explain(id, records.machines.get(id)) };
    let suspects = records.suspects.iter();
    let mut intents = lock.holders().iter().filter_map(|id| records.machines.get(id)?.intent.as_ref());
    let shared = intents.find(|intent| intent.is_shared);
    let concurrency = shared.map_or(Concurrency::Fixed, |it| records.concurrency(group, &lock, &it.version));
    let available = concurrency.free_slots(&lock, &records.machines);
    Ok(Status {
        group: group.to_owned(),
        available,
        max: lock.max + (available - lock.semaphore),
        holders: lock.holders().iter().map(holder).collect(),
        suspects: suspects
            .map(|suspect| Told { id: suspect.version.clone(), why: suspect.reason.clone() })
            .collect(),
        this_machine: status_here().await,
    })
}

impl fmt::Display for Status {
    /// The original's lines, and then what is known of each holder.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Available: {}\nMax: {}", self.available, self.max)?;
        if !self.holders.is_empty() {
            writeln!(f, "\nMACHINE ID")?;
            self.holders.iter().try_for_each(|holder| writeln!(f, "{}", printable(&holder.id)))?;
            writeln!(f, "\nHOLDER\tWHY")?;
            for Told { id, why } in &self.holders {
                writeln!(f, "{}\t{}", printable(id), printable(why))?;
            }
        }
        if !self.suspects.is_empty() {
            writeln!(f, "\nSUSPECT RELEASE\tWHY")?;
        }
        for Told { id, why } in &self.suspects {
            let (id, why) = (printable(id), printable(why));
            writeln!(f, "{id}\t{why}; to allow it, run locksmithctl clear {id}")?;
        }
        if !self.group.is_empty() {
            writeln!(f, "\nLOCK GROUP\n{}", printable(&self.group))?;
        }
        self.this_machine.iter().try_for_each(|text| writeln!(f, "\nTHIS MACHINE\n{}", printable(text)))
    }
}

/// What `locksmithd` of this machine waits for; nothing where none runs.
async fn status_here() -> Option<String> {
    let said = async {
        let socket = Config::load(&[]).ok()?.bus?;
        let bus = systemd::connect(&socket).await.ok()?;
        systemd::status_text(&bus, "locksmithd.service").await.ok().filter(|text| !text.is_empty())
    };
    said.await
}

fn explain(holder: &str, record: Option<&Record>) -> String {
    let intent = record.and_then(|record| record.intent.as_ref());
    if let Some(intent) = intent.filter(|intent| intent.by == fleetlock::BY && intent.phase != Phase::GivenUp)
    {
        let held_s = now_unix_s().saturating_sub(intent.since_unix_s);
        return format!(
            "rebooting for {held_s} s; locked until it is back ({}) or you run locksmithctl \
             unlock {holder}",
            intent.by
        );
    }
    let told = record.and_then(|record| Some(tell(record.intent.as_ref()?, record.is_alive, now_unix_s())));
    told.unwrap_or_else(|| match standing(record) {
        Standing::Foreign => {
            format!(
                "locked by another program, until you run locksmithctl unlock {holder} or \
                 update.foreign-lock-limit expires"
            )
        }
        _ => format!("locked manually, until you run locksmithctl unlock {holder}"),
    })
}

/// `lock`: nobody but a person ends it, unless the holder is a machine that restarts.
///
/// # Errors
/// When no slot is free, the holder has one, or the store does not answer.
pub async fn lock(store: &Store, group: &str, holder: &str) -> Result<(), Error> {
    let key = holder_key(holder);
    // First, for without it the lock would end by itself some day; and never in place of that
    // by which the machine's own locksmithd shows that it lives.
    let mut ops = vec![put_without_lease(holder)];
    let records = store.records().await?;
    let holds = store.lock(group).await?.semaphore.holders().iter().any(|other| other == holder);
    if !holds && standing(records.machines.get(holder)) == Standing::GivenUp {
        // The lock was taken from it earlier; by that record this one would be, too.
        ops.push(delete(intent_key(holder)));
    }
    let guards = vec![missing(&key), records.unchanged(&intent_key(holder))];
    let is_marked = store.commit(guards, ops).await?;
    let locked = store.change(group, |lock| lock.lock(holder).map(Some)).await?;
    if locked.is_err() && is_marked {
        store.commit(Vec::new(), vec![delete(&key)]).await?;
    }
    locked?;
    Ok(())
}

/// `unlock`: also what the holder wrote about itself goes.
///
/// # Errors
/// When the holder has no slot, or the store does not answer.
pub async fn unlock(store: &Store, group: &str, holder: &str) -> Result<(), Error> {
    store.change(group, |lock| lock.unlock(holder).map(Some)).await??;
    store.commit(Vec::new(), forget(holder)).await?;
    Ok(())
}

/// `set-max`.
///
/// # Errors
/// When the number makes no sense, or the store does not answer.
pub async fn set_max(store: &Store, group: &str, max: i64) -> Result<String, Error> {
    Semaphore::default().set_max(max)?;
    // Any other maximum is evidently an operator's. First, so that the lock never scales in between.
    if group.is_empty() && max == 1 {
        store.commit(Vec::new(), vec![put(fixed_key(), Vec::new(), 0)]).await?;
    }
    let (before, after): (Semaphore, Semaphore) =
        store.change(group, |lock| lock.set_max(max).map(Some)).await??;
    Ok(format!("Old-Max: {}\nMax: {}\n", before.max, after.max))
}

/// `set-max auto`: lets the cluster-wide lock scale with the cluster again.
///
/// # Errors
/// The store does not respond.
pub async fn set_max_auto(store: &Store) -> Result<String, Error> {
    let (before, _) = store.change("", |lock| lock.set_max(1).map(Some)).await??;
    store.commit(Vec::new(), vec![delete(fixed_key())]).await?;
    Ok(format!("Old-Max: {}\nMax: auto\n", before.max))
}

/// `reboot`: goes through the gate, and tells what it waits for. A round that
/// fails is tried again: in the middle of it there is nothing better to do.
///
/// # Errors
/// When a few rounds fail one after the other; what was begun is ended
/// by locksmithd or by the lease.
pub async fn reboot(config: Config, store: Store, tell: impl Fn(&str)) -> Result<(), Error> {
    let mut rounds = Rounds::new(config, store, Asked::ByPerson);
    let mut told = String::new();
    let mut errors = 0;
    loop {
        let line = match rounds.once().await {
            Ok(Outcome::GoesDown) => return Ok(()),
            Ok(Outcome::Acted) => {
                errors = 0;
                continue;
            }
            Ok(Outcome::Rested(why) | Outcome::LetGo(why)) => {
                errors = 0;
                why.to_string()
            }
            Err(error) => {
                errors += 1;
                if errors >= MAX_ERRORS {
                    return Err(error);
                }
                proa_base::cli::chain(&error)
            }
        };
        if line != told {
            tell(&line);
            told = line;
        }
        tokio::time::sleep(PAUSE).await;
    }
}
