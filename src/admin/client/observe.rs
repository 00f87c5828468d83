//! Collects the state of many machines.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{Either, select};
use futures_util::{StreamExt, stream};
use proa_admin_model::status::{Checks, Report, reachable};
use proa_admin_model::{
    context::Context, doctor::Observation, inventory::Machine, logs::AuditEntry, route::Route,
};
use proa_net::web::ask::{Place, ask};
use tokio::time::timeout;

use crate::{Cluster, Result, identity, now_unix_ms, unlock};

/// Concurrent requests. An endpoint allows each user 256 connections.
pub const CONCURRENCY: usize = 64;

/// Runs requests concurrently, and returns their results in order.
pub async fn gather<F: Future>(requests: Vec<F>) -> Vec<F::Output> {
    // Not `buffered`: one dead machine would hold up all those behind it.
    let (mut running, mut results) = (stream::FuturesUnordered::new(), BTreeMap::new());
    for (index, request) in requests.into_iter().enumerate() {
        if running.len() == CONCURRENCY {
            results.extend(running.next().await);
        }
        running.push(async move { (index, request.await) });
    }
    results.extend(running.collect::<Vec<_>>().await);
    results.into_values().collect()
}

async fn report(cluster: &Cluster, machine: Machine) -> Report {
    /// The time after which a machine may be locked instead of busy. Both are then checked at once.
    const PROBE_DELAY: Duration = Duration::from_secs(2);
    let sent_ms = now_unix_ms().cast_signed();
    let (error, locked) = {
        let (status, probe) = (cluster.on(&machine).status(), Box::pin(unlock::probe(cluster, &machine)));
        let mut status = Box::pin(status);
        let (result, probe) = match timeout(PROBE_DELAY, &mut status).await {
            Ok(result) => (result, Either::Left(probe)),
            Err(_) => match select(status, probe).await {
                Either::Left((result, probe)) => (result, Either::Left(probe)),
                Either::Right((locked, status)) => (status.await, Either::Right(std::future::ready(locked))),
            },
        };
        match result {
            Ok(status) => {
                let time_ms = status.time_unix_ms.cast_signed();
                let clock_offset_ms = (time_ms - now_unix_ms().cast_signed(), time_ms - sent_ms);
                return Report {
                    machine: machine.clone(),
                    status: Some(status),
                    clock_offset_ms,
                    ..Report::default()
                };
            }
            Err(error) => (error, probe.await),
        }
    };
    let error = locked.as_ref().map_or(error.message, |it| it.describe(&machine.name));
    Report { machine, error: Some(error), locked, ..Report::default() }
}

/// The status of some machines.
pub async fn reports(cluster: &Cluster, machines: Vec<Machine>) -> Vec<Report> {
    gather(machines.into_iter().map(|machine| report(cluster, machine)).collect()).await
}

/// The status of all machines.
///
/// # Errors
/// No endpoint responds.
pub async fn all(cluster: &Cluster) -> Result<Vec<Report>> {
    Ok(reports(cluster, cluster.machines().await?).await)
}

/// The machines that responded.
pub fn alive(reports: &[Report]) -> Vec<Machine> {
    reachable(reports).map(|(machine, _)| machine.clone()).collect()
}

/// The results of the probes on the machines that respond.
pub async fn checks(cluster: &Cluster, machines: Vec<Machine>) -> BTreeMap<String, Checks> {
    let results = gather(machines.iter().map(|it| cluster.on(it).get(Route::Checks, "")).collect()).await;
    machines
        .into_iter()
        .zip(results)
        .filter_map(|(machine, checks)| Some((machine.id, checks.ok()?)))
        .collect()
}

/// Everything that `proactl doctor` needs.
///
/// # Errors
/// No endpoint responds.
pub async fn everything(cluster: &Cluster) -> Result<Observation> {
    let machines = all(cluster).await?;
    // A machine whose own member is down still has a quorum, but cannot read the reboot lock.
    let connected = reachable(&machines).filter(|(_, status)| status.store.has_quorum);
    let (view, backups) = match connected.min_by_key(|(_, status)| status.problems.len()) {
        Some((machine, _)) => {
            let backups = match cluster.on(machine).get(Route::BackupStatus, "").await {
                // An earlier release.
                Err(error) if error.status == 404 => None,
                result => Some(result?),
            };
            (Some(cluster.on(machine).get(Route::Cluster, "").await?), backups)
        }
        None => (None, None),
    };
    let checks = checks(cluster, alive(&machines)).await;
    // An earlier release has no images.
    let images = if view.is_some() {
        cluster.any().get(Route::Images, "").await.unwrap_or_default()
    } else {
        Vec::new()
    };
    let identity_expiry_unix_s = cluster.identity().and_then(identity::expiry);
    Ok(Observation {
        machines,
        checks,
        view,
        backups,
        images,
        identity_expiry_unix_s,
        now_unix_s: now_unix_ms() / 1000,
    })
}

/// The recent audit entries of some machines, oldest first, and the errors of those that did not respond.
pub async fn audit_log(cluster: &Cluster, machines: &[Machine]) -> (Vec<AuditEntry>, Vec<crate::Error>) {
    let (mut entries, mut errors) = (Vec::new(), Vec::new());
    for result in
        gather(machines.iter().map(|it| cluster.on(it).get::<Vec<_>>(Route::Audit, "")).collect()).await
    {
        result.map_or_else(|error| errors.push(error), |some| entries.extend(some));
    }
    entries.sort();
    (entries, errors)
}

/// A URL of the context's store that accepts requests without an identity.
pub async fn open_store(context: &Context) -> Option<String> {
    for text in (Context { identity: None, ..context.clone() }).store_urls() {
        let place = Place { url: proa_etcd_api::url::parse(&text).ok()?, tls: None };
        // `/proa/`, which local programs cannot read either if there is a key.
        let response = ask(
            &place,
            http::Method::POST,
            "/v3/kv/range",
            "application/json",
            r#"{"key":"L3Byb2Ev"}"#.into(),
        );
        if response.await.is_ok_and(|response| response.status == 200) {
            return Some(text);
        }
    }
    None
}
