//! The records of the cluster's own images, the machines that build and keep them, and their garbage collection.
//!
//! The keepers of the store's snapshots also keep all images, so each of them can write a complete backup.

pub mod builds;
pub mod job;
pub mod registry;
pub mod routes;
pub mod tenancy;

use std::collections::{BTreeMap, BTreeSet};

use proa_fleet_model::images::{Chain, Digest, id_of};
use proa_fleet_model::{service::catalog::Catalog, service::name::Name, service::spec::Workload};
use proa_machine_api::inventory::{Machine, replicas};
use serde::{Deserialize, Serialize};

/// The machines that must have an image before a build or load succeeds.
pub const MIN_COPIES: usize = 2;
/// The time for which an image stays without a version or a name, and a blob without an image. It covers the gap
/// between a build and its deployment.
pub const GRACE_S: u64 = 3600;
/// The time for which a machine keeps an image that has no record, in case the store is about to be restored.
const ORPHAN_S: u64 = 86_400;
/// The inputs that are remembered for one image.
const MAX_SOURCES: usize = 20;

/// The record of an image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Image {
    /// The repository of its reference.
    pub repository: String,
    /// The size of its blobs.
    pub size_bytes: u64,
    /// The time of its last build, load or reuse.
    pub used_unix_s: u64,
    /// The digests of the build inputs that have produced it, oldest first.
    pub sources: Vec<Digest>,
    /// The names under which it was loaded. They keep it without a version.
    pub names: BTreeSet<String>,
    /// The IDs of the machines that have all of its blobs.
    pub holders: BTreeSet<String>,
    /// The services for which it was built.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub builds: BTreeMap<Name, builds::Note>,
    /// The projects for which a deployer has built it.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub projects: BTreeSet<Name>,
}

/// The machines that are asked for a copy or a build before giving up.
pub const MAX_CANDIDATES: usize = 10;
/// The machines that are asked for a copy at once: the keepers of a usual cluster.
const CONCURRENT_COPIES: usize = 3;

/// The records by image ID.
pub type Images = BTreeMap<Digest, Image>;

/// An image in `GET /v1/images`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Listed {
    /// Its ID.
    pub id: Digest,
    /// Its record.
    #[serde(flatten)]
    pub image: Image,
    /// The holders that are alive.
    pub copies: usize,
    /// The services with a version that refers to it.
    pub services: BTreeSet<Name>,
}

impl Listed {
    /// Whether it must not be lost.
    pub fn is_needed(&self) -> bool {
        !self.services.is_empty() || !self.image.names.is_empty()
    }
}

/// Gives an image a build input and names, and takes those from all others.
pub fn claim(images: &mut Images, id: &Digest, source: Option<&Digest>, names: &[String]) {
    for (other, image) in images {
        image.sources.retain(|it| Some(it) != source);
        image.names.retain(|it| !names.contains(it));
        if other == id {
            image.sources.extend(source.cloned());
            image.sources.drain(..image.sources.len().saturating_sub(MAX_SOURCES));
            image.names.extend(names.iter().cloned());
        }
    }
}

/// The services whose versions refer to each image.
pub fn users(catalog: &Catalog) -> BTreeMap<Digest, BTreeSet<Name>> {
    let mut all: BTreeMap<_, BTreeSet<Name>> = BTreeMap::new();
    for ((service, _), version) in &catalog.versions {
        if let Workload::Container(container) = &version.spec.workload
            && let Some(id) = id_of(&container.image)
        {
            all.entry(id).or_default().insert(service.clone());
        }
    }
    all
}

/// The machines that can hold images.
#[derive(Clone, Debug, Default)]
pub struct Machines {
    /// All of them.
    pub known: Vec<Machine>,
    /// The IDs of those that are alive.
    pub alive: BTreeSet<String>,
}

impl Machines {
    /// Whether a machine keeps all images.
    pub fn is_keeper(&self, id: &str) -> bool {
        replicas(&self.known).iter().any(|it| it.id == id)
    }

    /// The machines that are alive: the keepers, and then those that can stand in for them.
    pub fn for_copies(&self) -> Vec<&Machine> {
        let keepers = replicas(&self.known);
        let others = self.known.iter().filter(|it| !keepers.contains(it));
        keepers.iter().copied().chain(others).filter(|it| self.alive.contains(&it.id)).collect()
    }

    /// The machines that may build a repository, in an order that keeps it with its layer cache.
    pub fn for_build(&self, repository: &str) -> Vec<&Machine> {
        let label = |it: &Machine| it.metadata.get("builder").map(|it| it == "true");
        let has_builders = self.known.iter().any(|it| label(it) == Some(true));
        let mut all = self.for_copies();
        all.retain(|it| label(it).unwrap_or(!has_builders));
        all.sort_by_cached_key(|it| Digest::of(format!("{repository} {}", it.id).as_bytes()));
        all
    }

    /// The holders of an image that are alive.
    pub fn copies(&self, image: &Image) -> usize {
        image.holders.intersection(&self.alive).count()
    }

    /// Whether an image has too few copies, although another machine could hold one.
    pub fn lacks_copies(&self, image: &Image) -> bool {
        self.copies(image) < MIN_COPIES.min(self.alive.len())
    }

