//! The choice of a machine for a replica.

use std::collections::{BTreeMap, BTreeSet};

use proa_base::ids::MachineId;

use super::records::Phase;
use super::spec::{Attribute, Constraint, Placement, Resources};
use super::volumes::site::Site;
use crate::cluster::Cluster;
use crate::glob::Glob;
use crate::registry::Host;
use crate::suspicion::Standing;
use crate::world::Search;

/// The reason why a machine cannot take a replica. Of several, the last variant is the one to report.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(super) enum Unfit {
    #[error("no eligible machine runs Proa 0.2 or later")]
    Unsupported,
    #[error("no machine meets the constraint {0}")]
    Constraint(String),
    #[error("every eligible machine already has another replica; add a machine, or scale the service down")]
    Peer,
    #[error("every eligible machine lacks its data or has an old copy; see fleetctl list-volumes")]
    Data,
    #[error("every eligible machine is unreachable")]
    Unreachable,
    #[error("every eligible machine is cordoned or degraded")]
    Closed,
    #[error("every eligible machine already has the maximum of {0} per machine")]
    Crowded(u32),
    #[error("no eligible machine has {0} unreserved")]
    Resources(String),
    #[error("it has recently failed on every eligible machine, and will be tried again")]
    Failed,
}

/// The machines that can run replicas, with their load including this plan's decisions.
pub(super) struct Machines<'a> {
    cluster: &'a Cluster,
    index: &'a mut MachineIndex,
    search: Search,
}

/// The part of [`Machines`] that outlasts a plan.
#[derive(Clone, Debug, Default)]
pub(super) struct MachineIndex {
    all: BTreeMap<MachineId, Machine>,
    by_load: BTreeSet<(usize, MachineId)>,
    /// The machines whose entries may differ from the registry.
    pub stale: BTreeSet<MachineId>,
}

#[derive(Clone, Debug)]
struct Machine {
    host: Host,
    is_supported: bool,
    metadata: BTreeMap<String, String>,
    reserved: Resources,
    units: usize,
}

/// A replica that needs a machine.
pub(super) struct Request<'a> {
    pub placement: &'a Placement,
    /// The constraints of services that share its volumes.
    pub shared: &'a [&'a Constraint],
    /// The only machine to consider. A cordon does not exclude it.
    pub only: Option<MachineId>,
    /// The number of the service's other slots on each machine.
    pub siblings: &'a BTreeMap<MachineId, u32>,
    /// The number of its replicas on each machine, including those that are stopping.
    pub present: &'a BTreeMap<MachineId, u32>,
    /// The machine of the replica that it replaces, which wins ties.
    pub home: Option<MachineId>,
    /// That replica's reservation, if it stops first.
    pub freed: Option<Resources>,
    pub avoided: &'a [MachineId],
    pub site: &'a Site,
}

impl Machine {
    fn of(cluster: &Cluster, id: MachineId) -> Option<Self> {
        let catalog = cluster.catalog();
        let record = cluster.machines().get(&id)?.as_ref()?;
        let (host, is_supported) = (record.host.clone()?, record.is_supported());
        let units = cluster.units_on(id).filter(|unit| catalog.replica(unit).is_none()).count();
        let mut machine = Self {
            host,
            is_supported,
            metadata: cluster.machine_metadata(id)?,
            reserved: Resources::default(),
            units,
        };
        for key in catalog.replicas_on.get(&id).into_iter().flatten() {
            let replica = &catalog.replicas[key];
            if replica.phase != Phase::Completed {
                machine.add(
                    catalog
                        .version(&key.0, replica.version)
                        .map(|it| it.spec.placement.reserve)
                        .unwrap_or_default(),
                );
            }
        }
        Some(machine)
    }

    fn add(&mut self, reserve: Resources) {
        self.reserved.cpu_millis = self.reserved.cpu_millis.saturating_add(reserve.cpu_millis);
        self.reserved.memory_bytes = self.reserved.memory_bytes.saturating_add(reserve.memory_bytes);
        self.units += 1;
    }
}

