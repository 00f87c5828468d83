//! The boundary around the projects of a deployer.
//!
//! A submission is checked before it is planned, so that a refusal names Compose keys and reveals nothing about other
//! projects. Then the transactions of every command are checked again, by the records that they would write.

pub mod grants;
mod limits;
pub mod names;
pub mod privileges;
mod resources;
pub mod secrets;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use proa_base::cluster_version::Feature;
use proa_base::projects::Projects;

pub use proa_volume_model::operation::Operation;

use self::grants::Resource;
use self::resources::Project;
pub use self::volumes::{check_source, confine_operation, shows_operation, visible_volumes};
use super::catalog::Catalog;
use super::name::Name;
use super::records::{CatalogKey, replica_key};
use super::spec::{Stack, Workload};
use super::{features, template};
use crate::api::ApiError;
use crate::cluster::Cluster;
use crate::images::{Digest, id_of};
use crate::registry::{Entry, Event, Key, Revision};
use crate::txn::{Op, Txn};

/// Machines of version 0.2 would run a deployer's services without their restrictions.
pub const FEATURE: Feature<'static> = Feature { name: "a deployer's project", needs: features::SINCE };
/// The kinds of records, beside services and their versions, that the checks read.
pub const KINDS: [&str; 7] = ["grants", "names", "volumes", "volume-work", "disks", "machines", "secrets"];
/// The refusals that one message lists.
const MAX_LISTED: usize = 20;

/// A part of a service that a deployer cannot have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Its Compose key.
    pub key: &'static str,
    /// The cause.
    pub reason: String,
    /// The grant that would allow it.
    pub grant: Option<Resource>,
}

impl Refusal {
    fn of_grant(key: &'static str, stack: &Name, resource: Resource) -> Self {
        let reason = match &resource {
            Resource::Secret(name) => {
                format!(
                    "the project has no secret {name}; set one with fleetctl -p {stack} secret set {name}"
                )
            }
            other => format!(
                "{} is not granted",
                privileges::excerpt(other.to_string().trim_start_matches('-')).replace("\\'", "")
            ),
        };
        Self { key, reason, grant: Some(resource) }
    }
}

/// The part of an image's record that says who may use it.
#[derive(Clone, Debug, Default, serde::Deserialize)]
#[serde(default)]
pub struct ImageOwners {
    /// The projects for which a deployer has built it.
    pub projects: BTreeSet<Name>,
    /// The names under which an operator has loaded it.
    pub names: BTreeSet<String>,
}

/// The error for something outside the caller's projects.
pub fn denied(what: &str, projects: &Projects) -> ApiError {
    ApiError::new(403, format!("permission denied: {what} is not in this identity's projects, {projects}"))
}

/// Keeps an error about a conflict from naming another project's service.
pub fn conceal(catalog: &Catalog, error: ApiError, projects: &Projects) -> ApiError {
    let hide = |part: &str| {
        let (word, end) = part.split_at(part.trim_end_matches([' ', ',', ';', ':']).len());
        let is_other = word
            .parse()
            .ok()
            .and_then(|it: Name| catalog.services.get(&it))
            .is_some_and(|it| !has(projects, &it.stack));
        format!("{}{end}", if is_other { "another project" } else { word })
    };
    // A refusal has only the caller's own words.
    if error.code == 403 {
        error
    } else {
        ApiError::new(error.code, String::from_iter(error.message.split_inclusive(' ').map(hide)))
    }
}

fn has(projects: &Projects, stack: &Name) -> bool {
    projects.contains(stack.as_str())
}

/// Whether a service belongs to one of these projects.
pub fn shows_service(catalog: &Catalog, name: &str, projects: &Projects) -> bool {
    names::of_service(catalog, name).is_some_and(|it| has(projects, it))
}

/// Whether a unit is a replica of such a service. A plain unit may have the name of a replica.
pub fn shows_unit(catalog: &Catalog, unit: &str, projects: &Projects) -> bool {
    let key = unit.parse().ok().and_then(|it| replica_key(&it));
    key.is_some_and(|(name, number)| {
        let is_numbered = catalog.services.get(&name).is_some_and(|it| number <= it.last_instance);
        is_numbered && shows_service(catalog, name.as_str(), projects)
    })
}

