//! The records that outlast a reboot, so that pinned replicas get their network while the store has no quorum.

use std::{collections::BTreeMap, time::Duration};

use proa_network_model::{
    publish::Desired,
    records::{Cluster, Endpoints, Machine},
    state::State,
};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

const FILE: &str = "/var/lib/proa/netd/records.json";
/// The wait for the store. fleetd has already waited before it starts a replica without it.
pub const STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest interval between two writes.
const INTERVAL: Duration = Duration::from_secs(3);

/// The content of the file.
#[derive(PartialEq, Serialize, Deserialize)]
struct Saved {
    /// Without endpoints: their addresses may be reused at any time.
    #[serde(flatten)]
    cluster: Cluster,
    /// The endpoints of stateful replicas, which keep their addresses.
    #[serde(default)]
    stateful: BTreeMap<String, Endpoints>,
}

/// Saves the records until the task is dropped.
pub async fn save(mut records: watch::Receiver<Option<Cluster>>) {
    let mut saved = None;
    while records.changed().await.is_ok() {
        let lasting = records.borrow_and_update().as_ref().map(|it| Saved {
            cluster: Cluster {
                subnets: it.subnets.clone(),
                addresses: it.addresses.clone(),
                services: it.services.clone(),
                ..Cluster::default()
            },
            stateful: it.stateful_endpoints(),
        });
        if lasting.is_some() && lasting != saved {
            let json = serde_json::to_vec(&lasting).expect("all keys serialize as strings");
            if let Ok(Err(error)) =
                tokio::task::spawn_blocking(move || proa_base::file::replace(FILE.as_ref(), &json)).await
            {
                tracing::warn!("cannot write {FILE}: {error}");
            }
            saved = lasting;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

fn read() -> Option<Saved> {
    serde_json::from_slice(&std::fs::read(FILE).ok()?).ok()
}

/// The saved owners of the subnets.
pub fn machines() -> Vec<Machine> {
    read().map(|saved| saved.cluster.subnets.into_values().collect()).unwrap_or_default()
}

/// The state from the saved records, if they give this machine a subnet.
pub fn load(desired: &Desired) -> Option<State> {
    let Saved { cluster, stateful } = read()?;
    // The rest of the record, such as the WireGuard key, changes with a reboot.
    let is_own =
        |machine: &Machine| machine.id == desired.machine.id && machine.range == desired.machine.range;
    let subnet = *cluster.subnets.iter().find(|(_, machine)| is_own(machine))?.0;
    Some(State::new(desired.machine.clone(), subnet, Cluster { endpoints: stateful, ..cluster }))
}
