//! Collects the state of many machines.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{Either, select};
use futures_util::{StreamExt, stream};
use proa_machine_api::status::{Report, reachable};
use proa_machine_api::{Result, inventory::Machine};
use tokio::time::timeout;

use crate::{Cluster, now_unix_ms, unlock};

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

/// Like [`reports`]. A machine counts as unreachable after `limit`.
pub async fn reports_within(cluster: &Cluster, machines: Vec<Machine>, limit: Duration) -> Vec<Report> {
    let report = async |machine: Machine| match timeout(limit, report(cluster, machine.clone())).await {
        Ok(report) => report,
        Err(_) => {
            let locked = timeout(limit / 4, unlock::probe(cluster, &machine)).await.ok().flatten();
            Report {
                error: Some(format!("{} does not respond", machine.name)),
                machine,
                locked,
                ..Report::default()
            }
        }
    };
    gather(machines.into_iter().map(report).collect()).await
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
