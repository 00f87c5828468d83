//! The scheduling rules for one unit at a time. The full and the incremental planner differ in the units
//! that they apply them to.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use proa_base::ids::MachineId;

use super::{Decision, Memory, Obstacle, Why};
use crate::cluster::Cluster;
use crate::handover::{self, Pair};
use crate::layout::Layout;
use crate::registry::{DesiredState, Revision, ScheduleRecord};
use crate::unit_name::UnitName;
use crate::world::{Search, World};

/// Most unused bodies dropped by one plan. They fit into one transaction.
const MAX_DROPPED_BODIES: usize = 120;

/// A unit's position in a round. Newcomers are first: of two conflicting units, the later one must leave.
pub(super) type Turn = (Reverse<Option<Revision>>, UnitName);

/// Whether a unit can take part in scheduling at all.
fn ready(cluster: &Cluster, name: &UnitName) -> Result<(), Obstacle> {
    if name.is_template() {
        return Err(Obstacle::Template);
    }
    match cluster.units().get(name).map(|unit| &unit.requirements) {
        Some(Err(reason)) => Err(Obstacle::Unreadable(reason.clone())),
        Some(Ok(_)) | None => Ok(()),
    }
}

/// One plan in progress.
pub(super) struct Pass<'a> {
    cluster: &'a Cluster,
    memory: &'a Memory,
    pub world: World<'a>,
    /// Where units were when the plan began, without those that had to go.
    pub before: BTreeMap<UnitName, BTreeSet<MachineId>>,
    /// Drained units that run on a machine until another one has them up.
    leaving: BTreeMap<UnitName, MachineId>,
    whys: BTreeMap<(UnitName, MachineId), Why>,
    decisions: Vec<(Decision, Why)>,
    pub stuck: BTreeMap<UnitName, Obstacle>,
    /// Units that wait for a peer to settle. That depends on the peer's own neighbors and on the load.
    pub following: BTreeSet<UnitName>,
}

impl<'a> Pass<'a> {
    pub fn new(cluster: &'a Cluster, memory: &'a Memory, layout: &'a mut Layout, search: Search) -> Self {
        Self {
            cluster,
            memory,
            world: World::new(cluster, layout, search),
            before: BTreeMap::new(),
            leaving: BTreeMap::new(),
            whys: BTreeMap::new(),
            decisions: Vec::new(),
            stuck: BTreeMap::new(),
            following: BTreeSet::new(),
        }
    }

    fn unplace(&mut self, unit: &UnitName, machine: MachineId, why: Why) {
        let unit = unit.clone();
        self.decisions.push((Decision::Unplace { unit, machine }, why));
    }

    /// Includes a unit in the plan. Returns its turn, unless it cannot be scheduled.
    pub fn include(&mut self, name: &UnitName) -> Option<Turn> {
        let removal = match self.cluster.units().get(name) {
            None => Some(Why::Destroyed),
            // A record that cannot be read is no reason to stop anything.
            Some(unit) => {
                unit.known.filter(|it| it.record.desired == DesiredState::Inactive).map(|_| Why::Unwanted)
            }
        };
        if !self.before.contains_key(name) {
            let kept = if removal.is_some() { BTreeSet::new() } else { self.without_duplicates(name) };
            for machine in self.cluster.machines_of(name).filter(|machine| !kept.contains(machine)) {
                self.unplace(name, machine, removal.clone().unwrap_or(Why::Duplicate));
            }
            self.world.reset(name, &kept);
            self.before.insert(name.clone(), kept);
            self.let_go(name);
        }
        if removal.is_some() {
            return None;
        }
        if let Err(obstacle) = ready(self.cluster, name) {
            self.stuck.insert(name.clone(), obstacle);
            return None;
        }
        let came_at = self.before[name].iter().filter_map(|machine| self.came_at(name, *machine)).max();
        Some((Reverse(came_at), name.clone()))
    }

    /// One machine for each unit that is not global: the one it has been on for
    /// longest, of those that are alive. A unit that is handed over has two.
    fn without_duplicates(&mut self, name: &UnitName) -> BTreeSet<MachineId> {
        let machines: BTreeSet<MachineId> = self.cluster.machines_of(name).collect();
        if machines.len() < 2 || !self.is_ordinary(name) {
            return machines;
        }
        if let Some(Pair { from, to }) = self.memory.handovers().get(name).map(|it| it.pair) {
            self.leaving.insert(name.clone(), from);
            return BTreeSet::from([from, to]);
        }
        let age = |machine: &MachineId| {
            (!self.cluster.machines().contains_key(machine), self.came_at(name, *machine))
        };
        machines.into_iter().min_by_key(age).into_iter().collect()
    }