/// The project that `fleetctl down` would change: the one with this name, or else that of the service.
pub fn project_of<'a>(catalog: &'a Catalog, name: &'a Name) -> &'a Name {
    let service = catalog.services.get(name).filter(|_| catalog.services_of(name).next().is_none());
    service.map_or(name, |it| &it.stack)
}

/// Checks that a deployer may change a project or enter its containers.
///
/// # Errors
/// 403 for another project, and for one with a privileged service: its volumes, secrets and network would be a way in.
pub fn check_project(catalog: &Catalog, stack: &Name, projects: &Projects) -> Result<(), ApiError> {
    if !has(projects, stack) {
        return Err(denied(&format!("the project {stack}"), projects));
    }
    let running = catalog.services_of(stack).flat_map(|(name, _)| {
        catalog
            .replicas_of(name)
            .filter_map(move |(_, it)| Some((name, &catalog.version(name, it.version)?.spec)))
    });
    let mut all = names::current(catalog, stack).chain(running);
    match all.find_map(|(name, spec)| Some((name, privileges::of(stack, spec).into_iter().next()?))) {
        Some((name, Refusal { key, reason, .. })) => Err(ApiError::new(
            403,
            format!(
                "permission denied: only an operator can change or enter the project {stack}, because of its service \
                 {name}: {key}: {reason}; an operator can deploy it without that, or move that service to another project"
            ),
        )),
        None => Ok(()),
    }
}

/// The parts of a submission that a deployer cannot have. `images` has the records of the cluster's images in it.
pub fn refusals<'a>(
    catalog: &Catalog,
    stack: &'a Stack,
    images: &BTreeMap<Digest, ImageOwners>,
    is_dry_run: bool,
) -> Vec<(&'a Name, Refusal)> {
    let (project, siblings) = (Project::of(catalog, &stack.name), BTreeSet::from_iter(stack.services.keys()));
    let versions = catalog.services_of(&stack.name).flat_map(|(name, _)| catalog.versions_of(name));
    let deployed = BTreeSet::from_iter(versions.filter_map(|(_, it)| id_of(&template::image(&it.spec)?.0)));
    let check_owner = |id: Digest| {
        // A dry run names the images that it would build.
        let ImageOwners { projects, names } =
            images.get(&id).cloned().or((!is_dry_run).then(Default::default))?;
        let loaded = Vec::from_iter(names.into_iter().map(Resource::Image));
        if projects.contains(&stack.name) || deployed.contains(&id) || loaded.iter().any(|it| project.has(it))
        {
            return None;
        }
        Some(Refusal {
            key: "image",
            reason: format!("{id:.12} was not built for this project"),
            grant: None,
        })
    };
    let check = |(name, definition): (&'a Name, &super::spec::Definition)| {
        let mut all = privileges::of(&stack.name, &definition.spec);
        if let Workload::Container(container) = &definition.spec.workload {
            all.extend(privileges::check_image(container).err());
            all.extend(id_of(&container.image).and_then(check_owner));
        }
        all.extend(privileges::check_confidential(&definition.confidential).err());
        all.extend(project.check(name, &definition.spec, &siblings));
        all.into_iter().map(move |it| (name, it))
    };
    stack.services.iter().flat_map(check).collect()
}

/// Turns refusals into one error, with the command that grants what can be granted.
///
/// # Errors
/// 403 unless there are none.
pub fn refuse(stack: &Name, mut refusals: Vec<(&Name, Refusal)>) -> Result<(), ApiError> {
    refusals.dedup();
    if refusals.is_empty() {
        return Ok(());
    }
    let mut lines = vec![format!("permission denied: a deployer cannot deploy this in the project {stack}")];
    let describe = |(name, it): &(&Name, Refusal)| format!("service {name}: {}: {}", it.key, it.reason);
    lines.extend(refusals.iter().take(MAX_LISTED).map(describe));
    lines.extend((refusals.len() > MAX_LISTED).then(|| format!("and {} more", refusals.len() - MAX_LISTED)));
    let grants = BTreeSet::from_iter(refusals.iter().filter_map(|it| Some(it.1.grant.as_ref()?.to_string())));
    if !grants.is_empty() {
        let flags = Vec::from_iter(grants.into_iter().take(MAX_LISTED)).join(" ");
        lines.push(format!("an operator can grant that with: proactl project grant {stack} {flags}"));
    }
    if refusals.iter().any(|it| it.1.grant.is_none()) {
        let what = if refusals.iter().any(|it| it.1.grant.is_some()) { "the rest" } else { "that" };
        lines.push(format!(
            "no grant allows {what}; change the file, or have an operator deploy it as another project"
        ));
    }
    Err(ApiError::new(403, lines.join("\n")))
}

