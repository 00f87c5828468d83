//! Findings about the releases of projects, and their automatic updates.

use std::collections::BTreeMap;

use proa_fleet_model::service::release::{self, Cause};
use proa_fleet_model::service::status::{ServiceStatus, State};

use super::Findings;

pub(super) fn check(services: &[ServiceStatus], findings: &mut Findings) {
    let mut stacks = BTreeMap::<_, Vec<_>>::new();
    services.iter().for_each(|it| stacks.entry(&it.stack).or_default().push(it));
    for (stack, services) in stacks {
        findings.about([stack], |findings| {
            if let Some((name, error)) = services.iter().find_map(|it| Some((&it.name, it.auto_update.as_ref()?.error.as_ref()?))) {
                let remedy = format!("repair that, and check with fleetctl outdated {stack}; the next scheduled time tries again");
                findings.warning("failed-image-check", format!("{name} was not updated automatically: {error}"), remedy);
            }
            let Some(release) = services[0].release.as_ref().filter(|it| !it.state.is_open()) else { return };
            let Some((name, failure)) = &release.failure else { return };
            let (number, reason) = (release.number, &failure.reason);
            let notes = String::from_iter(release.notes.iter().map(|it| format!("; {it}")));
            match release.state {
                // That service has a finding of its own.
                _ if services.iter().any(|it| it.state == State::Failed) => {}
                release::State::Failed if release.base.is_some() => findings.error(
                    "failed-release",
                    format!("{stack} runs parts of the failed release {number}: {name}: {reason}{notes}"),
                    format!("deploy a fix with fleetctl up, or run fleetctl rollback {stack}"),
                ),
                _ if release.cause == Cause::AutoUpdate => findings.warning(
                    "failed-release",
                    format!("the automatic update of {stack} was rolled back: {name}: {reason}{notes}"),
                    format!("read fleetctl inspect {stack}, and push a fixed image; this one is not tried again"),
                ),
                _ => {}
            }
        });
    }
}
