//! Enabling and disabling authentication on a running cluster.
//!
//! Without a key there is no machine API on the network, so a unit installs a temporary key on each machine.
//! A normal rotation then replaces that key over TLS.

use std::path::Path;
use std::time::Duration;

use http::Method;
use proa_admin_model::keys::{Request, Step, bootstrap_key};
use proa_admin_model::routes;
use proa_fleet_client::{OWN_CLIENT, client};
use proa_fleet_model::api::{self, MachinePage, Unit, UnitStatePage};
use proa_fleet_model::unit_file::UnitFile;
use proa_key::ClusterKey;
use proa_machine_api::status::{Report, reachable};
use proa_machine_api::{About, Error, Result, context::Context, inventory::Machine};
use proa_machine_client::{Cluster, Consent, SETTLE_TIMEOUT, observe, retry, say, wire};
use serde::de::DeserializeOwned;

use crate::identity::{self, KeyFile};
use crate::rotation::{self, RESUME};
use crate::{contexts, power::new_problems};

const FLEET_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for a machine's daemons to begin their restart.
const RESTART_DELAY: Duration = Duration::from_secs(2);

/// Gives the cluster of a context a key, and the context an identity.
///
/// # Errors
/// A machine cannot be reached, or authentication is enabled already.
pub async fn enable(name: &str, mut context: Context, path: &Path, consent: Consent) -> Result {
    let file = KeyFile::open(path)?;
    let temporary = bootstrap_key(&file.key);
    let mut plan = vec![
        file.plan(),
        "Restart the store and fleetd twice on one machine at a time. Units keep running.".into(),
    ];
    plan.push(format!("Add an operator's identity to the context {name}. Clients without one, and machines that are down now, lose access."));
    if context.identity.is_some() {
        let key = Cluster::connect(context.clone()).await?.any().status().await?.keys.into_iter().next();
        if ![&file.key, &temporary].iter().any(|it| Some(it.cluster()) == key) {
            return Err(format!(
                "the cluster already has a key that is not the one in {}; use proactl key rotate",
                path.display()
            )
            .into());
        }
    }
    let machines = if context.identity.is_none() { fleet_machines(&context).await? } else { Vec::new() };
    if !consent.approves(&context, &plan)? {
        return Ok(());
    }
    file.save()?;
    let steps = async {
        for machine in &machines {
            install(&context, &machine.id, &temporary).await.about(&machine.primary_ip)?;
            say(format!("{}: has a temporary key", machine.primary_ip));
        }
        if context.identity.is_none() {
            context = contexts::save(name, context, Some(&identity::issue(&temporary)?))?;
        }
        let cluster = retry(SETTLE_TIMEOUT, || Cluster::connect(context.clone())).await?;
        let reports = retry(SETTLE_TIMEOUT, || all_running(&cluster)).await?;
        for (machine, _) in reachable(&reports).filter(|(_, status)| status.is_open) {
            restart_with(&cluster, machine, Step::Require).await?;
            say(format!("{}: requires authentication", machine.address));
        }
        rotation::run(&cluster, &observe::alive(&reports), &file.key).await
    };
    steps.await.map_err(|error| error.hint(RESUME))?;
    say(format!(
        "Authentication is enabled. Keep {} safe: new machines, new identities and restores need it.",
        path.display()
    ));
    Ok(())
}

/// The reports, if every machine that is alive responds.
async fn all_running(cluster: &Cluster) -> Result<Vec<Report>> {
    let (reports, view) = (observe::all(cluster).await?, cluster.view().await?);
    let mut alive = reports.iter().filter(|report| view.machines.iter().any(|it| it.id == report.machine.id));
    alive
        .find_map(|report| report.error.clone())
        .map_or_else(|| proa_admin_model::rotation::check(&reports), Err)?;
    Ok(reports)
}

async fn restart_with(cluster: &Cluster, machine: &Machine, step: Step) -> Result {
    let peer = cluster.on(machine);
    let before = peer.status().await?;
    peer.call(routes::KEY, "", &Request { step, key: None }).await?;
    tokio::time::sleep(RESTART_DELAY).await;
    retry(SETTLE_TIMEOUT, || async { new_problems(&before, &peer.status().await?).about(&machine.name) })
        .await
}