/// Makes a command fail if another one has come in between, with which it could exceed a limit.
pub fn serialize(catalog: &Catalog, txns: Vec<Txn>) -> Vec<Txn> {
    let key = Key::from(CatalogKey::Submissions).to_string();
    let is_serial = txns
        .first()
        .is_some_and(|it| it.ops.iter().any(|op| matches!(op, Op::Put { key: own, .. } if *own == key)));
    if is_serial { txns } else { super::submit::merge(catalog, txns) }
}

/// Checks the transactions of a deployer's command.
///
/// # Errors
/// 403 if they write a record of another project, deploy what a deployer cannot, or exceed a limit.
pub fn check_changes(before: &Cluster, txns: &[Txn], projects: &Projects) -> Result<(), ApiError> {
    let (mut after, ops) = (before.clone(), txns.iter().flat_map(|it| &it.ops));
    for op in ops.clone() {
        after.apply(match op.clone() {
            Op::Put { key, value, .. } => {
                Event::Put(Entry { key, value, create_revision: Revision(1), mod_revision: Revision(1) })
            }
            Op::Delete { key } => Event::Delete { key },
        });
    }
    let (old, new, mut stacks) = (before.catalog(), after.catalog(), BTreeSet::new());
    for op @ (Op::Put { key, .. } | Op::Delete { key }) in ops {
        let outside = || denied("a record that this would change", projects);
        let Ok(Key::Catalog(key)) = key.parse() else { return Err(outside()) };
        let both = [old, new].into_iter();
        let owners: Vec<Option<Name>> = match &key {
            CatalogKey::Service(name) | CatalogKey::Version(name, _) => {
                let current = both.filter_map(|it| it.services.get(name)).map(|it| &it.stack);
                let all =
                    Vec::from_iter(current.chain(names::of_service(old, name.as_str())).cloned().map(Some));
                if all.is_empty() && matches!(op, Op::Put { .. }) { vec![None] } else { all }
            }
            CatalogKey::Release(stack, _) => vec![Some(stack.clone())],
            CatalogKey::Secret(name) => vec![secrets::project_of(name).and_then(|it| it.parse().ok())],
            CatalogKey::Volume(id) => {
                both.filter_map(|it| it.volumes.get(id)).map(|it| it.stack.clone()).collect()
            }
            CatalogKey::Name(kind, name) => both
                .filter_map(|it| it.names.get(&(*kind, name.clone())))
                .map(|it| Some(it.stack.clone()))
                .collect(),
            CatalogKey::Operation(id) => volumes::check_operation(before, new.operations.get(id), projects)?,
            CatalogKey::Disk(machine) => volumes::owners_of_verdicts(old, new, *machine),
            // A new one has a random ID.
            CatalogKey::Envelope(_) if matches!(op, Op::Put { .. }) => Vec::new(),
            // The caller has checked the host.
            CatalogKey::Order(_) | CatalogKey::Submissions => Vec::new(),
            CatalogKey::Envelope(_)
            | CatalogKey::Replica(..)
            | CatalogKey::Survey
            | CatalogKey::Lock(_)
            | CatalogKey::Timer(_)
            | CatalogKey::StorePrefixes
            | CatalogKey::Grant(_) => vec![None],
        };
        for owner in owners {
            stacks.insert(owner.filter(|it| has(projects, it)).ok_or_else(outside)?);
        }
    }
    for stack in &stacks {
        check_project(old, stack, projects)?;
        let (project, siblings) =
            (Project::of(old, stack), BTreeSet::from_iter(new.services_of(stack).map(|it| it.0)));
        let changed = siblings.iter().filter_map(|name| {
            let spec = &new.target(name)?.spec;
            old.target(name).is_none_or(|it| it.spec != *spec).then_some((*name, spec))
        });
        let all = changed.flat_map(|(name, spec)| {
            let own = privileges::of(stack, spec).into_iter().chain(project.check(name, spec, &siblings));
            own.map(move |it| (name, it))
        });
        refuse(stack, all.collect())?;
        limits::check(before, &after, stack).map_err(|it| ApiError::new(403, it))?;
    }
    Ok(())
}
