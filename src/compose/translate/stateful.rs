//! Whether a service is stateful, and the host names of its replicas.

use proa_fleet_model::service::stateful::SLOT;

use super::{Service, deploy, mounts};

const KEY: &str = "x-proa.stateful";

/// Runs first, because the translation of several other keys depends on the result.
pub fn translate(service: &mut Service) {
    let mode = service.node.text("deploy.mode");
    let is_eligible = !mode.starts_with("global")
        && !mode.ends_with("-job")
        && !service.node.is_set(deploy::SCHEDULE)
        && !deploy::is_awaited(service, "service_completed_successfully");
    let explicit = service.node.get(KEY).map(|it| !it.is_zero());
    service.spec.stateful = is_eligible && explicit.unwrap_or_else(|| mounts::has_slot_volume(service));
    if !is_eligible {
        service.refuse(KEY, "a global service or a job cannot be stateful; expected mode: replicated");
    }
    if service.spec.stateful && !service.node.is_set("hostname") && !service.node.is_set("uts") {
        service.option("hostname", format!("{}-{SLOT}", service.name.to_lowercase()));
    }
}