/// A request to fleet's API without authentication, at the first endpoint that responds.
async fn fleet<T: DeserializeOwned + Default>(
    context: &Context,
    method: Method,
    path: &str,
    unit: Option<&Unit>,
) -> Result<T> {
    let mut failure = Error::from("the context has no endpoints");
    for url in context.fleet_urls() {
        let (endpoint, body) = (url.parse()?, unit.map(serde_json::to_vec).transpose()?);
        match client::send(
            &endpoint,
            method.clone(),
            &format!("/fleet/v1/{path}"),
            body,
            &[OWN_CLIENT],
            FLEET_TIMEOUT,
        )
        .await
        {
            Ok(response) if method == Method::DELETE && response.status() == 404 => return Ok(T::default()),
            Ok(response) => {
                let body = wire::read(wire::accept(response).await?.into_body()).await?;
                return Ok(if method == Method::GET { serde_json::from_slice(&body)? } else { T::default() });
            }
            Err(error) => failure = error.into(),
        }
    }
    Err(failure.hint(
        "one machine needs fleet.listen=; for another port, pass --fleet-endpoints to proactl context add",
    ))
}

async fn fleet_machines(context: &Context) -> Result<Vec<api::Machine>> {
    let mut page: MachinePage = fleet(context, Method::GET, "machines", None).await?;
    let mut all = std::mem::take(&mut page.machines);
    while !page.next_page_token.is_empty() {
        let path = format!("machines?nextPageToken={}", proa_base::percent::component(&page.next_page_token));
        page = fleet(context, Method::GET, &path, None).await?;
        all.append(&mut page.machines);
    }
    match all.iter().find(|machine| !matches!(machine.state.as_str(), "" | "ready")) {
        Some(it) => Err(format!(
            "machine {} is {}, so it cannot run the unit that installs the key",
            it.primary_ip, it.state
        )
        .into()),
        None => Ok(all),
    }
}

async fn install(context: &Context, machine: &str, key: &ClusterKey) -> Result {
    let machine: proa_base::ids::MachineId = machine.parse()?;
    let name = format!("proa-auth-{}-{machine}.service", key.cluster());
    // A machine that has another key keeps it, and the unit fails.
    let script = format!(
        "test -x /usr/bin/proad && if proa-key status | grep -q disabled; then printf {},open | proa-key set; \
         else proa-key status | grep {}; fi",
        key.reveal(),
        key.cluster()
    );
    let text = format!(
        "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/sh -c '{script}'\n[X-Fleet]\nMachineID={machine}\n"
    );
    let unit = Unit {
        options: UnitFile::parse(&text)?.as_written(),
        desired_state: "launched".into(),
        ..Unit::default()
    };
    let (path, query) = (format!("units/{name}"), format!("state?unitName={name}"));
    retry(SETTLE_TIMEOUT, || fleet::<()>(context, Method::PUT, &path, Some(&unit))).await?;
    let outcome = retry(SETTLE_TIMEOUT, || async {
        let page: UnitStatePage = fleet(context, Method::GET, &query, None).await?;
        match page.states.first().map(|state| state.systemd_active_state.as_str()) {
            Some("active") => Ok(Ok(())),
            Some("failed") => {
                Ok(Err("the machine has another key, or runs a release without the machine API".into()))
            }
            _ => Err(format!("the unit {name} has not finished").into()),
        }
    });
    let outcome = outcome.await?;
    retry(SETTLE_TIMEOUT, || fleet::<()>(context, Method::DELETE, &path, None)).await.and(outcome)
}

/// Removes the key from all machines. Returns whether it did.
///
/// # Errors
/// The cluster has secrets, which only the key can decrypt.
pub async fn disable(cluster: &Cluster, consent: Consent) -> Result<bool> {
    if cluster.view().await?.encrypted_values > 0 {
        return Err("secrets and services are encrypted with the key; remove them first with fleetctl down and fleetctl secret remove".into());
    }
    let mut reports = observe::all(cluster).await?;
    if let Some((machine, _)) = reachable(&reports).find(|(_, status)| status.encryption.is_encrypted) {
        return Err(format!(
            "the disk of {} is encrypted, and needs the cluster key for recovery",
            machine.name
        )
        .into());
    }
    // The machines that an interrupted run has finished no longer respond.
    if reachable(&reports).any(|(_, status)| !status.is_open) {
        reports = all_running(cluster).await?;
    }
    let plan = "Remove the cluster key. ANYONE who can reach a machine gets root access, and proactl works only on the machines.";
    if !consent.approves(&cluster.context, &[plan.into()])? {
        return Ok(false);
    }
    let mut machines = observe::alive(&reports);
    cluster.endpoints_last(&mut machines);
    for machine in &machines {
        restart_with(cluster, machine, Step::Open).await.map_err(|error| error.hint(RESUME))?;
    }
    for machine in &machines {
        cluster.on(machine).call(routes::KEY, "", &Request { step: Step::Remove, key: None }).await?;
        say(format!("{}: authentication is disabled", machine.name));
        // Its API is gone, so its member's return cannot be observed.
        tokio::time::sleep(2 * RESTART_DELAY).await;
    }
    Ok(true)
}
