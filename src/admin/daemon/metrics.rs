//! The Prometheus metrics of the machine and of its daemons.

use std::time::{Duration, Instant};

use http::Method;
use proa_admin_model::metrics::{self, Owners};
use proa_fleet_model::{cluster::Cluster, usage::Usage};
use proa_fleet_registry::store::Place as Records;
use proa_machine_api::{About, Code, Error, Result};
use proa_machine_host::system::{lock, probe};
use proa_metrics::set;
use proa_transport::delegation::Principal;
use proa_transport::web::ask::{Place, ask};
use tokio::{io::AsyncReadExt, sync::Mutex};

use crate::traffic::{Routes, ask_proxy};
use crate::{checks::conntrack, daemon::Daemon, limit::Limit, status::status};

const OWNERS_MIN_AGE: Duration = Duration::from_secs(10);
const OWNERS_MAX_AGE: Duration = Duration::from_secs(300);
const DAEMONS: [&str; 5] = ["fleetd", "locksmithd", "netd", "proad-worker", "update_engine"];

/// The owners of these containers and routes. They are read again only if one is unknown, or after a while, so that
/// scrapes do not load the store, and keep their labels without it.
async fn owners(daemon: &Daemon, containers: &[Usage], routes: &Routes) -> Owners {
    static KNOWN: Mutex<Option<(Instant, Owners)>> = Mutex::const_new(None);
    let mut known = KNOWN.lock().await;
    let is_fresh = |(time, it): &(Instant, Owners)| {
        let is_complete = routes.keys().all(|url| it.route(url).is_some())
            && containers.iter().all(|own| it.unit(&own.unit).is_some());
        time.elapsed() < if is_complete { OWNERS_MAX_AGE } else { OWNERS_MIN_AGE }
    };
    if !known.as_ref().is_some_and(is_fresh) {
        let read = probe(async {
            Result::Ok(daemon.fleet()?.registry.read_together(&[Records::all("services")]).await?)
        })
        .await;
        let current = read.ok().map(|it| Owners::of(Cluster::from_entries(it.entries).catalog()));
        *known = current.or(known.take().map(|it| it.1)).map(|it| (Instant::now(), it));
    }
    known.as_ref().map(|it| it.1.clone()).unwrap_or_default()
}

pub async fn of_machine(daemon: &Daemon, user: &Principal) -> Result<String> {
    let (limit, containers) = (Limit::of(daemon, user).await?, crate::usage::containers(daemon).await);
    crate::usage::sample_traffic(daemon).await;
    let routes = lock(&daemon.sampler).traffic.totals.clone();
    let owners = owners(daemon, &containers, &routes).await;
    let workloads = metrics::workloads(&limit.containers(containers), &limit.routes(routes), &owners);
    if user.projects.is_some() {
        return Ok(workloads);
    }
    let status = status(daemon).await;
    let ratio = |percent: u8| f64::from(percent) / 100.0;
    set("proa_cpu_usage_ratio", "Share of CPU time in use.", ratio(status.usage.cpu_percent));
    set(
        "proa_memory_usage_ratio",
        "Share of memory that is not available.",
        ratio(status.usage.memory_percent),
    );
    set("proa_disk_usage_ratio", "Share of /var that is not available.", ratio(status.usage.disk_percent));
    set("proa_conntrack_entries", "Entries in the conntrack table.", conntrack("count") as f64);
    set("proa_conntrack_entries_limit", "Size of the conntrack table.", conntrack("max") as f64);
    set("proa_uptime_seconds", "Time since the boot.", status.uptime_s as f64);
    set("proa_problems", "Number of reasons why the machine is not healthy.", status.problems.len() as f64);
    set(
        "proa_store_has_quorum",
        "Whether a linearizable read succeeds.",
        u8::from(status.store.has_quorum).into(),
    );
    let newest = status.backups.last().map_or(0, |backup| backup.created_unix_s);
    set("proa_backup_timestamp_seconds", "Time of the newest backup on this machine.", newest as f64);
    // The worker's own counters are the machine's too. Those of its process would repeat proad's names.
    let worker = String::from_utf8_lossy(&read_socket("proad-worker").await.unwrap_or_default()).into_owned();
    Ok(proa_metrics::render()
        + &String::from_iter(worker.split_inclusive('\n').filter(|line| line.contains("proad_")))
        + &workloads
        + &metrics::proxy(&ask_proxy("show stat").await.unwrap_or_default()))
}

pub async fn of_daemon(daemon: &Daemon, user: &Principal, name: &str) -> Result<Vec<u8>> {
    if name == "cluster" {
        let (all, limit) = (crate::observer::recent(daemon).await?, Limit::or_nothing(daemon, user).await);
        return Ok(metrics::cluster(limit.observation(&all).as_ref().unwrap_or(&all)).into());
    }
    if user.projects.is_some() {
        return Err(Error::new(
            Code::Denied,
            "permission denied: an identity for some projects reads only /metrics and /metrics/cluster",
        ));
    }
    if name == "etcd" {
        let config = &daemon.fleet()?.config;
        let places = Place::of_members(&config.etcd_servers, config.etcd_tls.as_ref())?;
        let place = places.first().filter(|_| daemon.has_member_data());
        let place =
            place.ok_or_else(|| Error::new(Code::NotFound, "this machine is not a member of the store"))?;
        return Ok(ask(place, Method::GET, "/metrics", "", String::new()).await.about(name)?.body.into());
    }
    if !DAEMONS.contains(&name) {
        return Err(Error::new(
            Code::NotFound,
            format!("unknown daemon {name:?}: expected cluster, etcd, {}", DAEMONS.join(", ")),
        ));
    }
    read_socket(name).await
}

async fn read_socket(name: &str) -> Result<Vec<u8>> {
    let mut text = Vec::new();
    let read = async {
        tokio::net::UnixStream::connect(proa_metrics::socket(name)).await?.read_to_end(&mut text).await
    };
    probe(read).await.about(format!("{name} is not running"))?;
    Ok(text)
}