impl<'a> Machines<'a> {
    /// Brings the stale entries of an index up to date.
    pub fn new(cluster: &'a Cluster, index: &'a mut MachineIndex, search: Search) -> Self {
        for id in std::mem::take(&mut index.stale) {
            if let Some(old) = index.all.remove(&id) {
                index.by_load.remove(&(old.units, id));
            }
            if let Some(new) = Machine::of(cluster, id) {
                index.by_load.insert((new.units, id));
                index.all.insert(id, new);
            }
        }
        Self { cluster, index, search }
    }

    /// Accounts for one more replica.
    pub fn add(&mut self, id: MachineId, reserve: Resources) {
        self.change(id, |machine| machine.add(reserve));
    }

    /// Accounts for a replica that leaves. Its reservation stays until it has stopped.
    pub fn remove_unit(&mut self, id: MachineId) {
        self.change(id, |machine| machine.units -= 1);
    }

    fn change(&mut self, id: MachineId, change: impl FnOnce(&mut Machine)) {
        let MachineIndex { all, by_load, stale } = &mut *self.index;
        if let Some(machine) = all.get_mut(&id) {
            by_load.remove(&(machine.units, id));
            change(machine);
            by_load.insert((machine.units, id));
            stale.insert(id);
        }
    }

    /// The number of a machine's units.
    pub fn load(&self, id: MachineId) -> usize {
        self.index.all.get(&id).map_or(0, |it| it.units)
    }

    /// The lowest load of any machine but these.
    pub fn lightest(&self, excluded: &[MachineId]) -> Option<usize> {
        self.index.by_load.iter().find(|(_, id)| !excluded.contains(id)).map(|it| it.0)
    }

    pub fn ids(&self) -> Vec<MachineId> {
        self.index.all.keys().copied().collect()
    }

    pub fn is_open(&self, id: MachineId) -> bool {
        !self.cluster.cordons().contains_key(&id)
            && self.cluster.degradation(id).is_none()
            && !self.cluster.is_unreachable(id)
    }

