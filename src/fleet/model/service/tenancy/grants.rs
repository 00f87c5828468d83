//! Grants: the shared resources that an operator lets deployers use in some projects, and the projects' limits.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::{fmt, str::FromStr};

use proa_base::projects::Pattern;
use serde::{Deserialize, Serialize};

use crate::service::catalog::Catalog;
use crate::service::network::Access;
use crate::service::records::CatalogKey;
use crate::service::{name::Name, ports::DYNAMIC, route::Location, store_prefixes::Prefix};
use crate::txn::{Txn, delete, json, put, unchanged};

/// The limit for the resources of one grant, which keeps its record below 1 MiB.
const MAX_RESOURCES: usize = 2000;

/// The record at `grants/PATTERN`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Grant {
    /// The resources that each matching project may use.
    pub resources: BTreeSet<Resource>,
    /// The limits for all matching projects together.
    pub limits: Limits,
}

/// Limits on the sum over all replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Limits {
    /// Thousandths of a CPU.
    pub cpu_millis: Option<u64>,
    /// Memory in bytes.
    pub memory_bytes: Option<u64>,
    /// The number of replicas.
    pub replicas: Option<u64>,
}

/// Something that does not belong to a project by its name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Resource {
    /// The host of routes.
    Host(Host),
    /// Published ports.
    Port(Ports),
    /// A network.
    Network(String),
    /// A DNS name on such a network.
    DnsName(String),
    /// A secret of the whole cluster.
    Secret(Name),
    /// A named volume.
    Volume(String),
    /// The name of an image from `fleetctl image load`.
    Image(String),
    /// A protected destination.
    Access(Access),
    /// A prefix to reserve in the store, or the start of such prefixes.
    StorePrefix(Prefix),
}

/// A host name, `*.DOMAIN` for all names below a domain, or `*` for the route that serves unknown hosts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Host(String);

/// A port or a range of ports, for TCP and UDP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ports(u16, u16);

/// The body of `PATCH /grants/PATTERN`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Change {
    /// The resources to grant.
    pub add: BTreeSet<Resource>,
    /// The resources to take back.
    pub remove: BTreeSet<Resource>,
    /// The limits to set. Zero removes one.
    pub limits: Limits,
}

impl Host {
    pub(super) fn of(location: &Location) -> Self {
        Self(location.host().unwrap_or("*").to_owned())
    }
}

impl TryFrom<String> for Host {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let (wildcard, name) = text.strip_prefix("*.").map_or(("", text.as_str()), |it| ("*.", it));
        let location = Location::new(name, "/").ok().filter(|it| wildcard.is_empty() || it.host().is_some());
        let invalid =
            || format!("invalid host {:?}: expected a DNS name, or *. and a domain", format!("{text:.60}"));
        location.map(|it| Self(format!("{wildcard}{}", Self::of(&it).0))).ok_or_else(invalid)
    }
}

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        text.to_owned().try_into()
    }
}

impl Ports {
    /// The ports that a submitted number may become: 0 lets the cluster choose.
    pub(super) fn of(published: u16) -> Self {
        if published == 0 { Self(*DYNAMIC.start(), *DYNAMIC.end()) } else { Self(published, published) }
    }

    fn range(self) -> RangeInclusive<u16> {
        self.0..=self.1
    }
}

impl FromStr for Ports {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let ports = first.parse().ok().zip(last.parse().ok()).map(|(first, last)| Self(first, last));
        let invalid = || {
            format!("invalid port {:?}: expected PORT or FIRST-LAST, from 1 to 65535", format!("{text:.60}"))
        };
        ports.filter(|it| it.0 > 0 && it.0 <= it.1).ok_or_else(invalid)
    }
}

