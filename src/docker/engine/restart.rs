//! Applies restart policies: with a backoff, only while the owning unit runs, and at boot.

use std::{env, fs, process::Command, thread, time::Duration};

use proa_docker_model::owner::{self, ENGINE};
use proa_docker_model::{restart, timestamp};
use proa_podman_executor::Error;
use proa_podman_executor::podman::{self, PODMAN};
use serde_json::Value;

use crate::unit;

/// A file in a container's directory from its start until a user stops it. podman forgets that at boot.
const WANTED: &str = "proa-wanted";
/// The previous delay. It reaches the next exit hook through podman and conmon.
const DELAY_MS: &str = "PROA_RESTART_DELAY_MS";
/// The longest time for which a backoff goes on after `docker stop` or `docker rm`.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Records that a container has been started.
pub fn mark_wanted(id: &str) {
    // A full disk must not prevent the start.
    let _ = fs::write(podman::directory(id).join(WANTED), "");
}

/// Runs podman's `cleanup` of an exited container, which also restarts it unless it was stopped.
/// `invocation` is the run of the unit `owner` in which the container started.
pub fn after_exit(id: &str, owner: &str, invocation: &str, cleanup: &mut Command) -> Result<(), Error> {
    let inspect = || podman::inspect(id).unwrap_or_default();
    let stop_if_orphaned = || {
        let Some(name) = owner::unit_name(owner).filter(|_| owner != ENGINE) else { return };
        let unit = unit::show(owner);
        // A systemd that does not respond is no reason to stop a container.
        if unit::invocation(name) != invocation || !(unit.is_up() || unit.0.is_empty()) {
            let _ = podman::ask(&["stop", "--time=0", id]);
        }
    };
    let mut container = inspect();
    if restart::is_due(&container) {
        let previous = env::var(DELAY_MS).ok().and_then(|ms| ms.parse().ok()).unwrap_or(0);
        let mut delay = restart::delay(Duration::from_millis(previous), uptime(&container));
        cleanup.env(DELAY_MS, delay.as_millis().to_string());
        let started = container["State"]["StartedAt"].clone();
        while !delay.is_zero() && restart::is_due(&container) {
            thread::sleep(delay.min(CHECK_INTERVAL));
            delay = delay.saturating_sub(CHECK_INTERVAL);
            container = inspect();
            if container.is_object() && container["State"]["StartedAt"] != started {
                // It was started by hand, and has a new monitor.
                return Ok(());
            }
        }
    }
    // A shutdown also stops containers.
    if container["State"]["StoppedByUser"] == true && unit::show(ENGINE).is_up() {
        let _ = fs::remove_file(podman::directory(id).join(WANTED));
    }
    let restarts = restart::is_due(&container);
    if restarts {
        stop_if_orphaned();
    }
    cleanup.status().map_err(|source| Error::Start { program: PODMAN, source })?;
    // The unit may have stopped before the container was back in its cgroup. The count shows that the
    // policy has started it, and not the unit's next run.
    if restarts && inspect()["RestartCount"].as_u64() > container["RestartCount"].as_u64() {
        stop_if_orphaned();
    }
    Ok(())
}

fn uptime(container: &Value) -> Duration {
    let time = |field: &str| container["State"][field].as_str().and_then(|time| timestamp::rfc3339(time, 0));
    time("FinishedAt").unwrap_or_default().saturating_sub(time("StartedAt").unwrap_or_default())
}

/// Starts the containers that have a restart policy and belong to no unit, the oldest first.
pub fn at_boot() -> Result<(), Error> {
    let filters = ["--filter=restart-policy=always", "--filter=restart-policy=unless-stopped"];
    let ids = podman::output(
        &[&["ps", "--all", "--quiet", "--no-trunc", "--sort=created"], &filters[..]].concat(),
    )?;
    let mut result = Ok(());
    for id in ids.lines() {
        let container = podman::inspect(id)?;
        let owner = unit::owner_of(&container);
        let has_unit = owner != ENGINE && owner::unit_name(&owner).is_some();
        if !has_unit && restart::starts_at_boot(&container, podman::directory(id).join(WANTED).exists()) {
            result = podman::output(&["start", id]).map(drop).and(result);
        }
    }
    result
}
