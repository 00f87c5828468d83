//! Services, volumes and secrets as the API reports them. Viewers can read all of this.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::name::Name;
use super::network::PublishedPort;
use super::observation::{Health, Observation};
use super::records::{Cause, Failure, Phase, Replica, ServiceRecord, Version, Waiting, unit_name};
use super::unsafe_defaults::{self, UnsafeDefault};
use super::{certificates, stateful, template, volumes};
use super::{
    container::RestartCondition,
    schedule::Runs,
    spec::{Spec, Workload},
};
use crate::cluster::Cluster;
use crate::unit_name::UnitName;

/// One service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceStatus {
    /// Its cluster-wide name.
    pub name: Name,
    /// Its stack.
    pub stack: Name,
    /// A summary of the other fields.
    pub state: State,
    /// The version that it should run.
    pub version: u32,
    /// That version's image, as it was submitted.
    pub image: Option<String>,
    /// The number of replicas that it should have.
    pub desired: u32,
    /// The number of replicas that are healthy or have completed.
    pub ready: u32,
    /// Its published ports.
    pub ports: Vec<PublishedPort>,
    /// Its HTTP routes.
    #[serde(default)]
    pub routes: Vec<RouteStatus>,
    /// The reason why it makes no progress.
    pub waiting: Option<Waiting>,
    /// The failure of its last deployment.
    pub failure: Option<Failure>,
    /// Its replicas, oldest first.
    pub replicas: Vec<ReplicaStatus>,
    /// Its versions, oldest first.
    pub history: Vec<VersionStatus>,
    /// The fate of the image's volumes that its file does not mount.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The unsafe defaults that it keeps until its next deployment.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsafe_defaults: Vec<UnsafeDefault>,
    /// The services that it depends on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dependencies: Vec<Name>,
    /// Whether `fleetctl stop` has stopped it.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub stopped: bool,
    /// Whether it has exited although it looks like a server: it had been running, and has ports, data or dependents.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub exited: bool,
    /// Whether it runs to completion.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub job: bool,
    /// Whether it is the container of a `fleetctl run`.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub one_off: bool,
    /// The time for which a replica waits for a machine that is down; 0 if it cannot leave that machine.
    #[serde(default, rename = "failoverDelayMs", skip_serializing_if = "super::is_default")]
    pub failover_delay_ms: u64,
    /// The runs of a scheduled job.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub runs: Option<Runs>,
    /// The secrets whose current values it has failed with, and so does not have.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub old_secrets: Vec<Name>,
    /// The latest release of its stack.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub release: Option<super::release::Summary>,
    /// Its checks for a new image.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub auto_update: Option<super::auto_update::AutoUpdate>,
}

/// One HTTP route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteStatus {
    /// Its scheme, host and path prefix.
    pub url: String,
    /// Its service.
    pub service: Name,
    /// The replicas' port, unless the image determines it.
    pub port: Option<u16>,
    /// The state of its host's certificate.
    pub certificate: Option<String>,
}

/// The overall state of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// All replicas are healthy.
    Running,
    /// All replicas have exited with status 0.
    Completed,
    /// It is scaled to zero.
    Stopped,
    /// Replicas are being started, replaced or stopped.
    Updating,
    /// Replicas of a failed version are being replaced.
    RollingBack,
    /// It needs a machine or a dependency.
    Waiting,
    /// A replica is not healthy.
    Degraded,
    /// Its deployment has failed and was not rolled back.
    Failed,
    /// It is being removed.
    Removing,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// One replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaStatus {
    /// Its unit.
    pub unit: UnitName,
    /// Its stable name, if the service is stateful.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Its machine's ID.
    pub machine: String,
    /// Its version.
    pub version: u32,
    /// The planner's progress with it.
    pub phase: Phase,
    /// Its machine's report.
    pub health: Health,
    /// The result of its readiness check, if it has one and runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readiness: Option<bool>,
    /// The number of automatic restarts since its machine booted.
    pub restarts: u32,
    /// Whether its machine has left the cluster, or is unreachable. In the second case, `health` is out of date.
    #[serde(default, rename = "machineDown", skip_serializing_if = "super::is_default")]
    pub is_machine_down: bool,
}

impl ServiceStatus {
    /// The IDs of the machines that are down and have one of its replicas, other than a completed one.
    pub fn down_machines(&self) -> BTreeSet<&str> {
        let affected = self.replicas.iter().filter(|it| it.is_machine_down && it.phase != Phase::Completed);
        affected.map(|it| it.machine.as_str()).collect()
    }

    /// Its failover delay in seconds, if a replica waits for its machine because of that.
    pub fn awaited_s(&self) -> Option<u64> {
        let is_waiting = self.replicas.iter().any(|it| it.is_machine_down && it.phase == Phase::Running);
        (is_waiting && self.waiting.is_none() && self.failover_delay_ms > 0)
            .then(|| self.failover_delay_ms.div_ceil(1000))
    }
}

