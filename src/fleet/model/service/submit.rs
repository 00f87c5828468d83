//! `fleetctl up`: from a submitted stack to new versions.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::catalog::Catalog;
use super::commands::write_service;
use super::container::{Confidential, PullPolicy, RestartCondition};
use super::name::Name;
use super::ports::Ports;
use super::records::{CatalogKey, Cause, Phase, SecretId, ServiceRecord, Version};
use super::release::{self, Request, origin::Origin};
use super::route::MAX_ROUTES;
use super::spec::{Definition, Spec, Stack, Workload};
use super::tags::{self, Tags};
use super::{auto_update::AutoUpdate, difference, schedule, stateful, store_prefixes, template, volumes};
use crate::api::ApiError;
use crate::cluster::Cluster;
use crate::registry::Key;
use crate::txn::{MAX_TXN_OPS, Op, Txn, json, put, unchanged};
use crate::unit_file::UnitFile;

/// The limit for the replicas of one service: two on each of 1000 machines.
pub const MAX_REPLICAS: u32 = 2_000;
/// The limit for the volumes of one service, whose pins are written in one transaction.
pub const MAX_VOLUMES: usize = 48;
/// The limit for the value of a named secret: that of systemd's credentials.
pub const MAX_SECRET_BYTES: usize = 1 << 20;
/// The limit for a whole stack as JSON, with its files in base64.
pub const MAX_SUBMISSION_BYTES: usize = 32 << 20;
/// The limit for the named secrets of one service, which are guarded in one transaction.
const MAX_SECRETS: usize = 100;
/// The limit for the services of one stack.
const MAX_SERVICES: usize = 500;
/// The limit for a service's public definition: half of a unit file, which must hold it.
const MAX_SPEC_BYTES: usize = 128 << 10;
/// The size up to which transactions are merged. The store accepts 1.5 MiB.
const MAX_TXN_BYTES: usize = 1 << 20;

/// The summary of a change that depends on a pull.
pub(super) const PULL: &str = "update if the image has changed";

/// The body of `PUT /stacks/NAME`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submission {
    /// The services.
    pub stack: Stack,
    /// The flags of `fleetctl up`.
    #[serde(default)]
    pub options: Options,
}

/// The flags of `fleetctl up`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Options {
    /// Reports the changes without making them.
    pub dry_run: bool,
    /// Resolves image tags again.
    pub pull: bool,
    /// Replaces the replicas of unchanged services too.
    pub force_recreate: bool,
    /// Removes the stack's services that the submission lacks.
    pub remove_orphans: bool,
    /// Starts relative directories empty even if they look like those of a renamed project.
    pub new_volumes: bool,
    /// Does not wait for dependencies that the submission lacks.
    pub no_deps: bool,
    /// Services that the file has but its profiles disable. They are not orphans.
    pub inactive: Vec<Name>,
    /// The checkout of the files.
    pub origin: Option<Origin>,
    /// Whether the sender is a deployer. Only fleetd sets this.
    #[serde(skip)]
    pub confined: bool,
}

/// The response to a request that changes services.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The affected services.
    pub changes: Vec<Change>,
    /// Warnings for the user.
    pub warnings: Vec<String>,
    /// The number of the release that deploys the changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<u32>,
}

/// The effect of a request on one service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The service.
    pub service: Name,
    /// The effect, for users. It contains no confidential value.
    pub summary: String,
    /// The versions at which the service may settle if the request succeeds. Empty for a removal.
    pub versions: Vec<u32>,
    /// The generated unit, in a dry run.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub unit: String,
}

impl Change {
    pub(super) fn new(service: &Name, summary: impl Into<String>, versions: &[u32]) -> Self {
        Self {
            service: service.clone(),
            summary: summary.into(),
            versions: versions.to_vec(),
            unit: String::new(),
        }
    }
}

/// The encrypted part of one submitted service, which the caller has compared and stored.
#[derive(Clone, Debug, Default)]
pub struct Sealed {
    /// The target version's ID if the content is equal, or else a new one. `None` if it is empty.
    pub id: Option<SecretId>,
    /// The write of a new ID's envelope.
    pub envelope: Option<Op>,
    /// The target version's content.
    pub before: Confidential,
}

