//! The receivers of alerts, and the state of the machines that send them.

use std::time::Duration;

use proa_admin_model::alerts::{SECRET, Silence, State, Target};
use proa_admin_model::routes;
use proa_base::secret::SecretBytes;
use proa_machine_api::inventory::{Machine, replicas};
use proa_machine_api::{Code, Result};
use proa_machine_client::{Cluster, now_unix_ms, observe};

/// The machines that can send alerts, the one that normally does first.
///
/// # Errors
/// There are none.
pub async fn senders(cluster: &Cluster) -> Result<Vec<Machine>> {
    let machines = cluster.machines().await?;
    let mut all = Vec::from_iter(replicas(&machines).into_iter().cloned());
    all.sort_by(|a, b| a.id.cmp(&b.id));
    if all.is_empty() {
        Err("the store's members run a release without alerts; update them".into())
    } else {
        Ok(all)
    }
}

/// Stores the receivers in a secret.
///
/// # Errors
/// The store is unavailable.
pub async fn set(cluster: &Cluster, target: &Target) -> Result {
    let value = serde_json::to_value(SecretBytes(serde_json::to_vec(target)?))?;
    cluster.delegate(routes::FLEET, "PUT", &format!("v1/secrets/{SECRET}"), Some(value)).await.map(drop)
}

/// Removes the receivers, if there are any.
///
/// # Errors
/// The store is unavailable.
pub async fn remove(cluster: &Cluster) -> Result {
    match cluster.delegate(routes::FLEET, "DELETE", &format!("v1/secrets/{SECRET}"), None).await {
        Err(error) if error.code != Code::NotFound => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// The state of the machine that evaluates, with the notifications that any sender knows of.
///
/// # Errors
/// No sender responds.
pub async fn state(cluster: &Cluster) -> Result<(Machine, State)> {
    let senders = senders(cluster).await?;
    let results =
        observe::gather(senders.iter().map(|it| cluster.on(it).get(routes::ALERTS, "")).collect()).await;
    let mut all = Vec::from_iter(senders.into_iter().zip(results));
    all.sort_by_key(|(_, result)| result.as_ref().map_or(2, |it| u8::from(!it.is_evaluating)));
    let (machine, first) = all.remove(0);
    let mut state = first?;
    all.into_iter()
        .filter_map(|(_, it)| it.ok())
        .for_each(|it| state.ledger.merge(it.ledger, now_unix_ms() / 1000));
    Ok((machine, state))
}

/// Begins or replaces a silence. It needs no quorum.
///
/// # Errors
/// The machine that sends has not taken it.
pub async fn silence(cluster: &Cluster, silence: Silence) -> Result {
    let (machine, _) = state(cluster).await?;
    cluster.on(&machine).call(routes::SILENCE, "", &silence).await
}

/// Waits until the sender uses `target`. It reads the secret every few seconds, so after a timeout it still will.
pub async fn wait_until_applied(cluster: &Cluster, target: &Target) {
    let (want, ids) = (target.origins(), Vec::from_iter(target.webhooks().map(|it| it.0)));
    // Version 0.2 lists no receivers.
    let is_applied =
        |it: State| it.receivers.iter().all(|it| ids.contains(&it.id)) && [it.webhook, it.heartbeat] == want;
    let wait = async {
        while !state(cluster).await.is_ok_and(|(_, it)| is_applied(it)) {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    };
    let _ = tokio::time::timeout(Duration::from_secs(15), wait).await;
}
