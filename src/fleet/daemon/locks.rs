//! The cluster-wide locks of units with `AtMostOnce=` or `Lock=`.
//!
//! A lock is a key under the machine's lease. The agent installs or starts a unit only while the unit has a
//! deadline that has not passed. Each deadline counts from a time *before* the lease was renewed, so the
//! [`Fence`] has killed the unit by the time the store expires the lock. A lock is released early only after
//! the agent has removed the unit's file, which it does only after the unit has stopped.

use std::{collections::BTreeMap, error::Error, sync::Arc, time::Duration};

use proa_fleet_model::registry::{Key, LeaseId, Revision};
use proa_fleet_model::txn::{Op, Txn, fence_writes, unchanged};
use proa_fleet_model::{service::records::CatalogKey, unit_name::UnitName};
use proa_fleet_registry::{config::Config, store::Store};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use crate::fence::{Fence, uptime_cs};
use crate::schedule::Schedule;

/// The time between two renewals, and between two attempts to acquire a lock.
const INTERVAL: Duration = Duration::from_secs(1);
/// Renewals between two checks that the fence's unit still runs.
const RENEWALS_PER_CHECK: u32 = 30;

type Failure = Box<dyn Error + Send + Sync>;

struct Locks {
    store: Store,
    config: Arc<Config>,
    fence: Fence,
    /// The lease under which each unit's lock was last written.
    attached: BTreeMap<UnitName, LeaseId>,
    /// The revision of the machine's record on which a failed acquisition depends. It may still be in transit.
    unfenced: Option<Revision>,
    renewals: u32,
}

/// Acquires, renews and releases this machine's locks until the task is dropped.
pub async fn run(
    store: Store,
    config: Arc<Config>,
    lease: watch::Receiver<Option<LeaseId>>,
    mut schedule: watch::Receiver<Option<Arc<Schedule>>>,
) {
    let mut locks = Locks {
        fence: Fence::new(&config),
        store,
        config,
        attached: BTreeMap::new(),
        unfenced: None,
        renewals: 0,
    };
    let mut is_failing = false;
    loop {
        let (lease, current) = (*lease.borrow(), schedule.borrow_and_update().clone());
        if let Some(lease) = lease {
            let result = locks.pass(lease, &current.unwrap_or_default()).await;
            if let Some(error) = result.as_ref().err().filter(|_| !is_failing) {
                tracing::warn!(
                    "cannot renew the locks of units; they will stop unless this recovers: {error}"
                );
            }
            is_failing = result.is_err();
        }
        if let Ok(Err(_)) = timeout(proa_base::tick::until_next(INTERVAL), schedule.changed()).await {
            sleep(INTERVAL).await;
        }
    }
}

impl Locks {
    async fn pass(&mut self, lease: LeaseId, schedule: &Schedule) -> Result<(), Failure> {
        let scheduled =
            schedule.requirements.iter().filter_map(|(unit, it)| Some((unit.clone(), it.lock.clone()?)));
        let mut wanted: BTreeMap<UnitName, String> = scheduled.collect();
        for (unit, lock) in self.fence.armed() {
            if wanted.get(&unit) != Some(&lock) && !self.release(&unit, &lock, lease, schedule).await? {
                wanted.insert(unit, lock);
            }
        }
        if wanted.is_empty() {
            if std::mem::take(&mut self.renewals) > 0 {
                self.fence.stop().await?;
            }
            return Ok(());
        }
        if self.renewals.is_multiple_of(RENEWALS_PER_CHECK) {
            self.fence.start().await?;
        }
        self.renewals = self.renewals % RENEWALS_PER_CHECK + 1;
        let renewed_cs = uptime_cs()?;
        if !self.store.keep_alive(lease).await? {
            return Err("the machine's lease has expired".into());
        }
        for (unit, lock) in wanted {
            if self.acquire(&unit, &lock, lease).await? {
                self.fence.extend(&unit, &lock, renewed_cs, self.config.agent_ttl)?;
            }
        }
        Ok(())
    }

    fn holder(&self, unit: &UnitName) -> Vec<u8> {
        format!("{} {unit}", self.config.machine_id).into_bytes()
    }

    /// Whether the unit holds the lock under this lease. A restarted fleetd moves its locks to its new lease.
    async fn acquire(&mut self, unit: &UnitName, lock: &str, lease: LeaseId) -> Result<bool, Failure> {
        let key = Key::from(CatalogKey::Lock(lock.to_owned()));
        let entry = self.store.get(&key).await?;
        match &entry {
            Some(entry) if entry.value != self.holder(unit) => return Ok(false),
            Some(_) if self.attached.get(unit) == Some(&lease) => return Ok(true),
            Some(_) => {}
            // An expired deadline records the attempt, so a write with an unknown outcome is released too.
            None => self.fence.extend(unit, lock, 0, Duration::ZERO)?,
        }
        let machine = Key::Machine(self.config.machine_id);
        let announced_at = self.store.get(&machine).await?.map(|record| record.mod_revision);
        let guards =
            vec![unchanged(&key, entry.map(|entry| entry.mod_revision)), unchanged(&machine, announced_at)];
        let ops = vec![Op::Put { key: key.to_string(), value: self.holder(unit), lease: Some(lease) }];
        let written = self.store.commit(&Txn { guards, ops }).await;
        let is_held = written.inspect_err(|_| self.unfenced = announced_at)?.is_some();
        self.attached.extend(is_held.then(|| (unit.clone(), lease)));
        Ok(is_held)
    }

    /// Keeps a failed acquisition from taking effect after its lock was released.
    async fn fence_acquisitions(&mut self, lease: LeaseId) -> Result<(), Failure> {
        let Some(revision) = self.unfenced else { return Ok(()) };
        let record = self.store.get(&Key::Machine(self.config.machine_id)).await?;
        if let Some(record) = record.filter(|record| record.mod_revision == revision) {
            // If this guard fails, so does the acquisition's.
            self.store.commit(&fence_writes(record, lease)).await?;
        }
        self.unfenced = None;
        Ok(())
    }

    /// Releases a lock that the schedule no longer asks for. Returns `false` while its unit may still run.
    async fn release(
        &mut self,
        unit: &UnitName,
        lock: &str,
        lease: LeaseId,
        schedule: &Schedule,
    ) -> Result<bool, Failure> {
        if !schedule.units.contains_key(unit) {
            let file = self.config.units_directory.join(unit.as_str());
            if file.exists() {
                return Ok(false);
            }
            // The agent may be acting on an older schedule. It writes the file and then checks the deadline;
            // this does the reverse, so one of the two sees the other.
            self.fence.extend(unit, lock, 0, Duration::ZERO)?;
            if file.exists() {
                return Ok(false);
            }
        }
        self.fence_acquisitions(lease).await?;
        let key = Key::from(CatalogKey::Lock(lock.to_owned()));
        if let Some(entry) = self.store.get(&key).await?.filter(|entry| entry.value == self.holder(unit)) {
            let guards = vec![unchanged(&key, Some(entry.mod_revision))];
            self.store.commit(&Txn { guards, ops: vec![Op::Delete { key: key.to_string() }] }).await?;
        }
        self.attached.remove(unit);
        self.fence.disarm(unit)?;
        Ok(true)
    }
}