    /// The second step of a handover: the old machine lets go of the unit.
    fn let_go(&mut self, name: &UnitName) {
        if self.memory.is_handed_over(name)
            && let Some(from) = self.leaving.remove(name)
        {
            self.world.unplace(name, from);
            self.whys.insert((name.clone(), from), Why::Drained);
        }
    }

    /// The machine that a unit has to stay on: of two the one it is handed over to.
    fn home(&self, name: &UnitName) -> Option<MachineId> {
        let leaving = self.leaving.get(name);
        self.world.layout.machines_of(name).find(|machine| Some(machine) != leaving)
    }

    fn is_ordinary(&self, name: &UnitName) -> bool {
        self.world.requirements(name).is_some_and(|asks| !asks.global)
    }

    fn came_at(&self, name: &UnitName, machine: MachineId) -> Option<Revision> {
        let placement = self.cluster.schedule().get(&machine)?.get(name)?;
        Some(placement.create_revision)
    }

    /// Gives an included unit its turn. Returns whether it moved.
    pub fn visit(&mut self, name: &UnitName) -> bool {
        if self.is_ordinary(name) { self.settle(name) } else { self.spread(name) }
    }

    /// Finds a place for a unit that needs one; whether it moved.
    fn settle(&mut self, name: &UnitName) -> bool {
        let current = self.home(name);
        // A replica never moves: the service planner replaces it.
        if let Some((_, replica)) = self.cluster.catalog().replica(name) {
            let is_misplaced = current != Some(replica.machine);
            if is_misplaced {
                self.relocate(name, current, replica.machine, Why::Assigned);
            }
            return is_misplaced;
        }
        let why = match current {
            None => None,
            Some(machine) => match self.trouble(name, machine) {
                None => {
                    self.stuck.remove(name);
                    return false;
                }
                trouble => trouble,
            },
        };
        let chosen = self.world.choose(name, false);
        let unwell = current.and(chosen.as_ref().ok()).and_then(|to| self.unwell_peer(name, *to));
        self.following.extend(unwell.as_ref().map(|_| name.clone()));
        match unwell.map_or(chosen, |peer| Err(Obstacle::Peer(peer))) {
            Ok(to) => {
                let why = why.unwrap_or(Why::FewestUnits(self.world.layout.load(to)));
                self.relocate(name, current, to, why);
                self.drive_away(name, to);
                true
            }
            Err(obstacle) => {
                self.stuck.insert(name.clone(), obstacle);
                false
            }
        }
    }

    /// Why a unit has to leave the machine it is on.
    fn trouble(&self, name: &UnitName, machine: MachineId) -> Option<Why> {
        if !self.cluster.machines().contains_key(&machine) {
            let since = self.memory.lost_since(machine)?;
            return Some(Why::MachineLost { since });
        }
        // A machine whose record is garbage is alive: let it be.
        self.world.layout.usable.get(&machine)?;
        let drained =
            || (self.cluster.is_evicted(name, machine) && self.is_ordinary(name)).then_some(Why::Drained);
        let returned = || {
            let is_listed = self.cluster.degradation(machine)?.returned.contains(name.as_str());
            (is_listed && self.is_ordinary(name)).then_some(Why::Returned)
        };
        self.world.objection(name, machine).map(Why::Misplaced).or_else(returned).or_else(drained)
    }

    /// A unit follows the ones it must be with only to where they stay: units
    /// that name each other would otherwise chase each other for ever.
    fn unwell_peer(&self, name: &UnitName, machine: MachineId) -> Option<UnitName> {
        let peers = self.world.requirements(name).map(|asks| &asks.machine_of);
        let mut peers = peers.into_iter().flatten();
        peers.find(|peer| self.trouble(peer, machine).is_some()).cloned()
    }

