//! The Prometheus metrics of the machine and of its daemons.

use http::Method;
use proa_admin_model::metrics;
use proa_machine_api::{About, Code, Error, Result};
use proa_machine_host::system::probe;
use proa_metrics::set;
use proa_network_client::PROXY_SOCKET;
use proa_transport::delegation::Principal;
use proa_transport::web::ask::{Place, ask};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use crate::{checks::conntrack, daemon::Daemon, limit::Limit, status::status};

const DAEMONS: [&str; 5] = ["fleetd", "locksmithd", "netd", "proad-worker", "update_engine"];

pub async fn of_machine(daemon: &Daemon, user: &Principal) -> Result<String> {
    if user.projects.is_some() {
        let containers = Limit::of(daemon, user).await?.containers(crate::usage::containers(daemon).await);
        return Ok(metrics::machine(&containers, ""));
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
    let containers = crate::usage::containers(daemon).await;
    // The worker's own counters are the machine's too. Those of its process would repeat proad's names.
    let worker = String::from_utf8_lossy(&read_socket("proad-worker").await.unwrap_or_default()).into_owned();
    Ok(proa_metrics::render()
        + &String::from_iter(worker.split_inclusive('\n').filter(|line| line.contains("proad_")))
        + &metrics::machine(&containers, &probe(proxy_statistics()).await.unwrap_or_default()))
}

async fn proxy_statistics() -> Result<String> {
    let (mut socket, mut text) = (UnixStream::connect(PROXY_SOCKET).await?, String::new());
    socket.write_all(b"show stat\n").await?;
    socket.read_to_string(&mut text).await?;
    Ok(text)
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
