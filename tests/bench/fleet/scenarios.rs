//! The measurements. Each leaves the cluster running for the next one.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use futures_util::future::try_join_all;
use proa_etcd_client::api::etcdserverpb::LeaseRevokeRequest;
use proa_fleet_model::engine::Policy;
use tokio::time::sleep;

use crate::{
    Result,
    cluster::{Cluster, Fleetd, MEMBERS, keys},
    machine::{self, Machine},
    probes,
    report::{Limit, Report},
    rollout,
};

const UNIT: &str = "[Service]\nExecStart=/bin/sleep infinity\n";
const REPLICAS: usize = 100;
/// Templates with `Conflicts=` and one instance for each machine, so that lost instances must wait.
const EXCLUSIVE: [&str; 2] = ["cache", "proxy"];
const SINGLE_UNITS: usize = 20;
/// Two heartbeats of every machine.
const IDLE: Duration = Duration::from_millis(19_200);
const OUTAGE: Duration = Duration::from_secs(60);

/// Ten units for each machine: five replicas, two instances with `Conflicts=` and three without.
pub async fn submit(cluster: &Cluster, report: &mut Report) -> Result {
    let (api, size) = (&cluster.api, cluster.size);
    let service = |number| {
        format!(
            "  web{number}:\n    image: registry.example.com/web:1\n    deploy:\n      replicas: {REPLICAS}\n"
        )
    };
    api.write(
        "compose.yaml",
        &format!("name: app\nservices:\n{}", String::from_iter((0..size * 5 / REPLICAS).map(service))),
    )?;
    api.write("worker@.service", UNIT)?;
    let mut start = "start".to_owned();
    for name in EXCLUSIVE {
        api.write(&format!("{name}@.service"), &format!("{UNIT}[X-Fleet]\nConflicts={name}@*.service\n"))?;
        start.extend((0..size).map(|number| format!(" {name}@{number}")));
    }
    start.extend((0..size * 3).map(|number| format!(" worker@{number}")));
    let (began, before) = (Instant::now(), cluster.cpu_s());
    let (.., running) = tokio::try_join!(
        api.fleetctl("up --no-block compose.yaml"),
        api.fleetctl(&start),
        cluster.until_running(size * 10)
    )?;
    report.add("Submit all, until all run (s)", (running - began).as_secs_f64(), Limit::AtMost(15.0));
    if let Some(routed) = cluster.until_routed(size * 5).await? {
        report.add("Submit all, until every netd knows (s)", (routed - began).as_secs_f64(), Limit::None);
    }
    for (part, cpu_s) in ["engine", "API", "store", "all agents"].into_iter().zip(cluster.cpu_s_since(before))
    {
        report.add(&format!("Submit all: CPU of {part} (s)"), cpu_s, Limit::None);
    }
    cluster.until_quiet().await?;
    report.add("Engine memory (MiB)", cluster.engine.usage().resident_mib, Limit::None);
    Ok(())
}

async fn start_one(cluster: &Cluster, instance: &str) -> Result<Instant> {
    let expected = cluster.running() + 1;
    cluster.api.fleetctl(&format!("start --no-block worker@{instance}")).await?;
    cluster.until_running(expected).await
}

/// The engine's CPU time for one new unit, in milliseconds.
async fn cost_of_one(cluster: &Cluster, label: &str) -> Result<f64> {
    let before = cluster.cpu_s();
    for number in 0..SINGLE_UNITS {
        start_one(cluster, &format!("{label}{number}")).await?;
        sleep(Duration::from_millis(50)).await;
    }
    let leader = keys(&cluster.client, "engine/").await?;
    if !leader.iter().any(|kv| String::from_utf8_lossy(&kv.value).contains(&machine::id(cluster.size + 1))) {
        return Err("the measured engine is no longer the leader".into());
    }
    Ok(cluster.cpu_s_since(before)[0] * 1000.0 / SINGLE_UNITS as f64)
}

pub async fn one(cluster: &Cluster, report: &mut Report) -> Result {
    report.add("One more unit: engine CPU (ms)", cost_of_one(cluster, "one").await?, Limit::TimesSmall(2.0));
    Ok(())
}

pub async fn idle(cluster: &Cluster, report: &mut Report) {
    let before = cluster.cpu_s();
    sleep(IDLE).await;
    let [engine, _, store, _] = cluster.cpu_s_since(before);
    report.add(
        "Idle: engine and store (% of a core)",
        (engine + store) * 100.0 / IDLE.as_secs_f64(),
        Limit::AtMost(5.0),
    );
}