impl Resource {
    /// Whether a grant of this includes `wanted`.
    pub fn covers(&self, wanted: &Self) -> bool {
        match (self, wanted) {
            (Self::Host(Host(own)), Self::Host(Host(other))) if own.starts_with("*.") => {
                other.ends_with(&own[1..])
            }
            (Self::Port(own), Self::Port(other)) => {
                own.range().contains(&other.0) && own.range().contains(&other.1)
            }
            (Self::StorePrefix(own), Self::StorePrefix(other)) => {
                other.to_string().starts_with(&own.to_string())
            }
            _ => self == wanted,
        }
    }
}

/// The flag of `proactl project grant`, with its value.
impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(Host(name)) if name.contains('*') => write!(f, "--host '{name}'"),
            Self::Host(Host(name)) => write!(f, "--host {name}"),
            Self::Port(Ports(first, last)) if first == last => write!(f, "--port {first}"),
            Self::Port(Ports(first, last)) => write!(f, "--port {first}-{last}"),
            Self::Network(name) => write!(f, "--network {}", quote(name)),
            Self::DnsName(name) => write!(f, "--dns-name {}", quote(name)),
            Self::Secret(name) => write!(f, "--secret {name}"),
            Self::Volume(name) => write!(f, "--volume {}", quote(name)),
            Self::Image(name) => write!(f, "--image {}", quote(name)),
            Self::Access(it) => write!(f, "--access {}", serde_json::json!(it).as_str().unwrap_or_default()),
            Self::StorePrefix(prefix) => write!(f, "--store-prefix {}", quote(&prefix.to_string())),
        }
    }
}

/// The object in the audit log.
impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Limits { cpu_millis, memory_bytes, replicas } = self.limits;
        let limits = [("cpu-millis", cpu_millis), ("memory-bytes", memory_bytes), ("replicas", replicas)];
        let words = (self.add.iter().map(|it| format!("grant {it}")))
            .chain(self.remove.iter().map(|it| format!("revoke {it}")))
            .chain(limits.into_iter().filter_map(|(name, it)| Some(format!("limit {name}={}", it?))));
        f.write_str(&Vec::from_iter(words).join(" "))
    }
}

/// A word for a shell. An operator pastes the command, and a deployer has chosen the word.
fn quote(word: &str) -> String {
    match word.chars().all(|it| it.is_ascii_alphanumeric() || "-_./:".contains(it)) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// The resources that are granted to a project.
pub fn of<'a>(catalog: &'a Catalog, project: &'a str) -> impl Iterator<Item = &'a Resource> {
    catalog.grants.iter().filter(|(pattern, _)| pattern.matches(project)).flat_map(|(_, it)| &it.resources)
}

/// Changes a grant, and returns the new one.
///
/// # Errors
/// A resource to remove is not in it, or it would be too large.
pub fn change(catalog: &Catalog, pattern: &Pattern, change: &Change) -> Result<(Vec<Txn>, Grant), String> {
    let old = catalog.grants.get(pattern);
    let mut grant = old.map(|it| it.record.clone()).unwrap_or_default();
    if let Some(absent) = change.remove.iter().find(|it| !grant.resources.remove(it)) {
        return Err(format!("{pattern} has no grant {absent}; see proactl project list"));
    }
    grant.resources.extend(change.add.iter().cloned());
    if grant.resources.len() > MAX_RESOURCES {
        return Err(format!("a project can have at most {MAX_RESOURCES} grants; use a range or a wildcard"));
    }
    let set = |new: Option<u64>, old| new.or(old).filter(|it| *it > 0);
    grant.limits = Limits {
        cpu_millis: set(change.limits.cpu_millis, grant.limits.cpu_millis),
        memory_bytes: set(change.limits.memory_bytes, grant.limits.memory_bytes),
        replicas: set(change.limits.replicas, grant.limits.replicas),
    };
    let key = CatalogKey::Grant(pattern.clone()).into();
    let op = if grant == Grant::default() { delete(&key) } else { put(&key, json(&grant), None) };
    Ok((vec![Txn { guards: vec![unchanged(&key, old.map(|it| it.revision))], ops: vec![op] }], grant))
}
