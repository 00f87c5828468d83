//! The rollout of a configuration change, one machine at a time.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use proa_admin_model::config::{Apply, Change, Plan, TrialState};
use proa_admin_model::{quorum::Members, redact::redact, routes};
use proa_machine_api::route::{Json, Route};
use proa_machine_api::{Error, Result, inventory::Machine, status::Status};
use proa_machine_client::{Cluster, Consent, observe, random_id, say};

use crate::power::{BOOT_TIMEOUT, Shutdown, new_problems, start_reboot};

/// The default time in which a machine must become healthy with its new settings.
pub const DEFAULT_TIMEOUT_S: u64 = 180;
/// The time for which it must stay healthy. Longer than a daemon takes to fail and restart.
const STABLE_PERIOD: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A change and the way to roll it out.
pub struct Rollout {
    /// The change.
    pub change: Change,
    /// The time until a machine reverts it.
    pub timeout_s: u64,
    /// The way to reboot, if the change requires that.
    pub shutdown: Shutdown,
}

impl Rollout {
    /// Validates the change on all machines, and then applies it to those that differ.
    ///
    /// # Errors
    /// The first machine that rejects or reverts it. Earlier machines keep it.
    pub async fn run(&self, cluster: &Cluster, machines: &[Machine], consent: Consent) -> Result {
        let plans = machines.iter().map(|it| cluster.on(it).call(routes::PLAN_CONFIG, "", &self.change));
        let plans: Vec<Plan> = observe::gather(plans.collect()).await.into_iter().collect::<Result<_>>()?;
        let warnings: BTreeSet<&String> = plans.iter().flat_map(|plan| &plan.warnings).collect();
        warnings.into_iter().for_each(|warning| say(format!("warning: {warning}")));
        // An unconfirmed change looks as if it had been applied.
        let reports = observe::reports(cluster, machines.to_vec()).await;
        let is_pending =
            |status: &Status| status.trial.as_ref().is_some_and(|it| it.state != TrialState::Reverted);
        if let Some(report) = reports.iter().find(|it| it.status.as_ref().is_some_and(is_pending)) {
            let name = &report.machine.name;
            return Err(format!(
                "{name} has an unconfirmed change; run proactl config confirm or revert with -m {name}"
            )
            .into());
        }
        let pending: Vec<_> =
            machines.iter().zip(plans).filter(|(_, plan)| !plan.differences.is_empty()).collect();
        if pending.is_empty() {
            say("Nothing to change.");
        } else if consent.approves(
            &cluster.context,
            &pending.iter().map(|(machine, plan)| describe(machine, plan)).collect::<Vec<_>>(),
        )? {
            for (done, (machine, plan)) in pending.iter().enumerate() {
                let stopped =
                    format!("the rollout stopped after changing {done} of {} machines", pending.len());
                self.check_quorum(cluster, machine, plan).await.map_err(|error| error.hint(&stopped))?;
                self.apply(cluster, machine).await.map_err(|error| error.hint(&stopped))?;
                say(format!("{}: healthy with the new settings", machine.name));
            }
        }
        Ok(())
    }

    async fn check_quorum(&self, cluster: &Cluster, machine: &Machine, plan: &Plan) -> Result {
        let stops_member = machine.member.is_some() && (plan.reboot || plan.restart.contains("etcd"));
        if !stops_member || self.shutdown == Shutdown::Forced {
            return Ok(());
        }
        if Members::count(&observe::all(cluster).await?, std::slice::from_ref(machine)).restart_costs_quorum()
        {
            let cause =
                format!("the store would lose its quorum while the member on {} restarts", machine.name);
            return Err(Error::from(cause).hint("start the members that are down, or pass --force"));
        }
        Ok(())
    }

    async fn apply(&self, cluster: &Cluster, machine: &Machine) -> Result {
        let (peer, id) = (cluster.on(machine), random_id()?);
        let before = peer.status().await?;
        say(format!(
            "{}: applying; it reverts unless it is reachable and healthy within {} s",
            machine.name, self.timeout_s
        ));
        let apply = Apply { id: id.clone(), change: self.change.clone(), timeout_s: self.timeout_s };
        let plan: Plan = peer.call(routes::APPLY_CONFIG, "", &apply).await?;
        if plan.reboot
            && let Err(error) = start_reboot(cluster, machine, self.shutdown).await
        {
            return peer.call(routes::REVERT_CONFIG, &id, &()).await.and(Err(error));
        }
        let period = if plan.reboot || !plan.restart.is_empty() { STABLE_PERIOD } else { Duration::ZERO };
        let deadline = Instant::now() + Duration::from_secs(self.timeout_s) + BOOT_TIMEOUT;
        let (mut healthy_since, mut cause) = (None, Error::from("it was unreachable"));
        while Instant::now() < deadline {
            let status = peer.status().await.ok();
            let since = healthy_since.take().unwrap_or_else(Instant::now);
            match status.as_ref().map(|it| (it.trial.as_ref().map(|trial| (trial.id == id, trial.state)), it))
            {
                Some((None, _)) => return Ok(()),
                Some((Some((false, _) | (_, TrialState::Reverted)), _)) => {
                    return Err(format!(
                        "{} returned to its previous settings: with the new ones, {cause}",
                        machine.name
                    )
                    .into());
                }
                Some((Some((_, TrialState::Active)), status)) => match new_problems(&before, status) {
                    Ok(())
                        if since.elapsed() >= period
                            && peer.call(routes::CONFIRM_CONFIG, &id, &()).await.is_ok() =>
                    {
                        return Ok(());
                    }
                    Ok(()) => {
                        (healthy_since, cause) = (Some(since), "it did not stay healthy and reachable".into())
                    }
                    Err(problems) => cause = problems,
                },
                None | Some((Some((_, TrialState::Staged | TrialState::Reverting)), _)) => {}
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(format!("{} has not come back; a power cycle restores its previous settings", machine.name)
            .into())
    }
}

fn describe(machine: &Machine, plan: &Plan) -> String {
    let effect = match (plan.reboot, plan.restart.is_empty()) {
        (true, _) => " (reboots)".to_owned(),
        (false, true) => String::new(),
        (false, false) => {
            format!(" (restarts {})", plan.restart.iter().cloned().collect::<Vec<_>>().join(", "))
        }
    };
    redact(&format!("{}{effect}:\n  {}", machine.name, plan.differences.join("\n  ")))
}

/// Confirms or reverts a machine's unconfirmed change.
///
/// # Errors
/// It has none.
pub async fn resolve(cluster: &Cluster, machine: &Machine, route: Route<(), Json<()>>) -> Result {
    let trial = cluster.on(machine).status().await?.trial;
    cluster
        .on(machine)
        .call(route, &trial.ok_or_else(|| format!("{} has no unconfirmed change", machine.name))?.id, &())
        .await
}
