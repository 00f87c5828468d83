//! The state that proad shares with its worker: the store, the cluster key, the list of machines and the settings.
//!
//! proad writes the last two to `/run`, so the worker follows a flag in proad's unit too.

mod fleet;
mod inventory;
pub mod peers;
pub mod serve;
pub mod system;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use proa_etcd_client::Client;
use proa_fleet_model::service::records::{CatalogKey, SecretId, SecretRecord};
use proa_fleet_registry::secrets::Vault;
use proa_key::ClusterKey;
use proa_machine_api::recovery::{Progress, Stage};
use proa_machine_api::{About, Error, Result, WrappingKeys};
use proa_transport::tls::{ClientTls, Pass, read_keys};
use serde::{Deserialize, Serialize};

pub use fleet::{Fleet, connect};
pub use inventory::INVENTORY_FILE;
use system::load;

/// The socket on which the worker accepts the requests that proad has authorized.
pub const WORKER_SOCKET: &str = "/run/proa/worker.sock";
/// The [`WorkSettings`] of the running proad.
pub const SETTINGS_FILE: &str = "/run/proa/worker.json";
/// The [`Progress`] of a restore or a quorum recovery.
pub const PROGRESS_FILE: &str = "/var/lib/proa/recovery.json";
/// A file that keeps `etcd.service` from starting.
pub const STOP_MARKER: &str = "/var/lib/proa/store-stopped";
/// The file beside the cluster key with the wrapping keys of earlier ones, which decrypt the secrets in older backups.
pub const RETIRED_FILE: &str = "retired-secret-keys";
const KEY_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The settings of proad that apply to snapshots, volumes and images.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WorkSettings {
    /// `proad.backup-interval`.
    pub snapshot_interval: Duration,
    /// `proad.backup-keep`.
    pub snapshots_kept: usize,
    /// `proad.backup-directory`.
    pub snapshot_directory: PathBuf,
    /// `proad.trash-retention`.
    pub trash_retention: Duration,
    /// `proad.build-timeout`.
    pub build_timeout: Duration,
}

/// This machine. fleetd's settings are read once; if they are invalid, only the routes that need the store fail.
pub struct Host {
    /// The settings.
    pub work: WorkSettings,
    /// The file with the cluster key.
    pub key_file: PathBuf,
    /// The credentials for other machines.
    pub tls: Option<ClientTls>,
    fleet: Result<Fleet>,
    inventory: Mutex<inventory::Cache>,
}

impl Host {
    /// Reads the key and fleetd's settings.
    pub fn new(work: WorkSettings) -> Self {
        let key_file = proa_base::machine::key_file();
        Self {
            work,
            tls: ClientTls::new(Pass::Machine(key_file.clone()).into()).ok(),
            key_file,
            fleet: Fleet::new().about("invalid fleet settings"),
            inventory: Mutex::new(inventory::Cache::load()),
        }
    }

    /// The store.
    pub fn fleet(&self) -> Result<&Fleet> {
        self.fleet.as_ref().map_err(Error::clone)
    }

    /// The value of a cluster secret, if it exists.
    pub async fn secret(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let fleet = self.fleet()?;
        let Some(entry) = fleet.registry.get(&CatalogKey::Secret(name.parse()?).into()).await? else {
            return Ok(None);
        };
        let record: SecretRecord = serde_json::from_slice(&entry.value)?;
        self.open_secret(&record.id).await.map(Some).about(format!("cannot read the secret {name}"))
    }

    /// The plaintext of an encrypted value.
    pub async fn open_secret(&self, id: &SecretId) -> Result<Vec<u8>> {
        let fleet = self.fleet()?;
        Ok(Vault::new(fleet.registry.clone(), Arc::new(fleet.config.clone())).open(id).await?)
    }

    /// A client of the store.
    pub fn client(&self) -> Result<Client> {
        Ok(self.fleet()?.registry.client())
    }

    /// The wrapping keys of earlier cluster keys.
    pub fn retired_keys(&self) -> WrappingKeys {
        load(self.key_file.with_file_name(RETIRED_FILE)).unwrap_or_default()
    }

    /// The keys of the secrets in any snapshot of this cluster's store.
    pub fn wrapping_keys(&self) -> Result<WrappingKeys> {
        Ok(self
            .retired_keys()
            .into_iter()
            .chain(read_keys(&self.key_file)?.all().map(wrapping_key))
            .collect())
    }

    /// Pings systemd's watchdog until a cluster key is added or removed, after which the process must restart.
    pub async fn watch_key(&self) {
        while read_keys(&self.key_file).is_ok() == self.tls.is_some() {
            proa_base::notify::watchdog_ping();
            tokio::time::sleep(proa_base::tick::until_next(KEY_POLL_INTERVAL)).await;
        }
        tracing::info!("restarting because the cluster key was added or removed");
    }
}

/// A cluster key's entry in [`WrappingKeys`].
pub fn wrapping_key(key: &ClusterKey) -> (String, [u8; 32]) {
    (key.cluster(), key.wrapping_key().0)
}

/// The recovery that has stopped this member. One that was only prepared need not be resumed.
pub fn recovery_progress() -> Option<Progress> {
    load(PROGRESS_FILE).filter(|it: &Progress| it.stage > Stage::Prepare || Path::new(STOP_MARKER).exists())
}