/// Checks what does not depend on the cluster.
///
/// # Errors
/// 400 with the service and the reason.
pub fn validate(stack: &Stack) -> Result<(), ApiError> {
    if stack.services.len() > MAX_SERVICES {
        return Err(ApiError::new(400, format!("a stack can have at most {MAX_SERVICES} services")));
    }
    for (name, Definition { replicas, spec, confidential, auto_update, .. }) in &stack.services {
        let refuse = |reason: String| ApiError::new(400, format!("service {name}: {reason}"));
        check_count(name, spec, replicas.unwrap_or(1))?;
        stateful::validate(stack, spec).map_err(refuse)?;
        schedule::validate(spec)
            .and(auto_update.as_deref().map_or(Ok(()), schedule::check))
            .map_err(refuse)?;
        if !name.as_str().starts_with(stack.name.as_str()) {
            return Err(refuse(format!("the name must start with the stack's name, {}", stack.name)));
        }
        let limits = [
            (json(spec).len(), MAX_SPEC_BYTES, "bytes of options, mounts and ports"),
            (spec.network.routes.len(), MAX_ROUTES, "routes"),
            (spec.volumes.len(), MAX_VOLUMES, "volumes"),
            (spec.secrets.len(), MAX_SECRETS, "external secrets"),
        ];
        if let Some((count, limit, what)) = limits.into_iter().find(|(count, limit, _)| count > limit) {
            return Err(refuse(format!("it has {count} {what}; at most {limit} are allowed")));
        }
        for route in &spec.network.routes {
            let credentials = confidential.routes.get(&route.url()).cloned().unwrap_or_default();
            route.location.check_normalized().and(route.policy.check(&credentials)).map_err(refuse)?;
        }
        if let Workload::Unit(text) = &spec.workload {
            if spec.network.has_policies() {
                return Err(refuse("the routes of a unit file have only a port and strip-prefix".into()));
            }
            UnitFile::parse_stored(text).map_err(|error| refuse(error.to_string()))?;
        }
    }
    dependency_order(stack).map(drop)
}

/// Refuses a service whose file already runs as a plain unit, which may have its data and its ports.
///
/// # Errors
/// 409 with the steps to convert the unit.
pub fn check_plain_units(cluster: &Cluster, stack: &Stack) -> Result<(), ApiError> {
    let new = stack.services.keys().filter(|name| !cluster.catalog().services.contains_key(name));
    for unit in new.flat_map(|name| format!("{name}.service").parse()) {
        if let Some(machine) = cluster.machines_of(&unit).next() {
            return Err(ApiError::new(
                409,
                format!(
                    "{unit} already runs as a plain unit; destroy it first and, if it has data, add MachineID={} to its \
                 [X-Fleet] section",
                    machine.short()
                ),
            ));
        }
    }
    Ok(())
}

pub(super) fn check_count(name: &Name, spec: &Spec, count: u32) -> Result<(), ApiError> {
    let reason = match spec.volumes.iter().find(|volume| !volume.read_only) {
        _ if count > MAX_REPLICAS => format!("at most {MAX_REPLICAS} are allowed"),
        _ if spec.stateful && count > stateful::MAX_REPLICAS => {
            format!("a stateful service can have at most {}", stateful::MAX_REPLICAS)
        }
        Some(volume) if count > 1 && !spec.global && !spec.stateful && !spec.shares_volumes => {
            format!(
                "it writes to the volume {}, so it can have only one, unless its Compose file sets deploy.replicas or makes it stateful",
                volume.source
            )
        }
        Some(_) | None => return Ok(()),
    };
    Err(ApiError::new(400, format!("service {name} cannot have {count} replicas: {reason}")))
}

fn dependency_order(stack: &Stack) -> Result<Vec<&Name>, ApiError> {
    let mut remaining: BTreeSet<&Name> = stack.services.keys().collect();
    let mut order = Vec::new();
    while let Some(&first) = remaining.first() {
        let is_free =
            |name: &&Name| stack.services[*name].spec.depends_on.keys().all(|it| !remaining.contains(it));
        let cycle = || ApiError::new(400, format!("the dependencies of service {first} form a cycle"));
        let next = remaining.iter().copied().find(is_free).ok_or_else(cycle)?;
        remaining.remove(next);
        order.push(next);
    }
    Ok(order)
}

