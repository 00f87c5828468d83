//! Records what works before an update, and compares the next boot with that.

use std::collections::BTreeMap;

use proa_update_model::baseline::{self, Baseline, Placement, Proof};
use zbus::Connection;

use crate::{boot::since_boot, locksmith::fleet, settings::Config, systemd, watchdog};

/// The unit that prepares the container engine.
const ENGINE: &str = "docker.service";
/// The unit that runs one container without an image.
const CONTAINER_CHECK: &str = "container-check.service";

async fn connect(config: &Config) -> Option<Connection> {
    systemd::connect(config.bus.as_deref()?).await.ok()
}

async fn services(bus: &Connection, config: &Config) -> Option<BTreeMap<String, Proof>> {
    let running = systemd::running_services(bus, since_boot()).await.ok()?;
    Some(baseline::healthy(running, config.good_after))
}

async fn engine_state(bus: &Connection) -> zbus::Result<String> {
    Ok(systemd::states(bus, &[ENGINE.to_owned()]).await?.pop().unwrap_or_default().1)
}

async fn starts_containers(bus: &Connection) -> zbus::Result<bool> {
    watchdog::progress();
    Ok(engine_state(bus).await? == "active" && systemd::run(bus, CONTAINER_CHECK).await?)
}

/// The baseline of this machine; `None` if systemd does not respond.
pub async fn take(config: &Config) -> Option<Baseline> {
    let bus = connect(config).await?;
    let starts_containers = starts_containers(&bus).await.ok()?;
    Some(Baseline { services: services(&bus, config).await?, starts_containers })
}

/// Updates the services of a baseline, because the reboot may be days away. Returns whether they have changed.
pub async fn refresh(config: &Config, baseline: &mut Baseline) -> bool {
    let Some(bus) = connect(config).await else { return false };
    let Some(services) = services(&bus, config).await else { return false };
    std::mem::replace(&mut baseline.services, services) != baseline.services
}

/// The comparison of a boot on trial with its baseline.
pub struct Comparison {
    baseline: Option<Baseline>,
    has_started_container: bool,
}

impl Comparison {
    /// Without a baseline, containers must start unless the operator has disabled the engine.
    pub fn new(baseline: Option<Baseline>) -> Self {
        Self { baseline, has_started_container: false }
    }

    /// What has worked before, and does not now.
    ///
    /// # Errors
    /// systemd does not respond.
    pub async fn regressions(&mut self, bus: &Connection, config: &Config) -> zbus::Result<Vec<String>> {
        let needs_containers = match &self.baseline {
            Some(baseline) => baseline.starts_containers,
            None => !matches!(&*engine_state(bus).await?, "masked" | "inactive"),
        };
        if needs_containers && !self.has_started_container {
            if !starts_containers(bus).await? {
                return Ok(vec![format!(
                    "containers do not start; see the logs of {ENGINE} and {CONTAINER_CHECK}"
                )]);
            }
            self.has_started_container = true;
        }
        let Some(Baseline { services, .. }) = &self.baseline else { return Ok(Vec::new()) };
        let (units, mut reasons) = (Vec::from_iter(services.keys().cloned()), Vec::new());
        for (unit, state) in systemd::states(bus, &units).await? {
            // A name may have become an alias.
            let proof = services.get(&unit).copied().unwrap_or(Proof::Active);
            if state == "active"
                && (proof == Proof::Active || proof.holds(&systemd::status_text(bus, &unit).await?))
            {
                continue;
            }
            // The health check has a condition of its own for fleetd.
            let placement = match &config.fleet {
                Some(socket) => fleet::placement(socket, &unit, &config.machine_id).await.ok(),
                None => None,
            };
            reasons.extend(baseline::regression(&unit, &state, placement.unwrap_or(Placement::Unknown)));
        }
        Ok(reasons)
    }
}
