//! The last known list of machines. It includes those that are down, and is available without a quorum.

use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use proa_machine_api::inventory::{Machine, replicas};

use crate::Host;
use crate::system::{load, lock, machine_id};

/// The list for the next boot.
pub const INVENTORY_FILE: &str = "/var/lib/proa/machines.json";
/// The list for the worker. It stays current if the disk is full or hung.
const VOLATILE_FILE: &str = "/run/proa/machines.json";

pub(crate) struct Cache {
    machines: Arc<[Machine]>,
    /// The [`stamp`] when the list was last read or written.
    stamp: Option<(u64, i64)>,
}

/// A value that changes whenever the volatile file is replaced.
fn stamp() -> Option<(u64, i64)> {
    std::fs::metadata(VOLATILE_FILE).ok().map(|file| (file.ino(), file.mtime_nsec()))
}

impl Cache {
    pub fn load() -> Self {
        let stamp = stamp();
        let machines: Vec<Machine> = load(VOLATILE_FILE).or_else(|| load(INVENTORY_FILE)).unwrap_or_default();
        Self { machines: machines.into(), stamp }
    }
}

impl Host {
    /// All machines.
    pub fn inventory(&self) -> Arc<[Machine]> {
        let mut cache = lock(&self.inventory);
        if cache.stamp != stamp() {
            *cache = Cache::load();
        }
        Arc::clone(&cache.machines)
    }

    /// Replaces the list, also for the worker.
    pub fn set_inventory(&self, machines: Vec<Machine>) {
        let mut cache = lock(&self.inventory);
        if cache.stamp.is_some() && *cache.machines == *machines {
            return;
        }
        let json = serde_json::to_vec(&machines).expect("a record is plain data");
        if let Err(error) = proa_base::file::replace_secret(VOLATILE_FILE.as_ref(), &json) {
            tracing::warn!("cannot write {VOLATILE_FILE}: {error}");
        }
        *cache = Cache { machines: machines.into(), stamp: stamp() };
    }

    /// Whether this machine keeps snapshots, images and update packages.
    pub fn is_replica(&self) -> bool {
        let id = machine_id();
        replicas(&self.inventory()).iter().any(|machine| machine.id == id)
    }
}
