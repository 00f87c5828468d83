//! The times of a service: its schedules, their zone, and a job's time limit.

use proa_fleet_model::service::container::PullPolicy;
use proa_fleet_model::service::schedule;

use super::deploy::SCHEDULE;
use super::{Service, milliseconds};

const AUTO_UPDATE: &str = "x-proa.auto_update";
const TIMEOUT: &str = "x-proa.timeout";
const ZONE: &str = "x-proa.timezone";

/// The cron expression of a key, in the service's time zone. The cluster checks the zone's name.
pub fn read(service: &mut Service, key: &str) -> Option<String> {
    let expression = service.node.nonzero(key)?.string();
    if let Err(reason) = schedule::check(&expression) {
        service.refuse(key, &reason);
    }
    let zone = service.node.text(ZONE);
    if zone.contains(char::is_whitespace)
        || (!zone.is_empty() && schedule::split_zone(&expression).0.is_some())
    {
        service.refuse(ZONE, "expected one name, such as Europe/Berlin");
    }
    Some(if matches!(zone, "" | "UTC") { expression } else { schedule::in_zone(&expression, zone) })
}

pub fn time_limit(service: &mut Service) {
    service.container.time_limit_ms = milliseconds(service.node, TIMEOUT).filter(|it| *it > 0);
    if !service.spec.job {
        service.refuse(TIMEOUT, "only a job has a time limit");
    }
}

pub fn auto_update(service: &mut Service) -> Option<String> {
    if !service.node.is_set(AUTO_UPDATE) && !service.node.is_set(SCHEDULE) {
        service.ignore(ZONE, "it applies to x-proa.schedule and x-proa.auto_update");
    }
    if service.container.pull == PullPolicy::Never || service.container.image.contains('@') {
        service.refuse(AUTO_UPDATE, "expected an image with a tag that is pulled from a registry");
    }
    read(service, AUTO_UPDATE)
}
