//! The owners of the names that all projects share: those of services, volumes and networks.
//!
//! A prefix does not settle that: `shop-a-web` may be `a-web` of `shop`, or `web` of `shop-a`. Logs, old versions and
//! backups outlast a name's use, so the first project keeps its claim afterwards.

use std::collections::BTreeSet;

use proa_base::projects::Projects;
use proa_volume_model::source::{self, STACKS_DIRECTORY};
use serde::{Deserialize, Serialize};

use crate::service::catalog::Catalog;
use crate::service::container::MountSource;
use crate::service::name::Name;
use crate::service::records::CatalogKey;
use crate::service::spec::{Spec, Stack};
use crate::service::stateful::{MAX_REPLICAS, own_source};
use crate::txn::{MAX_TXN_OPS, Txn, json, put};

/// A namespace of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum Kind {
    Service,
    Volume,
    Network,
}

/// The record at `names/KIND/NAME`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Claim {
    /// The project.
    pub stack: Name,
    /// Whether a deployer has made it.
    pub is_confined: bool,
}

impl Kind {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Service, Self::Volume, Self::Network];

    /// Its part of a key.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Service => "service",
            Self::Volume => "volume",
            Self::Network => "network",
        }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.as_str() == text)
    }

    /// Whether Compose would give a project this name.
    pub(super) fn has_prefix(self, name: &str, stack: &str) -> bool {
        name.strip_prefix(stack)
            .is_some_and(|it| it.starts_with(if self == Self::Service { '-' } else { '_' }))
    }
}

/// The versions that a project runs or deploys.
pub(super) fn current<'a>(
    catalog: &'a Catalog,
    stack: &'a Name,
) -> impl Iterator<Item = (&'a Name, &'a Spec)> {
    catalog.services_of(stack).flat_map(move |(name, record)| {
        let numbers = record.stable.filter(|it| *it != record.target).into_iter().chain([record.target]);
        numbers.filter_map(move |it| Some((name, &catalog.version(name, it)?.spec)))
    })
}

/// The named volumes that a service mounts or pins, as its file has them.
pub(super) fn named_volumes(spec: &Spec) -> BTreeSet<&str> {
    let mounted = spec.mounts().iter().filter_map(|it| match &it.source {
        MountSource::Volume { name, .. } => Some(name),
        MountSource::Host { .. } | MountSource::Shipped(_) | MountSource::Secret(..) => None,
    });
    let all = mounted.chain(spec.volumes.iter().map(|it| &it.source));
    all.filter(|it| !it.starts_with('/')).map(String::as_str).collect()
}

/// The names that one of them has in all slots.
pub(super) fn in_all_slots(spec: &Spec, volume: &str) -> Vec<String> {
    match spec.stateful {
        true => (1..=MAX_REPLICAS).map(|slot| own_source(volume, slot)).collect(),
        false => vec![volume.to_owned()],
    }
}

fn claim<'a>(catalog: &'a Catalog, kind: Kind, name: &str) -> Option<&'a Claim> {
    catalog.names.get(&(kind, name.parse().ok()?)).map(|it| &it.record)
}

/// The project of a service, also of one that has been removed.
pub fn of_service<'a>(catalog: &'a Catalog, name: &str) -> Option<&'a Name> {
    let current = catalog.services.get(&name.parse().ok()?).map(|it| &it.stack);
    current.or_else(|| Some(&claim(catalog, Kind::Service, name)?.stack))
}

/// The project of a network that has been used.
pub(super) fn of_network<'a>(catalog: &'a Catalog, name: &str) -> Option<&'a Name> {
    let users =
        catalog.services.values().filter(|it| it.network.networks.contains_key(name)).map(|it| &it.stack);
    let named =
        users.filter(|it| Kind::Network.has_prefix(name, it.as_str())).max_by_key(|it| it.as_str().len());
    claim(catalog, Kind::Network, name).map(|it| &it.stack).or(named)
}

/// The state of a volume's name or a directory's path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner<'a> {
    /// The project with this name has it.
    Project(&'a str),
    /// It exists, and belongs to no project.
    Machine,
    /// Nothing has had that name.
    Nobody,
}