/// The transactions for a valid submission, in order. Up to about 40 services are changed atomically.
///
/// # Errors
/// 409 for a conflict with the cluster's services, ports or secrets.
pub fn submit(
    catalog: &Catalog,
    request: &Request,
    submission: &Submission,
    sealed: &BTreeMap<Name, Sealed>,
) -> Result<(Vec<Txn>, Report), ApiError> {
    let Submission { stack, options } = submission;
    store_prefixes::check(catalog, &stack.name, store_prefixes::of(stack))
        .map_err(|it| ApiError::new(409, it))?;
    let mut report = Report::default();
    let (mut txns, removed) = orphans(catalog, submission, &mut report)?;
    let specs: Vec<&Spec> = stack.services.values().map(|it| &it.spec).collect();
    txns.extend(volumes::update_ownership(catalog, &stack.name, |it| volumes::is_owned(it, &specs)));
    let (mut ports, tags) = (Ports::of(catalog, stack, &removed), Tags::of(catalog, submission));
    for name in dependency_order(stack)? {
        let conflict = |reason: String| ApiError::new(409, format!("service {name}: {reason}"));
        let (definition, sealed) = (&stack.services[name], sealed.get(name).cloned().unwrap_or_default());
        let mut spec = definition.spec.clone();
        check_existing(catalog, &stack.name, name, &spec).map_err(conflict)?;
        ports.claim(name, &mut spec.network).map_err(conflict)?;
        let secrets = catalog.resolve_secrets(&spec.secrets).map_err(|secret| {
            conflict(format!(
                "the secret {secret} does not exist; create it with fleetctl secret set {secret}"
            ))
        })?;
        // An ID without an envelope is valid only while a version refers to it.
        let is_referenced = catalog.versions_of(name).any(|(_, it)| it.confidential == sealed.id);
        if sealed.id.is_some() && sealed.envelope.is_none() && !is_referenced && !options.dry_run {
            return Err(conflict("it was modified concurrently; try again".to_owned()));
        }
        let (confidential, image) = (sealed.id.clone(), tags.deployed(&spec));
        let must_pull = options.pull && tags::movable(&spec).is_some();
        let mut version = Version {
            spec,
            confidential,
            secrets,
            submission: request.read_at.0,
            must_pull,
            confined: options.confined,
            image,
            ..Version::default()
        };
        if let Some(old) = catalog.target(name) {
            let count = definition
                .replicas
                .or(catalog.services[name].stopped)
                .unwrap_or(catalog.services[name].replicas);
            volumes::image::inherit(&mut version, old, (&stack.name, name), count);
        }
        report.warnings.extend(volumes::deploy::check(catalog, submission, name, &version.spec)?);
        let (txn, mut change) = update(catalog, stack, name, &mut version, &sealed, (options, &tags))?;
        if options.dry_run {
            change.unit = UnitFile::of_checked(template::workload(&stack.name, name, &version, 1)).text();
        }
        txns.extend(txn);
        report.changes.push(change);
    }
    let cause = (release::Cause::Up, options.origin.clone());
    release::record(catalog, (&stack.name, request), cause, &mut txns, &mut report);
    Ok((merge(catalog, txns), report))
}

fn check_existing(catalog: &Catalog, stack: &Name, name: &Name, spec: &Spec) -> Result<(), String> {
    let is_deleting =
        |(id, _): &(&String, _)| catalog.volumes[*id].deleting && volumes::uses(stack, spec, id);
    if let Some((id, _)) = catalog.volumes.iter().find(is_deleting) {
        return Err(format!("its volume {id} is still being deleted; see fleetctl list-volumes"));
    }
    if catalog.unreadable.contains(&CatalogKey::Service(name.clone())) {
        return Err("its registry record cannot be parsed".to_owned());
    }
    match catalog.services.get(name).zip(catalog.target(name)) {
        Some((old, _)) if old.stack != *stack => Err(format!("the name belongs to the stack {}", old.stack)),
        Some((old, _)) if old.removing => {
            Err("it is still being removed; try again when it is gone".to_owned())
        }
        Some((_, old)) if old.spec.global != spec.global => {
            Err(format!("it cannot change between global and replicated; run fleetctl down {name} first"))
        }
        Some(_) | None => Ok(()),
    }
}

