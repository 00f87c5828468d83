//! The requests that a machine's netd, proad and locksmithd send to the store, each on its own connections.
//!
//! The real netd and proad keep a copy of all records, so a thousand of them do not fit in one process. These
//! loops have the same keys, watches and intervals, and discard what they read.

use std::{
    collections::BTreeMap,
    net::Ipv4Addr,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::StreamExt;
use proa_etcd_client::api::etcdserverpb::{PutRequest, RangeRequest};
use proa_etcd_client::{Client, Error, Watch, WatchItem, WatchOptions, identities, prefix_range, txn};
use proa_fleet_model::service::network::{Attachment, Network};
use proa_fleet_registry::store::Store;
use proa_machine_api::inventory;
use proa_network_model::records::{self, Endpoint, Health, Service};
use proa_update_engine::{locksmith, settings::Endpoints};
use proa_update_model::reboot::pacing::ROUNDS_PER_FULL_READ;
use tokio::{
    sync::mpsc::UnboundedReceiver,
    time::{sleep, timeout},
};

use crate::Result;
use crate::machine::{self, Machine};

/// Of netd's request for its watch's progress, of a revocation list's refresh, and of locksmithd's rounds.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The writes for each replica: when it is attached, and when it is healthy.
const WRITES_PER_REPLICA: usize = 2;

/// How far one machine's netd and proad have come.
#[derive(Default)]
pub struct Progress {
    /// The number of the two daemons' initial reads that are complete.
    loads: AtomicUsize,
    endpoint_writes: AtomicUsize,
    written_revision: AtomicI64,
    seen_revision: AtomicI64,
}

pub fn have_loaded(machines: &[Arc<Progress>]) -> bool {
    machines.iter().all(|it| it.loads.load(Relaxed) >= 2)
}

/// Whether the endpoints of so many replicas are published, and have reached every machine.
pub fn know_replicas(machines: &[Arc<Progress>], replicas: usize) -> bool {
    let writes: usize = machines.iter().map(|it| it.endpoint_writes.load(Relaxed)).sum();
    let written = machines.iter().map(|it| it.written_revision.load(Relaxed)).max();
    writes >= replicas * WRITES_PER_REPLICA
        && machines.iter().map(|it| it.seen_revision.load(Relaxed)).min() >= written
}

async fn put(client: &Client, key: String, value: &impl serde::Serialize) -> std::result::Result<i64, Error> {
    let value = serde_json::to_vec(value).expect("records have string keys").into();
    let response = client.put(PutRequest { key: key.into(), value, ..PutRequest::default() }).await?;
    Ok(response.header.map_or(0, |header| header.revision))
}

/// Writes the records that a machine has from an earlier boot.
pub async fn register(client: &Client, number: usize) -> Result {
    let (id, address) = (machine::id(number), Ipv4Addr::from(0x0A00_0000 + number as u32));
    let known = inventory::Machine {
        id: id.clone(),
        name: format!("proa-{id:.8}"),
        address: address.to_string(),
        port: proa_machine_api::PORT,
        ..inventory::Machine::default()
    };
    put(client, format!("{}{id}", inventory::PREFIX), &known).await?;
    let owner = records::Machine {
        id,
        address: address.into(),
        range: "10.64.0.0/12".parse()?,
        public_key: Some("k".repeat(44)),
        allows_cleartext: false,
        tags: vec!["t".repeat(44)],
        floating_ip: None,
        ports_in_use: Default::default(),
        supports_sparse: true,
    };
    let subnet = Ipv4Addr::from(0x0A40_0000 + ((number as u32) << 8));
    put(client, format!("{}subnets/{subnet}", records::PREFIX), &owner).await?;
    Ok(())
}

/// Starts the loops on a machine.
pub fn start(Machine { tasks, config, started, .. }: &mut Machine, number: usize) -> Result<Arc<Progress>> {
    let started = started.take().ok_or("the daemons already run")?;
    let (progress, id) = (Arc::new(Progress::default()), config.machine_id.to_string());
    let (netd, proad) = (Store::of(config)?.client(), Store::of(config)?.client());
    let locks = Endpoints { urls: config.etcd_servers.clone(), tls: config.etcd_tls.clone() };
    let (fleet, locks) = (config.key_prefix.trim_end_matches('/'), locksmith::Store::new(&locks)?);
    let registry = |kind: &str| format!("{fleet}/{kind}");

    tasks.spawn(follow_network(netd.clone(), registry("services/"), Arc::clone(&progress)));
    tasks.spawn(publish_endpoints(netd, id.clone(), started, Arc::clone(&progress)));
    tasks.spawn(follow_revocations(proad.clone()));
    for prefix in
        [registry(&format!("disks/{id}")), registry("volume-work/"), "/proa/backups/target".to_owned()]
    {
        tasks.spawn(follow_registry(proad.clone(), prefix));
    }
    tasks.spawn(follow_inventory(proad, registry("machines/"), Arc::clone(&progress)));
    tasks.spawn(async move {
        // Machines that have booted at different times take turns at the full read.
        let mut round = number;
        loop {
            round += 1;
            match round.is_multiple_of(ROUNDS_PER_FULL_READ as usize) {
                true => drop((locks.lock("").await, locks.records().await)),
                false => drop(locks.has_records_after(0).await),
            }
            sleep(POLL_INTERVAL).await;
        }
    });
    Ok(progress)
}

/// Reads a prefix until that succeeds, and returns the revision.
async fn read(client: &Client, prefix: &str) -> i64 {
    let (key, range_end) = prefix_range(prefix.as_bytes());
    let request = RangeRequest { key, range_end, ..RangeRequest::default() };
    loop {
        match client.range(request.clone()).await {
            Ok(response) => return response.header.map_or(0, |header| header.revision),
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
    }
}

async fn read_and_watch(client: &Client, prefix: &str) -> Watch {
    let (key, end) = prefix_range(prefix.as_bytes());
    client.watch(key, end, read(client, prefix).await + 1)
}

async fn follow_network(client: Client, services: String, progress: Arc<Progress>) {
    let mut own = read_and_watch(&client, records::PREFIX).await;
    let mut services = read_and_watch(&client, &services).await;
    progress.loads.fetch_add(1, Relaxed);
    let mut maintenance = tokio::time::interval(POLL_INTERVAL);
    loop {
        tokio::select! {
            Some(item) = own.next() => match item {
                WatchItem::Events { events, .. } => {
                    let last = events.last().and_then(|event| event.kv.as_ref());
                    progress.seen_revision.fetch_max(last.map_or(0, |kv| kv.mod_revision), Relaxed);
                }
                // After an outage, netd compares its revision with the store's.
                WatchItem::Begun { .. } => drop(client.range(txn::one(records::PREFIX)).await),
                _ => {}
            },
            Some(_) = services.next() => {}
            _ = maintenance.tick() => own.request_progress(),
        }
    }
}

async fn publish_endpoints(
    client: Client,
    id: String,
    mut started: UnboundedReceiver<String>,
    progress: Arc<Progress>,
) {
    while let Some(unit) = started.recv().await {
        let service = unit.split('@').next().unwrap_or_default();
        let attachment = Attachment { names: [service.to_owned()].into(), internal: false };
        let network = Network {
            networks: BTreeMap::from([("app_default".to_owned(), attachment)]),
            ..Network::default()
        };
        let (Ok(service), Ok(stack)) = (service.parse(), "app".parse()) else { continue };
        let mut endpoint = Endpoint {
            address: Ipv4Addr::new(10, 64, 100, 100),
            health: Health::Unhealthy,
            readiness: None,
            slot: None,
            hostname: None,
            service,
            definition: Service { stack, network },
        };
        for _ in 0..WRITES_PER_REPLICA {
            let revision = loop {
                match put(&client, format!("{}endpoints/{id}/{unit}", records::PREFIX), &endpoint).await {
                    Ok(revision) => break revision,
                    Err(_) => sleep(RETRY_INTERVAL).await,
                }
            };
            progress.written_revision.store(revision, Relaxed);
            progress.endpoint_writes.fetch_add(1, Relaxed);
            endpoint.health = Health::Healthy;
        }
    }
}

async fn follow_inventory(client: Client, machines: String, progress: Arc<Progress>) {
    let mut is_first = true;
    loop {
        let revision = read(&client, inventory::PREFIX).await;
        read(&client, &machines).await;
        progress.loads.fetch_add(usize::from(std::mem::take(&mut is_first)), Relaxed);
        let (key, end) = prefix_range(inventory::PREFIX.as_bytes());
        let options =
            WatchOptions { from_revision: revision + 1, progress_notify: true, ..WatchOptions::default() };
        let mut changes = client.watch_with(key, end, options);
        while let Some(item) = changes.next().await {
            if matches!(item, WatchItem::Begun { .. }) {
                drop(client.range(txn::one(inventory::PREFIX)).await);
            }
        }
    }
}

/// Like [`Store::watch`], which does not resume: after a lost connection, proad reads the keys again.
async fn follow_registry(client: Client, prefix: String) {
    loop {
        let (key, end) = prefix_range(prefix.as_bytes());
        client.watch_once(key, end, read(&client, &prefix).await + 1).count().await;
        sleep(RETRY_INTERVAL).await;
    }
}

async fn follow_revocations(client: Client) {
    loop {
        let Ok((revision, _)) = identities::revoked(&client).await else {
            sleep(RETRY_INTERVAL).await;
            continue;
        };
        let (key, end) = prefix_range(proa_key::OUT_PREFIX.as_bytes());
        let mut ended = client.watch_once(key, end, revision + 1).count();
        while timeout(POLL_INTERVAL, &mut ended).await.is_err() && identities::revoked(&client).await.is_ok()
        {
        }
        sleep(RETRY_INTERVAL).await;
    }
}
