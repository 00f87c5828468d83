//! This machine's record in the store, and a cached copy of all records for when there is no quorum.
//!
//! The records have no leases, because the list must include dead machines.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use proa_base::{cluster_version::ClusterVersion, ids::MachineId, peer_addresses::Source};
use proa_etcd_api::etcdserverpb::{PutRequest, RangeRequest};
use proa_etcd_client::{WatchItem, WatchOptions, prefix_range, txn};
use proa_fleet_model::{api, cluster::Cluster, registry};
use proa_fleet_registry::{config::Config, store::Place};
use proa_machine_api::Result;
use proa_machine_api::inventory::{Machine, PREFIX};
use proa_machine_host::system::{self, machine_id};
use proa_machine_host::{INVENTORY_FILE, recovery_progress};
use tokio::time::{sleep, timeout};

use crate::{daemon::Daemon, status, updates};

/// Without a quorum, every command waits this long before it uses the cache.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(1500);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The interval between checks of this machine's address and membership.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Every machine reads every record after a change, so the pause grows with the cluster: 10 reads a second in all.
const PAUSE_PER_MACHINE: Duration = Duration::from_millis(100);

/// All machines, from the store or else from the cache.
pub async fn list(daemon: &Daemon) -> Vec<Machine> {
    let own = describe(daemon).await;
    let _ = timeout(REFRESH_TIMEOUT, refresh(daemon, &own)).await;
    let mut all = daemon.inventory().to_vec();
    if all.iter().all(|machine| machine.id != own.id) {
        all.push(own);
    }
    all
}

pub async fn describe(daemon: &Daemon) -> Machine {
    let (id, fleet) = (machine_id(), Config::load(&[]).ok());
    let address =
        fleet.as_ref().map(|it| it.public_ip).or_else(|| proa_base::machine::advertised_address().ok());
    let previous = daemon.inventory().iter().find(|it| it.id == id).cloned().unwrap_or_default();
    let is_proven = system::probe(status::is_proven(daemon)).await.unwrap_or(false);
    Machine {
        id,
        name: system::read("/proc/sys/kernel/hostname").trim().to_owned(),
        address: address.map(|address| address.to_string()).unwrap_or_default(),
        port: daemon
            .settings
            .get("listen")
            .parse()
            .map_or(proa_machine_api::PORT, |it: SocketAddr| it.port()),
        metadata: fleet.map(|it| it.metadata).unwrap_or_default(),
        member: status::member(daemon)
            .await
            .map(|it| it.id)
            .or(previous.member.filter(|_| daemon.has_member_data())),
        lock_group: daemon.update_setting("lock-group").to_owned(),
        has_packages: !updates::stored().is_empty(),
        proven_version: if is_proven {
            ClusterVersion::current()
        } else {
            previous.proven_version.min(ClusterVersion::current())
        },
        discovers_range: true,
        has_images: true,
    }
}

/// Registers this machine and reads the others. Returns the store's revision.
async fn refresh(daemon: &Daemon, own: &Machine) -> Result<i64> {
    let (client, (key, range_end)) = (daemon.client()?, prefix_range(PREFIX.as_bytes()));
    let response = client.range(RangeRequest { key, range_end, ..RangeRequest::default() }).await?;
    let records = response.kvs.iter().filter_map(|kv| serde_json::from_slice::<Machine>(&kv.value).ok());
    let mut all: BTreeMap<String, Machine> = records.map(|it| (it.id.clone(), it)).collect();
    let is_retired = Path::new(proa_boot::wipe::REQUEST_FILE).exists();
    if all.insert(own.id.clone(), own.clone()).as_ref() != Some(own) && !is_retired {
        let (key, value) = (format!("{PREFIX}{}", own.id).into(), serde_json::to_vec(own)?.into());
        client.put(PutRequest { key, value, ..PutRequest::default() }).await?;
    }
    // Only fleet knows the machines without proad, and metadata that was set through its API.
    let places = [registry::machines_prefix(), format!("{}metadata/", registry::PREFIX)].map(Place::Under);
    let entries = daemon.fleet()?.registry.read_together(&places).await?.entries;
    let cluster = Cluster::from_entries(entries);
    // A machine that has rolled back to 0.2 keeps its record, whose version would count again once it is down.
    for (id, running) in cluster.versions().map(|(id, running)| (id.to_string(), running)) {
        let key = format!("{PREFIX}{id}");
        if let Some(machine) = all.get_mut(&id).filter(|it| it.proven_version > running && it.id != own.id)
            && let Some(stored) = response.kvs.iter().find(|kv| kv.key == key)
        {
            machine.proven_version = running;
            let lowered = txn::put(&key, serde_json::to_vec(machine)?, 0);
            client.commit(vec![txn::modified_at(&key, stored.mod_revision)], vec![lowered]).await?;
        }
    }
    for api::Machine { id, primary_ip, metadata, .. } in api::machines(&cluster) {
        let name = id.parse().map(|id: MachineId| id.hostname()).unwrap_or_default();
        all.entry(id.clone())
            .or_insert(Machine { id, name, address: primary_ip, ..Machine::default() })
            .metadata = metadata;
    }
    // A restored store does not know the machines that have yet to join it.
    if recovery_progress().is_some() {
        all = daemon.inventory().iter().map(|it| (it.id.clone(), it.clone())).chain(all).collect();
    }
    daemon.set_inventory(all.into_values().collect());
    Ok(response.header.map_or(0, |header| header.revision))
}

pub async fn follow(daemon: Arc<Daemon>) {
    loop {
        if let Err(error) = follow_once(&daemon).await {
            tracing::debug!("cannot update the list of machines: {error}");
            sleep(RETRY_INTERVAL).await;
        }
    }
}

async fn follow_once(daemon: &Daemon) -> Result {
    let own = describe(daemon).await;
    let revision = refresh(daemon, &own).await?;
    let all = daemon.inventory().to_vec();
    if system::load::<Vec<Machine>>(INVENTORY_FILE).as_ref() != Some(&all)
        && let Err(error) = system::save(INVENTORY_FILE, &all).await
    {
        tracing::warn!("cannot cache the list of machines: {error}");
    }
    let addresses = all.iter().filter_map(|it| it.address.parse().ok()).collect();
    if let Err(error) = system::blocking(move || Ok(Source::Inventory.publish(&addresses)?)).await {
        tracing::warn!("cannot tell the firewall the machines: {error}");
    }
    sleep(PAUSE_PER_MACHINE * all.len() as u32).await;
    let (key, end) = prefix_range(PREFIX.as_bytes());
    let options =
        WatchOptions { from_revision: revision + 1, progress_notify: true, ..WatchOptions::default() };
    let mut changes = daemon.client()?.watch_with(key, end, options);
    while describe(daemon).await == own {
        match timeout(CHECK_INTERVAL, changes.next()).await {
            // The watch resumes after an outage. A restored store has other records.
            Ok(Some(WatchItem::Begun { revision: current })) => {
                let stored = daemon.client()?.range(txn::one(format!("{PREFIX}{}", own.id))).await?;
                let is_lost = stored.kvs.is_empty() && !Path::new(proa_boot::wipe::REQUEST_FILE).exists();
                if current < revision || is_lost {
                    break;
                }
            }
            Ok(Some(WatchItem::Progress { .. })) | Err(_) => {}
            Ok(_) => break,
        }
    }
    Ok(())
}