    /// Checks the conditions that must hold for as long as a replica runs on a machine.
    pub fn check<'c>(
        &self,
        id: MachineId,
        constraints: impl IntoIterator<Item = &'c Constraint>,
    ) -> Result<(), Unfit> {
        let machine = self.index.all.get(&id).ok_or(Unfit::Unsupported)?;
        let matches = |attribute: &Attribute, value: &String| match attribute {
            Attribute::Id => id.to_string().starts_with(value),
            Attribute::Hostname => machine.host.name.eq_ignore_ascii_case(value),
            Attribute::Metadata(key) => machine.metadata.get(key) == Some(value),
            Attribute::Unit => Glob::new(value).is_ok_and(|glob| {
                let mut units = self.cluster.schedule().get(&id).into_iter().flat_map(BTreeMap::keys);
                units.any(|unit| glob.matches(unit.as_str()))
            }),
        };
        let is_violated =
            |it: &&Constraint| it.values.iter().any(|value| matches(&it.attribute, value)) == it.negated;
        constraints.into_iter().find(is_violated).map_or(Ok(()), |it| Err(Unfit::Constraint(describe(it))))
    }

    /// A function from a machine to the number of siblings in each of its failure domains, ending with the
    /// machine itself.
    pub fn crowding(
        &self,
        spread: &[String],
        siblings: &BTreeMap<MachineId, u32>,
    ) -> impl Fn(MachineId) -> Vec<u32> {
        let domain = move |id: MachineId, level: usize| {
            (level, self.index.all.get(&id).and_then(|machine| machine.metadata.get(&spread[level])))
        };
        let mut counts: BTreeMap<_, u32> = BTreeMap::new();
        for level in 0..spread.len() {
            siblings.iter().for_each(|(id, count)| *counts.entry(domain(*id, level)).or_default() += count);
        }
        move |id| {
            let domains = (0..spread.len()).map(|level| counts.get(&domain(id, level)));
            domains.chain([siblings.get(&id)]).map(|count| count.copied().unwrap_or(0)).collect()
        }
    }

    /// The least crowded machine that fits, and of those the one with the fewest units. An unreliable one comes last.
    pub fn choose(&self, request: &Request) -> Result<MachineId, Unfit> {
        let crowding = self.crowding(&request.placement.spread, request.siblings);
        let others = self.index.by_load.iter().map(|(_, id)| *id).take_while(|_| request.only.is_none());
        let (mut best, mut nearest) = (None, Unfit::Unsupported);
        for id in request.only.or(request.home).into_iter().chain(others) {
            let Some(machine) = self.index.all.get(&id) else { continue };
            if let Err(unfit) = self.fits(id, machine, request) {
                nearest = nearest.max(unfit);
                continue;
            }
            let is_unreliable = self.cluster.standing(id) == Standing::Unreliable;
            let score = (is_unreliable, crowding(id), request.home != Some(id), machine.units, id);
            // The candidates come in the order of the other criteria, so none can be better.
            if self.search == Search::Pruned && !is_unreliable && score.1.iter().all(|count| *count == 0) {
                return Ok(id);
            }
            best = best.into_iter().chain([score]).min();
        }
        best.map(|(.., id)| id).ok_or(nearest)
    }

    fn fits(&self, id: MachineId, machine: &Machine, request: &Request) -> Result<(), Unfit> {
        let Placement { constraints, max_per_machine, reserve, .. } = request.placement;
        self.check(id, constraints.iter().chain(request.shared.iter().copied()))?;
        if request.site.peers.as_ref().is_some_and(|peers| peers.contains(&id)) {
            return Err(Unfit::Peer);
        }
        if request.only.is_none() && !machine.is_supported {
            return Err(Unfit::Unsupported);
        }
        if !request.site.allows(id) {
            return Err(Unfit::Data);
        }
        if request.only.is_none() && self.cluster.is_unreachable(id) {
            return Err(Unfit::Unreachable);
        }
        if self.cluster.degradation(id).is_some() || (request.only.is_none() && !self.is_open(id)) {
            return Err(Unfit::Closed);
        }
        let freed = request.freed.filter(|_| request.home == Some(id));
        let present = request.present.get(&id).copied().unwrap_or(0).saturating_sub(freed.is_some().into());
        if let Some(limit) = max_per_machine.filter(|limit| present >= *limit) {
            return Err(Unfit::Crowded(limit));
        }
        let lacks = |amount: fn(&Resources) -> u64| {
            let reserved = amount(&machine.reserved).saturating_sub(freed.as_ref().map_or(0, amount));
            amount(reserve) > amount(&machine.host.capacity).saturating_sub(reserved)
        };
        if lacks(|it| it.memory_bytes) {
            return Err(Unfit::Resources(format!(
                "{} MiB of memory",
                reserve.memory_bytes.div_ceil(1 << 20)
            )));
        }
        if lacks(|it| it.cpu_millis) {
            return Err(Unfit::Resources(format!("{} CPUs", reserve.cpu_millis as f64 / 1000.0)));
        }
        if request.avoided.contains(&id) { Err(Unfit::Failed) } else { Ok(()) }
    }
}

/// Checks that one machine could take a replica now. The error is for users.
pub(super) fn check_target(cluster: &Cluster, placement: &Placement, id: MachineId) -> Result<(), String> {
    let (mut index, none) =
        (MachineIndex { stale: [id].into(), ..MachineIndex::default() }, &BTreeMap::new());
    let (site, only) = (&Site::default(), Some(id));
    let request = Request {
        placement,
        shared: &[],
        only,
        siblings: none,
        present: none,
        home: None,
        freed: None,
        avoided: &[],
        site,
    };
    Machines::new(cluster, &mut index, Search::Pruned).choose(&request).map(drop).map_err(|unfit| match unfit
    {
        Unfit::Constraint(constraint) => format!("it requires {constraint}"),
        Unfit::Resources(amount) => format!("it needs {amount} unreserved"),
        _ => "that machine is degraded".to_owned(),
    })
}

fn describe(constraint: &Constraint) -> String {
    let attribute = match &constraint.attribute {
        Attribute::Id => "ID".to_owned(),
        Attribute::Hostname => "hostname".to_owned(),
        Attribute::Metadata(key) => format!("metadata {key}"),
        Attribute::Unit => "scheduled unit".to_owned(),
    };
    format!("{attribute} {} {}", if constraint.negated { "!=" } else { "==" }, constraint.values.join(" or "))
}