impl ReplicaStatus {
    /// Whether it is healthy or has completed.
    pub fn is_ready(&self) -> bool {
        self.phase == Phase::Completed
            || (self.phase != Phase::Preparing && self.health.is_ready() && !self.is_machine_down)
    }

    /// Its condition in a word or two.
    pub fn summary(&self) -> &'static str {
        match (self.phase, self.health) {
            (phase, _) if self.is_machine_down && phase != Phase::Completed => "machine down",
            (Phase::Stopping, _) => "stopping",
            (_, Health::Failed) => "failed",
            (_, Health::Pulling) => "pulling its image",
            (Phase::Preparing, _) => "preparing",
            (Phase::Completed, _) | (_, Health::Exited) => "completed",
            (Phase::Running, Health::Pending) => "unknown",
            (_, Health::Pending | Health::Starting) => "starting",
            (_, Health::Healthy) if self.readiness == Some(true) => "healthy, ready",
            (_, Health::Healthy) if self.readiness == Some(false) => "healthy, not ready",
            (_, Health::Unhealthy) if self.readiness == Some(true) => "unhealthy, ready",
            (_, Health::Healthy) => "healthy",
            (_, Health::Unhealthy) => "unhealthy",
            (_, Health::Restarting) => "restarting",
            (_, Health::Stopped) => "stopped",
        }
    }
}

/// One version in a service's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionStatus {
    /// Its number.
    pub version: u32,
    /// The command that created it.
    pub cause: String,
    /// Its image, with the digest once that is resolved.
    pub image: Option<String>,
}

/// The warning that accompanies the rollback of a service with a writable volume.
pub fn data_warning(service: &Name) -> String {
    format!("the data in the volumes of {service} was not rolled back")
}

/// All services whose target version is readable.
pub fn services(cluster: &Cluster, now_unix_s: u64) -> Vec<ServiceStatus> {
    let all = cluster.catalog().services.iter();
    all.filter_map(|(name, record)| service(cluster, name, record, now_unix_s)).collect()
}

fn service(cluster: &Cluster, name: &Name, record: &ServiceRecord, now_unix_s: u64) -> Option<ServiceStatus> {
    let catalog = cluster.catalog();
    let spec = &catalog.target(name)?.spec;
    let counts = |it: &Replica| !spec.global || !cluster.is_down(it.machine);
    let replicas = catalog.replicas_of(name).filter(|(_, it)| counts(it)).map(|(number, replica)| {
        let (unit, Replica { version, phase, machine, .. }) = (unit_name(name, number), *replica);
        let seen = Observation::of(cluster, &unit, machine);
        let (health, restarts) = (seen.health, seen.restarts());
        let name = spec.stateful.then(|| stateful::replica_name(name, replica.slot));
        let is_machine_down = cluster.is_down(machine);
        let (machine, readiness) = (machine.to_string(), seen.readiness());
        ReplicaStatus { unit, name, machine, version, phase, health, readiness, restarts, is_machine_down }
    });
    let replicas: Vec<ReplicaStatus> = replicas.collect();
    let machines: BTreeSet<&String> = replicas.iter().map(|it| &it.machine).collect();
    let desired = if record.is_idle(spec) {
        0
    } else if spec.global {
        machines.len() as u32
    } else {
        record.replicas
    };
    let blocked =
        catalog.replicas_of(name).filter(|(_, it)| it.phase != Phase::Stopping).find_map(|(number, it)| {
            let reason = Observation::of(cluster, &unit_name(name, number), it.machine).waiting()?;
            Some(Waiting::Placement(format!("on machine {}, {reason}", it.machine.short())))
        });
    let record = &ServiceRecord { waiting: record.waiting.clone().or(blocked), ..record.clone() };
    let state = match catalog.changed_secrets(name) {
        Some(_) if !record.removing => State::Updating,
        _ if spec.schedule.is_some()
            && desired > 0
            && !record.is_deploying()
            && !record.removing
            && record.waiting.is_none() =>
        {
            State::Running
        }
        // A global service that has just been started has no replica yet.
        Some(_) | None => {
            state(record, &replicas, desired.max((spec.global && !record.is_idle(spec)).into()))
        }
    };
    let routes = spec.network.routes.iter().map(|route| RouteStatus {
        url: route.url(),
        service: name.clone(),
        port: route.port,
        certificate: route.tls_host().map(|host| certificates::describe(catalog, host, now_unix_s)),
    });
    let target = catalog.target(name)?;
    let is_old = |(secret, id): &(&Name, &super::records::SecretId)| {
        catalog
            .secrets
            .get(secret)
            .is_some_and(|it| it.id != **id && record.attempted_secrets.get(secret) == Some(&it.id))
    };
    Some(ServiceStatus {
        name: name.clone(),
        stack: record.stack.clone(),
        state,
        version: record.target,
        image: template::image(spec).map(|(image, _)| image),
        desired,
        ready: replicas.iter().filter(|it| it.is_ready()).count() as u32,
        ports: spec.network.ports.clone(),
        routes: routes.collect(),
        waiting: record.waiting.clone(),
        failure: record.failure.clone(),
        replicas,
        notes: (volumes::image::notes(target, &record.stack, name).into_iter())
            .chain(super::tags::fallback_note(target))
            .collect(),
        old_secrets: target.secrets.iter().filter(is_old).map(|it| it.0.clone()).collect(),
        unsafe_defaults: unsafe_defaults::of(spec),
        history: catalog.versions_of(name).map(version).collect(),
        dependencies: spec.depends_on.keys().cloned().collect(),
        stopped: record.stopped.is_some(),
        exited: state == State::Completed && is_server(catalog, name, spec),
        job: spec.job,
        one_off: spec.one_off,
        failover_delay_ms: if spec.is_bound() { 0 } else { spec.failover_delay_ms },
        release: super::release::Summary::of(catalog, &record.stack),
        auto_update: record.auto_update.clone(),
        runs: spec
            .schedule
            .clone()
            .map(|schedule| Runs { schedule, ..record.runs.clone().unwrap_or_default() }),
    })
}