    /// The number of copies that an image lacks, and the machines to ask for one. A group is asked at once, and
    /// only while copies are missing: all keepers need the image anyway, but a stand-in does not.
    pub fn plan_copies(&self, image: &Image) -> (usize, Vec<Vec<&Machine>>) {
        let candidates = self.for_copies().into_iter().filter(|machine| !image.holders.contains(&machine.id));
        let (keepers, others): (Vec<_>, Vec<_>) =
            candidates.take(MAX_CANDIDATES).partition(|machine| self.is_keeper(&machine.id));
        let groups = keepers.chunks(CONCURRENT_COPIES).chain(others.chunks(1)).map(<[_]>::to_vec).collect();
        (MIN_COPIES.min(self.alive.len()).saturating_sub(self.copies(image)), groups)
    }

    /// Removes the holders that are retired, and the stand-ins once enough keepers have the image.
    pub fn release(&self, image: &mut Image) {
        let kept = image.holders.intersection(&self.alive).filter(|it| self.is_keeper(it)).count();
        image.holders.retain(|id| {
            if kept >= MIN_COPIES { self.is_keeper(id) } else { self.known.iter().any(|it| it.id == *id) }
        });
    }
}

impl Image {
    /// Whether the record goes if no version refers to it.
    pub fn has_expired(&self, now_unix_s: u64) -> bool {
        self.names.is_empty() && now_unix_s > self.used_unix_s.saturating_add(GRACE_S)
    }
}

/// An image that a machine has used.
pub struct Local {
    /// The seconds since its last use.
    pub age_s: u64,
    /// Its blobs, unless its documents are missing.
    pub chain: Option<Chain>,
}

/// The images whose blobs a machine no longer keeps.
pub fn unused<'a>(
    local: &'a BTreeMap<Digest, Local>,
    images: &Images,
    machine: &str,
    is_short_of_space: bool,
) -> Vec<&'a Digest> {
    let is_unused = |(root, it): &(&Digest, &Local)| match images.get(root) {
        Some(image) => !image.holders.contains(machine) && it.age_s > GRACE_S,
        None => it.age_s > if is_short_of_space { GRACE_S } else { ORPHAN_S },
    };
    local.iter().filter(is_unused).map(|(root, _)| root).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Machines `a` to `e`, of which the first three are members.
    fn machines(alive: &str) -> Machines {
        let machine = |id: char| Machine {
            id: id.into(),
            port: 1,
            member: (id < 'd').then(String::new),
            ..Machine::default()
        };
        Machines {
            known: ('a'..='e').map(machine).collect(),
            alive: alive.chars().map(String::from).collect(),
        }
    }

    fn held(by: &str) -> Image {
        Image { holders: by.chars().map(String::from).collect(), ..Image::default() }
    }

    #[test]
    fn a_stand_in_keeps_its_copy_until_two_keepers_that_are_alive_have_one() {
        for (alive, holders, want, lacks) in [
            ("abcde", "abd", "ab", false),
            ("acde", "abd", "abd", false),
            ("acde", "abz", "ab", true),
            ("a", "a", "a", false),
        ] {
            let (machines, mut image) = (machines(alive), held(holders));
            machines.release(&mut image);
            assert_eq!((&image, machines.lacks_copies(&image)), (&held(want), lacks), "{alive} {holders}");
        }
    }

    #[test]
    fn keepers_are_asked_together_and_stand_ins_one_by_one() {
        for (alive, holders, want) in
            [("abcde", "d", "1: abc e"), ("ade", "a", "1: d e"), ("abc", "ab", "0: c"), ("a", "a", "0: ")]
        {
            let machines = machines(alive);
            let (missing, groups) = machines.plan_copies(&held(holders));
            let groups = Vec::from_iter(
                groups.iter().map(|group| String::from_iter(group.iter().map(|it| it.id.as_str()))),
            );
            assert_eq!(format!("{missing}: {}", groups.join(" ")), want);
        }
    }

    #[test]
    fn builds_stay_on_their_machine_and_obey_the_metadata() {
        let ids = |machines: &Machines| {
            String::from_iter(machines.for_build("web").iter().map(|it| it.id.as_str()))
        };
        let all = ids(&machines("abcde"));
        assert_eq!(ids(&machines(&all[..3])), all[..3]);
        for (value, want) in [("true", "d".to_owned()), ("false", all.replace('d', ""))] {
            let mut machines = machines("abcde");
            machines.known[3].metadata.insert("builder".into(), value.into());
            assert_eq!(ids(&machines), want);
        }
    }

    #[test]
    fn a_machine_keeps_what_it_holds_and_what_a_restore_may_need() {
        let id = Digest::of(b"");
        #[rustfmt::skip]
        let cases = [
            ("a holder",           Some("a"), u64::MAX,     true,  false),
            ("just fetched",       Some("b"), GRACE_S,      true,  false),
            ("only a cache",       Some("b"), GRACE_S + 1,  false, true),
            ("the store is empty", None,      ORPHAN_S,     false, false),
            ("the disk is full",   None,      GRACE_S + 1,  true,  true),
            ("removed",            None,      ORPHAN_S + 1, false, true),
        ];
        for (name, holders, age_s, is_short, want) in cases {
            let local = BTreeMap::from([(id.clone(), Local { age_s, chain: None })]);
            let images = holders.map(|it| (id.clone(), held(it))).into_iter().collect();
            assert_eq!(!unused(&local, &images, "a", is_short).is_empty(), want, "{name}");
        }
    }
}
