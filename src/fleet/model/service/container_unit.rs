//! The unit files that run `fleet-container`.
//!
//! The configuration is JSON in a section that systemd ignores, so systemd never expands a user's text.

use serde_json::{Map, Value};

use super::container::{Container, Instance, Restart, RestartCondition};
use crate::runtime::hooks;
use crate::unit_file::{UnitFile, UnitOption};

const SECTION: &str = "X-Replica";
const PROGRAM: &str = "/usr/bin/fleet-container";
/// Docker's default.
pub const DEFAULT_STOP_TIMEOUT_MS: u64 = 10_000;
/// Added to the stop timeout: 30 s for open requests, and 30 s for podman on a busy machine.
const STOP_MARGIN_MS: u64 = 60_000;
/// The unit that keeps the store running at shutdown until the units that are ordered after it have stopped.
const PRE_STOP_TARGET: &str = "pre-stop.target";

pub(crate) fn option(section: &str, name: &str, value: impl ToString) -> UnitOption {
    UnitOption { section: section.to_owned(), name: name.to_owned(), value: value.to_string() }
}

fn header(description: &str) -> Vec<UnitOption> {
    vec![
        option("Unit", "Description", description),
        option("Unit", "Requires", "docker.service"),
        option("Unit", "After", "docker.service"),
    ]
}

/// The unit that runs a replica's container. It becomes active when the container is healthy.
pub fn run(instance: &Instance) -> Vec<UnitOption> {
    let mut options = header(&format!("Replica {} of {}", instance.slot, instance.service));
    if instance.network.needs_netd() {
        options.extend(["Wants", "After"].map(|name| option("Unit", name, "netd.service")));
    }
    // A job's unit is starting until it has exited.
    let time_limit = instance.container.time_limit_ms.map_or("infinity".to_owned(), |it| format!("{it}ms"));
    options.extend([
        option("Service", "Type", "notify"),
        option("Service", "ExecStart", format!("{PROGRAM} run %y")),
        option("Service", "ExecStopPost", format!("-{PROGRAM} cleanup %y")),
        option("Service", "SyslogIdentifier", "%N"),
        // The container's first process decides what the loss of another one means, as in Docker.
        option("Service", "OOMPolicy", "continue"),
        option("Service", "KillMode", "mixed"),
        option("Service", "TimeoutStartSec", time_limit),
        option("Service", "TimeoutStopSec", format!("{}ms", stop_limit_ms(&instance.container))),
    ]);
    if instance.container.has_pre_stop {
        // With Wants=, the start would wait for the store's quorum.
        let start = format!("-/usr/bin/systemctl start --job-mode=ignore-dependencies {PRE_STOP_TARGET}");
        options.extend([option("Unit", "After", PRE_STOP_TARGET), option("Service", "ExecStartPre", start)]);
    }
    options.extend(restart(&instance.container.restart, instance.job));
    options.extend(section(instance));
    options
}

/// The unit that runs a one-off container for the client that attaches to it.
pub fn run_attached(instance: &Instance) -> Vec<UnitOption> {
    let mut options = run(instance);
    options
        .iter_mut()
        .filter(|it| it.name == "ExecStart")
        .for_each(|it| it.value = format!("{PROGRAM} run-attached %y"));
    options
}

/// The longest time that the stop of a replica takes.
pub fn stop_limit_ms(container: &Container) -> u64 {
    let hooks_ms = if container.has_pre_stop { hooks::pre_stop_timeout_ms(container) } else { 0 };
    let stop_ms = container.stop_timeout_ms.unwrap_or(DEFAULT_STOP_TIMEOUT_MS);
    stop_ms.saturating_add(hooks_ms).saturating_add(STOP_MARGIN_MS)
}

/// The unit that pulls a replica's image and reports its digest.
pub fn pull(instance: &Instance) -> Vec<UnitOption> {
    let mut options = oneshot(&format!("Image pull for {}", instance.service), "pull");
    // Otherwise a oneshot unit fails when it is stopped.
    options.push(option("Service", "SuccessExitStatus", "SIGTERM"));
    options.extend(section(instance));
    options
}

/// The unit that deletes a named volume, or a data directory of a stack.
pub fn remove_volume(source: &str) -> Vec<UnitOption> {
    let mut options = oneshot("Removal of a volume", "remove-volume");
    options.push(option("Service", "Restart", "on-failure"));
    options.push(option("Service", "RestartSec", "5s"));
    options.push(option(SECTION, "volume", Value::from(source)));
    options
}

fn oneshot(description: &str, command: &str) -> Vec<UnitOption> {
    let mut options = header(description);
    options.extend([
        option("Service", "Type", "oneshot"),
        option("Service", "RemainAfterExit", "yes"),
        option("Service", "NotifyAccess", "main"),
        option("Service", "SyslogIdentifier", "%N"),
        option("Service", "ExecStart", format!("{PROGRAM} {command} %y")),
    ]);
    options
}

fn restart(policy: &Restart, is_job: bool) -> Vec<UnitOption> {
    let condition = match policy.condition {
        RestartCondition::Always if !is_job => "always",
        RestartCondition::Always | RestartCondition::OnFailure => "on-failure",
        RestartCondition::Never => "no",
    };
    let mut options = vec![option("Service", "Restart", condition)];
    if condition != "always" {
        // `active (exited)` distinguishes a container that has completed from one that was stopped.
        options.push(option("Service", "RemainAfterExit", "yes"));
    }
    match policy.delay_ms {
        Some(delay_ms) => options.push(option("Service", "RestartSec", format!("{delay_ms}ms"))),
        None => options.extend([
            option("Service", "RestartSec", "1s"),
            option("Service", "RestartSteps", 5),
            option("Service", "RestartMaxDelaySec", "30s"),
        ]),
    }
    let window = match (policy.max_attempts, policy.window_ms) {
        (None, _) => "0".to_owned(),
        (Some(_), None) => "infinity".to_owned(),
        (Some(_), Some(window_ms)) => format!("{window_ms}ms"),
    };
    options.push(option("Unit", "StartLimitIntervalSec", window));
    options
        .extend(policy.max_attempts.map(|count| option("Unit", "StartLimitBurst", count.saturating_add(1))));
    options
}

fn section(instance: &Instance) -> Vec<UnitOption> {
    let json = serde_json::to_value(instance).expect("an instance has only string keys");
    json.as_object().into_iter().flatten().map(|(name, value)| option(SECTION, name, value)).collect()
}

fn fields(file: &UnitFile) -> serde_json::Result<Map<String, Value>> {
    let options = file.options().iter().filter(|option| option.section == SECTION);
    options.map(|option| Ok((option.name.clone(), serde_json::from_str(&option.value)?))).collect()
}

/// The configuration in a unit of [`run`] or [`pull`].
///
/// # Errors
/// If the unit is of another kind.
pub fn instance(file: &UnitFile) -> serde_json::Result<Instance> {
    serde_json::from_value(fields(file)?.into())
}

/// The volume in a unit of [`remove_volume`].
///
/// # Errors
/// If the unit is of another kind.
pub fn volume(file: &UnitFile) -> serde_json::Result<String> {
    serde_json::from_value(fields(file)?.remove("volume").unwrap_or_default())
}