fn is_server(catalog: &super::catalog::Catalog, name: &Name, spec: &Spec) -> bool {
    let runs_once =
        matches!(&spec.workload, Workload::Container(it) if it.restart.condition == RestartCondition::Never);
    let has_dependent = || {
        catalog
            .services
            .keys()
            .any(|it| catalog.target(it).is_some_and(|it| it.spec.depends_on.contains_key(name)))
    };
    let has_clients = !spec.network.ports.is_empty() || !spec.network.routes.is_empty();
    !spec.job
        && !runs_once
        && catalog.replicas_of(name).any(|(_, it)| it.must_run)
        && (has_clients || volumes::writes(spec) || has_dependent())
}

fn state(record: &ServiceRecord, replicas: &[ReplicaStatus], desired: u32) -> State {
    let is_settled = |it: &ReplicaStatus| {
        it.version == record.target && matches!(it.phase, Phase::Running | Phase::Completed)
    };
    let is_broken = |it: &ReplicaStatus| {
        let is_down = matches!(it.health, Health::Failed | Health::Unhealthy | Health::Stopped);
        let has_started = matches!(it.phase, Phase::Starting | Phase::Running);
        it.version == record.target && has_started && (is_down || (it.restarts > 0 && !it.is_ready()))
    };
    let is_changing = replicas.len() != desired as usize || !replicas.iter().all(is_settled);
    let is_busy = replicas.iter().any(|it| it.phase == Phase::Stopping);
    if record.removing {
        State::Removing
    } else if record.is_deploying() && record.failure.is_some() {
        State::Failed
    } else if !record.is_deploying() && replicas.iter().any(is_broken) {
        State::Degraded
    } else if record.waiting.is_some() && !is_busy {
        State::Waiting
    } else if record
        .failure
        .as_ref()
        .is_some_and(|failed| replicas.iter().any(|it| it.version == failed.version))
    {
        State::RollingBack
    } else if is_changing || record.is_deploying() {
        State::Updating
    } else if !replicas.iter().all(ReplicaStatus::is_ready) {
        State::Degraded
    } else if replicas.is_empty() {
        State::Stopped
    } else if replicas.iter().any(|it| it.health == Health::Healthy) {
        State::Running
    } else {
        State::Completed
    }
}

fn version((number, version): (u32, &Version)) -> VersionStatus {
    let cause = match version.cause {
        Cause::Up if version.restart_of.is_some() => "restart".to_owned(),
        Cause::Up => "up".to_owned(),
        Cause::Pull => "new image".to_owned(),
        Cause::Secret => "changed secret".to_owned(),
        Cause::Rollback(to) => format!("rollback to {to}"),
    };
    let image = version.image.clone().or_else(|| template::image(&version.spec).map(|(image, _)| image));
    VersionStatus { version: number, cause, image }
}

/// One secret, without its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretStatus {
    /// Its name.
    pub name: Name,
    /// The time when it was set, in UTC.
    pub updated: String,
    /// The services and plain units that use it.
    pub users: Vec<String>,
}

/// All secrets.
pub fn secrets(cluster: &Cluster) -> Vec<SecretStatus> {
    let catalog = cluster.catalog();
    let all = catalog.secrets.iter().map(|(name, secret)| {
        let is_user =
            |service: &&Name| catalog.target(service).is_some_and(|it| it.secrets.contains_key(name));
        let units = cluster.units().iter().filter(|(_, unit)| {
            unit.requirements.as_ref().is_ok_and(|asks| asks.secrets.get(name.as_str()) == Some(&None))
        });
        let services = catalog.services.keys().filter(is_user).map(Name::to_string);
        let users = services.chain(units.map(|(unit, _)| unit.to_string())).collect();
        SecretStatus { name: name.clone(), updated: proa_base::utc::utc(secret.updated_unix_s), users }
    });
    all.collect()
}