fn update(
    catalog: &Catalog,
    stack: &Stack,
    name: &Name,
    version: &mut Version,
    sealed: &Sealed,
    (options, tags): (&Options, &Tags),
) -> Result<(Option<Txn>, Change), ApiError> {
    let (definition, old) = (&stack.services[name], catalog.services.get(name));
    let mut record =
        old.map_or_else(|| ServiceRecord::new(catalog, &stack.name, name), |old| old.record.clone());
    let mut effects = Vec::new();
    let stopped = record.stopped.take();
    record.replicas = stopped.unwrap_or(record.replicas);
    match catalog.target(name) {
        None => effects.push("create".to_owned()),
        Some(target) => {
            let changed = difference::fields((target, &sealed.before), (version, &definition.confidential));
            effects.extend(reason_to_deploy((&record, target), version, &changed, (options, tags)));
            if (effects.is_empty() || version.cause == Cause::Pull)
                && has_exited_worker(catalog, name, &record, &version.spec)
            {
                (effects, version.cause) = (vec!["start again".to_owned()], Cause::Up);
            }
        }
    }
    let is_new_version = !effects.is_empty();
    effects.extend(stopped.map(|_| "start".to_owned()));
    if let Some(count) = definition.replicas.filter(|count| *count != record.replicas) {
        effects.extend(old.map(|_| format!("scale from {} to {count}", record.replicas)));
        record.replicas = count;
    }
    if definition.backup != record.backup {
        effects.extend(old.map(|_| "change the backup settings".to_owned()));
        record.backup = definition.backup.clone();
    }
    if definition.auto_update.as_ref() != record.auto_update.as_ref().map(|it| &it.schedule) {
        effects.extend(old.map(|_| "change the automatic updates".to_owned()));
        record.auto_update =
            definition.auto_update.clone().map(|schedule| AutoUpdate { schedule, ..Default::default() });
    }
    check_count(name, &version.spec, record.replicas)?;
    record.failure = None;
    record.attempted_secrets.clone_from(&version.secrets);
    if is_new_version || record.is_deploying() {
        let number = if is_new_version { record.last_version + 1 } else { record.target };
        let skipped =
            version.spec.depends_on.keys().filter(|it| options.no_deps && !stack.services.contains_key(it));
        record.skipped_dependencies = skipped.map(|it| (it.clone(), number)).collect();
    }
    let is_changed = is_new_version || old.is_none_or(|old| old.record != record);
    let kept = (!is_new_version || version.cause == Cause::Pull).then_some(record.target);
    let versions: Vec<u32> =
        kept.into_iter().chain(is_new_version.then_some(record.last_version + 1)).collect();
    let mut txn = write_service(catalog, name, record, is_new_version.then_some(version));
    txn.ops.extend(sealed.envelope.clone());
    for secret in version.secrets.keys() {
        let key = CatalogKey::Secret(secret.clone()).into();
        txn.guards.push(unchanged(&key, Some(catalog.secrets[secret].revision)));
    }
    let summary = if effects.is_empty() { "unchanged".to_owned() } else { effects.join(", ") };
    Ok((is_changed.then_some(txn), Change::new(name, summary, &versions)))
}

/// Whether a container has exited that is not declared to run only once. Docker Compose starts it again too.
fn has_exited_worker(catalog: &Catalog, name: &Name, record: &ServiceRecord, spec: &Spec) -> bool {
    matches!(&spec.workload, Workload::Container(it) if it.restart.condition != RestartCondition::Never)
        && !spec.job
        && !record.is_deploying()
        && catalog.replicas_of(name).any(|(_, it)| it.phase == Phase::Completed)
}