/// Medians of three runs. The API caches nothing between them.
pub async fn lists(cluster: &Cluster, report: &mut Report) -> Result {
    for command in ["list-units", "list-unit-files"] {
        let (mut times, before) = (Vec::new(), cluster.cpu_s());
        for _ in 0..3 {
            let began = Instant::now();
            let lines = cluster.api.fleetctl(&format!("{command} --no-legend")).await?;
            times.push(began.elapsed());
            if lines != cluster.running() {
                return Err(format!("{command} printed {lines} of {} units", cluster.running()).into());
            }
        }
        times.sort();
        let [_, api, store, _] = cluster.cpu_s_since(before);
        report.add(&format!("{command} (s)"), times[1].as_secs_f64(), Limit::AtMost(1.0));
        report.add(&format!("{command}: CPU of API and store (s)"), (api + store) / 3.0, Limit::None);
    }
    Ok(())
}

/// Through a new fleetd, all of whose traffic is counted.
pub async fn queries(cluster: &Cluster, report: &mut Report) -> Result {
    let (bytes, expected) = (Arc::new(AtomicUsize::new(0)), cluster.running() - 1);
    let relay = probes::counting_relay(
        cluster.store.urls[2].trim_start_matches("http://").parse()?,
        Arc::clone(&bytes),
    )
    .await?;
    let api =
        Fleetd::start(&cluster.store, cluster.size + 3, &format!("http://{relay}"), &["--disable-engine"])
            .await?;
    for command in ["cat", "status", "stop"] {
        bytes.store(0, Relaxed);
        api.fleetctl(&format!("{command} worker@1")).await?;
        report.add(
            &format!("{command}: read from the store (kB)"),
            bytes.load(Relaxed) as f64 / 1000.0,
            Limit::AtMost(50.0),
        );
    }
    cluster.until_running(expected).await.map(drop)
}

/// The leases are revoked, so that all losses are confirmed at once.
pub async fn loss(cluster: &mut Cluster, report: &mut Report) -> Result {
    let expected = cluster.running() - cluster.size / 10 * EXCLUSIVE.len();
    let records = keys(&cluster.client, "machines/").await?;
    cluster.machines.retain(|number, _| number % 10 != 1);
    let dead = records.iter().take(cluster.size).step_by(10);
    let (confirmed, before) =
        (Instant::now() + Duration::from_millis(Policy::default().confirm_ms), cluster.cpu_s());
    try_join_all(dead.map(|kv| cluster.client.lease_revoke(LeaseRevokeRequest { id: kv.lease }))).await?;
    tokio::time::sleep_until(confirmed.into()).await;
    let recovered = cluster.until_running(expected).await?;
    report.add(
        "A tenth of the machines die: recovery (s)",
        (recovered - confirmed).as_secs_f64(),
        Limit::AtMost(5.0),
    );
    report.add("A tenth of the machines die: engine CPU (s)", cluster.cpu_s_since(before)[0], Limit::None);
    cluster.until_quiet().await?;
    report.add(
        "One more while others wait: engine CPU (ms)",
        cost_of_one(cluster, "late").await?,
        Limit::TimesSmall(2.0),
    );
    Ok(())
}

/// From SIGKILL until a new unit runs.
pub async fn failover(cluster: &mut Cluster, report: &mut Report) -> Result {
    let standby = Fleetd::start(&cluster.store, cluster.size + 4, &cluster.store.urls[2], &[]).await?;
    let killed = Instant::now();
    cluster.engine.kill();
    cluster.engine = standby;
    report.add(
        "Engine failover (s)",
        (start_one(cluster, "failover").await? - killed).as_secs_f64(),
        Limit::AtMost(5.0),
    );
    Ok(())
}

/// The cluster has settled when a new global unit runs on every machine, beside all earlier units.
pub async fn outage(cluster: &mut Cluster, report: &mut Report) -> Result {
    let stops = |cluster: &Cluster| cluster.machines.values().map(Machine::stops).sum::<usize>();
    let (stops_before, expected) = (stops(cluster), cluster.running() + cluster.machines.len());
    cluster.api.write("global.service", &format!("{UNIT}[X-Fleet]\nGlobal=true\n"))?;
    for member in 0..MEMBERS {
        cluster.store.kill(member);
    }
    sleep(OUTAGE).await;
    let returned = Instant::now();
    (0..MEMBERS).for_each(|member| cluster.store.restart(member));
    while let Err(error) = cluster.api.fleetctl("start --no-block global.service").await {
        if returned.elapsed() > OUTAGE {
            return Err(error);
        }
        sleep(Duration::from_millis(100)).await;
    }
    let settled = cluster.until_running(expected).await?;
    cluster.until_quiet().await?;
    report.add(
        "Store down for 60 s: units stopped",
        (stops(cluster) - stops_before) as f64,
        Limit::AtMost(0.0),
    );
    report.add(
        "Store down for 60 s: settled after (s)",
        (settled - returned).as_secs_f64(),
        Limit::AtMost(10.0),
    );
    Ok(())
}

/// A separate simulation in virtual time, with 90 s for each reboot.
pub fn os_rollout(size: usize, report: &mut Report) {
    let duration_s = rollout::run(&rollout::Scenario::new(size)).duration_s;
    report.add("Simulated OS rollout (min)", duration_s.div_ceil(60) as f64, Limit::AtMost(120.0));
}
