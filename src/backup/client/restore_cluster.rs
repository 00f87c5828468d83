//! Restores of the store and of the machines' settings from a target.

use proa_backup_model::api::{Foreign, Origin, Request, Setup};
use proa_backup_model::manifest::{Archive, Manifest};
use proa_backup_model::{CATALOG_FILE, CLUSTER, records::Catalog, settings_file, time};
use proa_config::change::Change;
use proa_key::ClusterKey;
use proa_machine_api::{Result, WrappingKeys, inventory};
use proa_machine_client::wire::{self, Temporary};
use proa_machine_client::{now_unix_ms, random_id, say};

use crate::{commands::require, restore::Backups};

/// The future of scheduled backups in a restored cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Afterwards {
    /// They fail until the cluster takes the target over.
    Undecided,
    /// They continue at the same target, to which the original can no longer write.
    TakeOver,
    /// The cluster has no target, because the original still uses it.
    Stop,
}

/// The data with which a restore replaces the store.
pub struct Restore {
    /// The snapshot, the volumes and the images.
    pub manifest: Manifest,
    /// The cluster key of the snapshot's secrets, if the machines lack it.
    pub key: Option<ClusterKey>,
    /// Further keys for its secrets.
    pub wrapping_keys: WrappingKeys,
    /// Further lines of the plan.
    pub notes: Vec<String>,
    /// The snapshot at the target that has the images, in place of those in the manifest.
    pub images: Option<Origin>,
}

/// A restore of the whole cluster from a target.
pub struct Prepared {
    /// The data.
    pub restore: Restore,
    /// The request that continues the backups. The snapshot's own address and credentials may be out of date.
    pub setup: Setup,
    /// The downloaded snapshot.
    pub file: Temporary,
}

impl Backups<'_> {
    async fn catalog(&mut self) -> Result<(Origin, Catalog)> {
        let origin = self.choose(CLUSTER, "the cluster").await??;
        let catalog = self.read(&origin, CATALOG_FILE).await?;
        Ok((origin, catalog))
    }

    /// The saved settings of a machine, which need not exist any more.
    ///
    /// # Errors
    /// The backup has no such machine.
    pub async fn settings(mut self, name: &str) -> Result<Change> {
        let (origin, catalog) = self.catalog().await?;
        let known = Vec::from_iter(catalog.machines.iter().map(|it| it.name.as_str())).join(", ");
        let machine = inventory::find(&catalog.machines, name).map_err(|_| {
            format!("the backup has no machine {name:?}; specify one of {known}, or an earlier --time")
        })?;
        let age = time::describe(origin.snapshot.time_unix_s, now_unix_ms() / 1000);
        say(format!("The settings of {} are from {age}.", machine.name));
        self.read(&origin, &settings_file(&machine.id)).await
    }

    /// Downloads the store's snapshot, and chooses the backup of each volume.
    ///
    /// # Errors
    /// The target has no backup of the cluster, or does not work.
    pub async fn prepare_cluster(mut self, afterwards: Afterwards) -> Result<Prepared> {
        let (cluster, (origin, catalog)) = (self.cluster, self.catalog().await?);
        if afterwards == Afterwards::TakeOver {
            require(cluster, "a takeover").await?;
        }
        let age = proa_machine_api::age((now_unix_ms() / 1000).saturating_sub(origin.snapshot.time_unix_s));
        let (mut exports, mut notes) = (Vec::new(), vec![format!("The store's backup is {age} old.")]);
        for (repository, record) in
            catalog.records.iter().filter(|(path, it)| it.is_current && *path != CLUSTER)
        {
            match self.export(repository, record).await? {
                Ok(export) => {
                    let warning = export.origin.as_ref().and_then(|origin| self.warning(origin, record));
                    notes.extend(warning.map(|warning| format!("{}:{warning}", record.name())));
                    exports.push(export);
                }
                Err(reason) => notes.push(format!("Leave out a volume: {reason}.")),
            }
        }
        let target = self.opened.access.target.clone();
        notes.push(match afterwards {
            Afterwards::Undecided => format!(
                "Make no backups until you run proactl backup target set --take-over, if {} belongs to other machines.",
                target.location
            ),
            Afterwards::TakeOver => {
                format!("Take over {}, and continue the backups there. The original cluster can make none.", target.location)
            }
            Afterwards::Stop => "Leave the restored cluster without a backup target and alerts.".into(),
        });
        let file = Temporary(std::env::temp_dir().join(format!("proa-{}.db", random_id()?)));
        let body = crate::commands::open(cluster.any(), &Request::Download(origin.clone())).await?;
        let store =
            Archive { sha256: wire::save(body, &file.0, 0o600).await?, file: file.0.display().to_string() };
        let created_unix_s = Some(origin.snapshot.time_unix_s);
        let manifest =
            Manifest { store: Some(store), created_unix_s, volumes: exports, ..Manifest::default() };
        let key = self.key.as_ref().map(ClusterKey::reveal);
        let foreign = if afterwards == Afterwards::TakeOver { Foreign::TakeOver } else { Foreign::Read };
        let setup = Setup { target: Some(target), settings: catalog.settings, may_exist: true, key, foreign };
        let restore = Restore {
            manifest,
            key: self.key,
            wrapping_keys: catalog.wrapping_keys,
            notes,
            images: catalog.has_images.then_some(origin),
        };
        Ok(Prepared { restore, setup, file })
    }
}