/// Also sets the version's cause, and its image if the tag is not resolved again.
fn reason_to_deploy(
    (record, target): (&ServiceRecord, &Version),
    version: &mut Version,
    changed: &[String],
    (options, tags): (&Options, &Tags),
) -> Option<String> {
    let image = template::image(&version.spec);
    let has_failed = record.is_deploying() && record.failure.is_some();
    let is_pulled = |(image, policy): &(String, PullPolicy)| {
        crate::images::id_of(image).is_none() && (options.pull || *policy == PullPolicy::Always)
    };
    let pulls = tags.is_refreshed(&version.spec) || image.as_ref().is_some_and(is_pulled);
    if !pulls && !has_failed && image == template::image(&target.spec) && target.image.is_some() {
        version.image.clone_from(&target.image);
        version.inspected = target.inspected;
    }
    let is_unpinned =
        target.spec.schedule.is_some() && target.image.is_none() && tags::movable(&target.spec).is_some();
    if !changed.is_empty() {
        Some(format!("update ({})", changed.join(", ")))
    } else if has_failed {
        Some("retry the failed deployment".to_owned())
    } else if options.force_recreate || (pulls && record.is_deploying()) {
        Some("recreate".to_owned())
    } else if (pulls || is_unpinned) && !record.is_deploying() {
        version.cause = Cause::Pull;
        Some(PULL.to_owned())
    } else {
        None
    }
}

/// Removes the stack's services that are no longer in its file, or warns about them.
fn orphans<'a>(
    catalog: &'a Catalog,
    Submission { stack, options }: &Submission,
    report: &mut Report,
) -> Result<(Vec<Txn>, Vec<&'a Name>), ApiError> {
    let (mut txns, mut removed) = (Vec::new(), Vec::new());
    for (name, record) in catalog.services.iter().filter(|(_, it)| it.stack == stack.name && !it.removing) {
        let is_one_off = catalog.target(name).is_some_and(|it| it.spec.one_off);
        if stack.services.contains_key(name) || options.inactive.contains(name) || is_one_off {
            continue;
        }
        if options.remove_orphans {
            let record = ServiceRecord { removing: true, keeps_versions: true, ..record.record.clone() };
            txns.push(write_service(catalog, name, record, None));
            report.changes.push(Change::new(name, "remove", &[]));
            removed.push(name);
            continue;
        }
        let warning = format!("service {name} is no longer in the file; add --remove-orphans to remove it");
        let written =
            catalog.target(name).into_iter().flat_map(|it| it.spec.volumes_of(1)).filter(|it| !it.read_only);
        for id in written.map(|volume| volumes::id(&stack.name, &volume)) {
            let mut new = stack.services.iter().filter(|(name, _)| !catalog.services.contains_key(name));
            if let Some((heir, _)) = new.find(|(_, it)| volumes::uses(&stack.name, &it.spec, &id)) {
                return Err(ApiError::new(
                    409,
                    format!("{warning}, because {heir} takes over its volume {id}"),
                ));
            }
        }
        report.warnings.push(warning);
    }
    Ok((txns, removed))
}

/// Merges transactions as far as the store allows. The first fails if another submission came in between,
/// which may have taken the same ports.
pub(super) fn merge(catalog: &Catalog, txns: Vec<Txn>) -> Vec<Txn> {
    if txns.is_empty() {
        return txns;
    }
    let key = Key::from(CatalogKey::Submissions);
    let mut merged =
        vec![Txn { guards: vec![unchanged(&key, catalog.submissions)], ops: vec![put(&key, vec![], None)] }];
    let bytes = |txn: &Txn| -> usize {
        txn.ops.iter().map(|op| if let Op::Put { value, .. } = op { value.len() } else { 0 }).sum()
    };
    for txn in txns {
        let last = merged.last_mut().expect("it starts with one");
        let count = (last.ops.len() + txn.ops.len()).max(last.guards.len() + txn.guards.len());
        if count <= MAX_TXN_OPS && bytes(last) + bytes(&txn) <= MAX_TXN_BYTES {
            last.append(txn);
        } else {
            merged.push(txn);
        }
    }
    merged
}
