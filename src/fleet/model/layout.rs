//! The scheduler's working copy of the schedule, indexed by machine, by unit and by load.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proa_base::ids::MachineId;

use crate::cluster::{Cluster, remove_inner, remove_member};
use crate::loss::Memory;
use crate::requirements::Requirements;
use crate::suspicion::Standing;
use crate::unit_name::UnitName;

/// A unit's requirements; `None` if they are unreadable.
pub(crate) type Constraints = Option<Arc<Requirements>>;

/// A machine's position in the order of preference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    is_flapping: bool,
    units: usize,
    pub machine: MachineId,
}

/// A machine that is alive and has a readable record.
#[derive(Clone, Debug)]
pub(crate) struct Usable {
    pub metadata: BTreeMap<String, String>,
    pub rank: Rank,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Layout {
    pub usable: BTreeMap<MachineId, Usable>,
    pub ranking: BTreeSet<Rank>,
    on: BTreeMap<MachineId, BTreeMap<UnitName, Constraints>>,
    /// The units in `on` that refer to other units.
    relational: BTreeMap<MachineId, BTreeMap<UnitName, Constraints>>,
    at: BTreeMap<UnitName, BTreeSet<MachineId>>,
}

impl Layout {
    /// The machines of a cluster, without units.
    pub fn of(cluster: &Cluster, memory: &Memory) -> Self {
        let mut layout = Self::default();
        cluster.machines().keys().for_each(|id| layout.refresh(cluster, memory, *id));
        layout
    }

    /// Adds, updates or removes a machine. Its units stay.
    pub fn refresh(&mut self, cluster: &Cluster, memory: &Memory, machine: MachineId) {
        if let Some(old) = self.usable.remove(&machine) {
            self.ranking.remove(&old.rank);
        }
        if let Some(metadata) = cluster.machine_metadata(machine) {
            let is_flapping =
                memory.is_flapping(machine) || cluster.standing(machine) == Standing::Unreliable;
            let rank = Rank { is_flapping, units: self.load(machine), machine };
            self.ranking.insert(rank);
            self.usable.insert(machine, Usable { metadata, rank });
        }
    }

    pub fn insert(&mut self, name: &UnitName, asks: &Constraints, machine: MachineId) {
        self.on.entry(machine).or_default().insert(name.clone(), asks.clone());
        self.at.entry(name.clone()).or_default().insert(machine);
        if asks.as_ref().is_some_and(|asks| asks.is_relational()) {
            self.relational.entry(machine).or_default().insert(name.clone(), asks.clone());
        }
        self.rerank(machine);
    }

    pub fn remove(&mut self, name: &UnitName, machine: MachineId) {
        remove_inner(&mut self.on, &machine, name);
        remove_inner(&mut self.relational, &machine, name);
        remove_member(&mut self.at, name, &machine);
        self.rerank(machine);
    }

    fn rerank(&mut self, machine: MachineId) {
        let units = self.load(machine);
        if let Some(Usable { rank, .. }) = self.usable.get_mut(&machine) {
            self.ranking.remove(rank);
            rank.units = units;
            self.ranking.insert(*rank);
        }
    }

    /// The number of units on a machine.
    pub fn load(&self, machine: MachineId) -> usize {
        self.on.get(&machine).map_or(0, BTreeMap::len)
    }

    /// The requirements with which a unit was placed on a machine; `None` if it is not there.
    pub fn get(&self, name: &UnitName, machine: MachineId) -> Option<&Constraints> {
        self.on.get(&machine)?.get(name)
    }

    pub fn machines_of(&self, name: &UnitName) -> impl Iterator<Item = MachineId> + use<'_> {
        self.at.get(name).into_iter().flatten().copied()
    }

    /// The other units on a machine that may refer to `name`, or that its patterns may match.
    pub fn neighbors<'a>(
        &'a self,
        name: &'a UnitName,
        asks: Option<&Requirements>,
        machine: MachineId,
    ) -> impl Iterator<Item = (&'a UnitName, Option<&'a Requirements>)> + use<'a> {
        let has_patterns = asks.is_some_and(|asks| asks.patterns().next().is_some());
        let units = if has_patterns { &self.on } else { &self.relational };
        let units = units.get(&machine).into_iter().flatten();
        units.filter(move |(other, _)| *other != name).map(|(other, theirs)| (other, theirs.as_deref()))
    }
}