    fn relocate(&mut self, name: &UnitName, from: Option<MachineId>, to: MachineId, why: Why) {
        match from {
            // The first step of a handover. One that runs twice already moves at once.
            Some(from)
                if why == Why::Drained
                    && !self.leaving.contains_key(name)
                    && handover::keeps_running(self.cluster, name, from) =>
            {
                self.leaving.insert(name.clone(), from);
            }
            Some(from) => self.world.unplace(name, from),
            None => {}
        }
        self.world.place(name, to);
        self.whys.insert((name.clone(), to), why);
        self.stuck.remove(name);
    }

    /// Moves the units that `name` replaces from the machine it came to.
    fn drive_away(&mut self, name: &UnitName, machine: MachineId) {
        for driven in self.world.driven_away_by(name, machine) {
            // One that finds no other place stays: better two than none.
            if let Ok(to) = self.world.choose(&driven, true) {
                self.include(&driven);
                self.relocate(&driven, Some(machine), to, Why::ReplacedBy(name.clone()));
            }
        }
    }

    /// Puts a global unit on every machine that matches; whether that changed
    /// anything.
    fn spread(&mut self, name: &UnitName) -> bool {
        let mut has_changed = false;
        let here = self.world.machines_of(name);
        for &machine in &here {
            let trouble = match self.trouble(name, machine) {
                // A global unit has no other place to go to, so it stays with a
                // unit that came later although it conflicts with it, and on a
                // machine that is not heard: taken off, it would be stopped and
                // started when the machine is heard again.
                Some(Why::Misplaced(Obstacle::Conflict(_)) | Why::MachineLost { .. }) | None => continue,
                Some(trouble) => trouble,
            };
            self.world.unplace(name, machine);
            self.whys.insert((name.clone(), machine), trouble);
            has_changed = true;
        }
        let usable: Vec<MachineId> = self.world.layout.usable.keys().copied().collect();
        for machine in usable.into_iter().filter(|machine| !here.contains(machine)) {
            if self.world.objection(name, machine).is_none() && self.world.unschedulable(machine).is_none() {
                self.world.place(name, machine);
                self.whys.insert((name.clone(), machine), Why::Global);
                has_changed = true;
            }
        }
        self.stuck.remove(name);
        if self.world.machines_of(name).is_empty()
            && let Err(obstacle) = self.world.choose(name, false)
        {
            self.stuck.insert(name.clone(), obstacle);
        }
        has_changed
    }

    /// The difference between where units were and where they are now.
    pub fn finish(mut self) -> (Vec<(Decision, Why)>, BTreeMap<UnitName, Obstacle>) {
        for (name, before) in &std::mem::take(&mut self.before) {
            let readable = self.cluster.units().get(name).filter(|unit| unit.requirements.is_ok());
            let Some(known) = readable.and_then(|unit| unit.known) else { continue };
            let record = ScheduleRecord::from(known.record);
            let after = self.world.machines_of(name);
            self.decisions.extend(
                self.world
                    .new_pin(name)
                    .map(|machine| (Decision::Pin { unit: name.clone(), machine }, Why::Assigned)),
            );
            let mut gone: Vec<MachineId> = before.difference(&after).copied().collect();
            for &machine in after.difference(before) {
                let unit = name.clone();
                let why = self.whys.get(&(name.clone(), machine)).cloned().unwrap_or(Why::Global);
                let decision = match gone.pop() {
                    Some(from) if self.is_ordinary(name) => {
                        Decision::Move { unit, from, to: machine, record }
                    }
                    Some(from) => {
                        gone.push(from);
                        Decision::Place { unit, machine, record }
                    }
                    None => Decision::Place { unit, machine, record },
                };
                self.decisions.push((decision, why));
            }
            for machine in gone {
                let why = self.whys.get(&(name.clone(), machine)).cloned().unwrap_or(Why::Unwanted);
                self.unplace(name, machine, why);
            }
            for &machine in before.intersection(&after) {
                let placement = self.cluster.schedule().get(&machine).and_then(|on| on.get(name));
                if placement.and_then(|placement| placement.record) != Some(record) {
                    let unit = name.clone();
                    self.decisions.push((Decision::Update { unit, machine, record }, Why::Changed));
                }
            }
        }
        if self.cluster.garbage().is_empty() {
            // With garbage about it is not known what refers to a body.
            let unused = self.cluster.unused_bodies().take(MAX_DROPPED_BODIES);
            self.decisions.extend(
                unused.map(|(hash, mod_revision)| (Decision::DropBody { hash, mod_revision }, Why::Unused)),
            );
        }
        self.decisions.sort();
        (self.decisions, self.stuck)
    }
}
