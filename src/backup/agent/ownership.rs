//! The check and the change of a target's owner; see [`proa_backup_model::owner`].

use std::collections::BTreeSet;

use proa_backup_model::owner::Owner;
use proa_backup_model::records::Catalog;
use proa_backup_model::{CATALOG_FILE, CLUSTER, OWNER};
use proa_etcd_api::etcdserverpb::StatusRequest;
use proa_machine_api::status::{Status, reachable};
use proa_machine_api::{Code, Error, Result};
use proa_machine_client::observe;
use proa_machine_host::{Host, peers::connect_locally, system::machine_id};
use serde_json::Value;

use super::{locks, repository::Session};

/// The owner of a target, and whether that is this cluster.
pub struct Verdict {
    owner: Owner,
    store: String,
}

/// The IDs of the machines that respond and use the same store, starting with this one. The registry cannot tell:
/// after a restore, it has the original's machines until their leases expire.
async fn own_machines() -> Result<Vec<String>> {
    let (cluster, id) = (connect_locally().await?, machine_id());
    let reports = observe::all(&cluster).await?;
    let members = |status: &Status| BTreeSet::from_iter(status.store.members.keys().cloned());
    let own = reachable(&reports)
        .find(|(machine, _)| machine.id == id)
        .map(|(_, it)| members(it))
        .unwrap_or_default();
    let others =
        reachable(&reports).filter(|(machine, it)| machine.id != id && !members(it).is_disjoint(&own));
    Ok([id.clone()].into_iter().chain(others.map(|(machine, _)| machine.id.clone())).collect())
}

/// Reads the owner. A target without a record belongs to the machines in its newest catalog, or else to anyone.
pub async fn read(host: &Host, session: &Session) -> Result<Verdict> {
    let store =
        format!("{:x}", host.client()?.status(StatusRequest {}).await?.header.unwrap_or_default().cluster_id);
    let listing: Vec<Value> =
        session.first(OWNER).read_if_exists(&["snapshots", "--json"]).await?.unwrap_or_default();
    if let Some(owner) = Owner::parse(&listing) {
        return Ok(Verdict { owner, store });
    }
    let machines = match session.snapshots(CLUSTER).await?.last() {
        Some(newest) => {
            let catalog: Catalog =
                session.holding(CLUSTER, newest)?.read_json(&["dump", &newest.id, CATALOG_FILE]).await?;
            let (listed, own) =
                (catalog.machines.into_iter().map(|machine| machine.id), own_machines().await?);
            // The catalog may be older than this machine.
            let is_shared = listed.clone().any(|id| own.contains(&id));
            listed.chain(is_shared.then(machine_id)).collect()
        }
        None => [machine_id()].into(),
    };
    Ok(Verdict { owner: Owner { machines, ..Owner::default() }, store })
}

impl Verdict {
    /// Checks that this cluster may write.
    pub fn check(&self) -> Result {
        match self.owner.includes(&self.store, &machine_id()) {
            true => Ok(()),
            false => Err(Error::new(Code::Conflict, self.owner.refusal())),
        }
    }

    /// Records this cluster as the owner, unless the record has its store and this machine already.
    pub async fn claim(&self, host: &Host, session: &Session) -> Result {
        if self.owner.store == self.store && self.owner.machines.contains(&machine_id()) {
            return Ok(());
        }
        let record = self.owner.succeed(self.store.clone(), own_machines().await?);
        let (repository, tags) = (session.first(OWNER), record.tags().join(","));
        let file = session.write("owner", tags.as_bytes())?;
        let write = async {
            if repository.read_if_exists::<Value>(&["cat", "config"]).await?.is_none() {
                repository.run(&["init"]).await?;
            }
            repository.run(&["backup", "--force", "--tag", &tags, &file.to_string_lossy()]).await
        };
        locks::holding(host, OWNER, write).await?;
        let written = read(host, session).await?;
        match written.owner.store == self.store {
            true => Ok(()),
            false => Err("the target has not recorded this cluster as its owner".into()),
        }
    }
}
