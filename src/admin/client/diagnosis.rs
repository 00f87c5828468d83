//! Collects what `proactl doctor` and `proactl audit` need from the machines.

use std::collections::BTreeMap;

use proa_admin_model::{doctor::Observation, logs::AuditEntry, routes};
use proa_machine_api::status::{Checks, reachable};
use proa_machine_api::{Error, Result, context::Context, inventory::Machine};
use proa_machine_client::observe::{alive, all, gather};
use proa_machine_client::{Cluster, now_unix_ms};
use proa_transport::web::ask::{Place, ask};

use crate::identity;

/// The results of the probes on the machines that respond.
pub async fn checks(cluster: &Cluster, machines: Vec<Machine>) -> BTreeMap<String, Checks> {
    let results = gather(machines.iter().map(|it| cluster.on(it).get(routes::CHECKS, "")).collect()).await;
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
    let (view, backups, images) = match connected.min_by_key(|(_, status)| status.problems.len()) {
        Some((machine, _)) => {
            let peer = cluster.on(machine);
            let (view, backups) =
                (peer.get(routes::CLUSTER, "").await?, peer.get(routes::BACKUP_STATUS, "").await?);
            (Some(view), Some(backups), peer.get(routes::IMAGES, "").await?)
        }
        None => (None, None, Vec::new()),
    };
    let checks = checks(cluster, alive(&machines)).await;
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
pub async fn audit_log(cluster: &Cluster, machines: &[Machine]) -> (Vec<AuditEntry>, Vec<Error>) {
    let (mut entries, mut errors) = (Vec::new(), Vec::new());
    for result in gather(machines.iter().map(|it| cluster.on(it).get(routes::AUDIT, "")).collect()).await {
        result.map_or_else(|error| errors.push(error), |some| entries.extend(some));
    }
    entries.sort();
    (entries, errors)
}

/// A URL of the context's store that accepts requests without an identity.
pub async fn open_store(context: &Context) -> Option<String> {
    for text in (Context { identity: None, ..context.clone() }).store_urls() {
        let place = Place { url: proa_base::url::parse(&text).ok()?, tls: None };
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
