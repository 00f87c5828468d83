//! Collects what `proactl doctor` and `proactl audit` need from the machines.

use std::collections::BTreeMap;

use proa_admin_model::{doctor::Observation, logs::AuditEntry, routes};
use proa_base::known::{Gap, Partial};
use proa_machine_api::status::{Checks, reachable};
use proa_machine_api::{Code, Result, context::Context, inventory::Machine};
use proa_machine_client::observe::{alive, all, gather};
use proa_machine_client::{Cluster, now_unix_ms};
use proa_transport::web::ask::{Place, ask};

use crate::identity;

/// The results of the probes. An identity for some projects has none.
pub async fn checks(cluster: &Cluster, machines: Vec<Machine>) -> Partial<BTreeMap<String, Checks>> {
    let (results, mut all) = (
        gather(machines.iter().map(|it| cluster.on(it).get(routes::CHECKS, "")).collect()).await,
        Partial::default(),
    );
    for (machine, result) in
        machines.into_iter().zip(results).filter(|it| !it.1.as_ref().is_err_and(|it| it.code == Code::Denied))
    {
        all.add(format!("the probes of {}", machine.name), result.map(|it| [(machine.id, it)]));
    }
    all
}

/// Everything that `proactl doctor` needs.
///
/// # Errors
/// No endpoint responds.
pub async fn everything(cluster: &Cluster) -> Result<Partial<Observation>> {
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
    let Partial { value: checks, mut gaps } = checks(cluster, alive(&machines)).await;
    gaps.extend(
        view.is_none()
            .then(|| Gap::new("the services, backups and updates", "no machine can read the store")),
    );
    let identity_expiry_unix_s = cluster.identity().and_then(identity::expiry);
    let value = Observation {
        machines,
        checks,
        view,
        backups,
        images,
        identity_expiry_unix_s,
        now_unix_s: now_unix_ms() / 1000,
    };
    Ok(Partial { value, gaps })
}

/// The recent audit entries of some machines, oldest first.
pub async fn audit_log(cluster: &Cluster, machines: &[Machine]) -> Partial<Vec<AuditEntry>> {
    let (results, mut all) = (
        gather(machines.iter().map(|it| cluster.on(it).get(routes::AUDIT, "")).collect()).await,
        Partial::<Vec<_>>::default(),
    );
    machines
        .iter()
        .zip(results)
        .for_each(|(machine, it)| all.add(format!("the audit log of {}", machine.name), it));
    all.value.sort();
    all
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