/// The owner of a volume or directory.
pub fn of_volume<'a>(catalog: &'a Catalog, name: &'a str) -> Owner<'a> {
    if let Some(path) = name.strip_prefix('/') {
        let is_plain = source::is_removable(name) && path.split('/').all(|it| !matches!(it, "" | "."));
        // A stateful replica has its slot after the project's name.
        let project = name.get(STACKS_DIRECTORY.len() + 1..).and_then(|it| it.split(['/', '.']).next());
        return project.filter(|_| is_plain).map_or(Owner::Machine, Owner::Project);
    }
    let copies = Vec::from_iter(catalog.disks.values().filter_map(|it| it.copies.get(name)));
    if copies.iter().any(|it| it.device().is_some()) {
        return Owner::Machine;
    }
    let pinned = catalog.volumes.values().filter(|it| it.source == name).find_map(|it| it.stack.as_ref());
    let recorded = pinned.or_else(|| Some(&claim(catalog, Kind::Volume, name)?.stack)).map(Name::as_str);
    let used = recorded.or_else(|| copies.iter().find_map(|it| Some(it.identity.stacks.first()?.as_str())));
    used.map_or(if copies.is_empty() { Owner::Nobody } else { Owner::Machine }, Owner::Project)
}

/// The one of some projects that has a volume or directory, or would have a new one of that name.
pub fn project_of_volume<'a>(catalog: &'a Catalog, name: &'a str, projects: &Projects) -> Option<&'a str> {
    match of_volume(catalog, name) {
        Owner::Project(project) => Some(project).filter(|it| projects.contains(it)),
        Owner::Machine => None,
        Owner::Nobody => name.match_indices('_').map(|(at, _)| &name[..at]).find(|it| projects.contains(it)),
    }
}

/// The names that a submission takes by its prefix. A one-off job has a random one.
fn taken(stack: &Stack) -> BTreeSet<(Kind, Name)> {
    let all = stack.services.iter().flat_map(|(name, it)| {
        let service = (!it.spec.one_off).then_some((Kind::Service, name.as_str()));
        let networks = it.spec.network.networks.keys().map(|it| (Kind::Network, it.as_str()));
        networks.chain(named_volumes(&it.spec).into_iter().map(|it| (Kind::Volume, it))).chain(service)
    });
    let own = all.filter(|(kind, name)| kind.has_prefix(name, stack.name.as_str()));
    own.filter_map(|(kind, name)| Some((kind, name.parse().ok()?))).collect()
}

/// Records names that have no owner yet.
pub(super) fn record(catalog: &Catalog, claim: &Claim, names: BTreeSet<(Kind, Name)>) -> Vec<Txn> {
    let is_new = |it: &(Kind, Name)| {
        // An operator may give the name of a removed service to another project.
        catalog.names.get(it).is_none_or(|old| it.0 == Kind::Service && old.stack != claim.stack)
    };
    let write = |(kind, name)| put(&CatalogKey::Name(kind, name).into(), json(claim), None);
    let ops = Vec::from_iter(names.into_iter().filter(is_new).map(write));
    ops.chunks(MAX_TXN_OPS).map(|it| Txn { guards: Vec::new(), ops: it.to_vec() }).collect()
}

/// The transactions that record a submission's names.
///
/// # Errors
/// A deployer of another project has taken the name of one of its volumes or networks first.
pub fn claim_all(catalog: &Catalog, stack: &Stack, is_confined: bool) -> Result<Vec<Txn>, String> {
    let mut names = taken(stack);
    for key @ (kind, name) in names.iter().filter(|it| it.0 != Kind::Service && !is_confined) {
        if let Some(other) = catalog.names.get(key).filter(|it| it.is_confined && it.stack != stack.name) {
            let kind = kind.as_str();
            return Err(format!(
                "the {kind} {name} belongs to the project {}; give this one another name",
                other.stack
            ));
        }
    }
    // A granted name of another project stays with that project.
    names.retain(|(kind, name)| match kind {
        Kind::Service => true,
        Kind::Network => of_network(catalog, name.as_str()).is_none_or(|it| *it == stack.name),
        Kind::Volume => {
            [Owner::Nobody, Owner::Project(stack.name.as_str())].contains(&of_volume(catalog, name.as_str()))
        }
    });
    Ok(record(catalog, &Claim { stack: stack.name.clone(), is_confined }, names))
}
