//! The moves of stateless replicas that even out the load of the machines.
//!
//! A move is an ordinary start-first replacement. The engine makes a few at a time; `fleetctl rebalance` evicts all
//! of them at once.

use std::collections::{BTreeMap, BTreeSet};

use proa_base::ids::MachineId;

use super::name::Name;
use super::observation::{Health, Observation};
use super::placement::{MachineIndex, Machines, Request};
use super::plan::{Context, Inputs, Memory, Step};
use super::records::{Phase, unit_name};
use super::rollout::Rollout;
use super::spec::{Attribute, Spec};
use super::volumes::site::Site;
use crate::cluster::Cluster;
use crate::glob::Glob;
use crate::registry::Millis;
use crate::suspicion::Standing;
use crate::world::Search;

/// The time between two calls of [`steps`], in each of which a machine gives or takes one replica.
pub const INTERVAL_MS: u64 = 10_000;
/// The time for which a machine must have accepted units before the engine moves load to it.
const SETTLED_MS: u64 = 120_000;
/// The engine leaves a smaller difference alone, because each move restarts a program.
const MIN_DIFFERENCE: usize = 3;
/// The same as a share of the busier machine's units.
const MIN_DIFFERENCE_PERCENT: usize = 15;
/// The replicas of a machine that the engine tries in one call, so that a cluster that cannot be balanced costs little.
const MAX_ATTEMPTS: usize = 16;

/// A replica's change of machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shift {
    /// Its service.
    pub service: Name,
    /// Its instance number.
    pub number: u32,
    /// Its machine.
    pub from: MachineId,
    /// The machine of its replacement.
    pub to: MachineId,
}

/// The loads and spreads as they will be after the shifts so far.
struct Balancer<'a> {
    cluster: &'a Cluster,
    machines: Machines<'a>,
    /// The machines that take no replica.
    closed: Vec<MachineId>,
    /// The number of replicas on each machine, for the services that were examined. `None` if they must stay.
    services: BTreeMap<&'a Name, Option<BTreeMap<MachineId, u32>>>,
    /// The patterns of the units that others must stay with.
    anchors: Option<Vec<Glob>>,
}

impl<'a> Balancer<'a> {
    fn new(cluster: &'a Cluster, index: &'a mut MachineIndex, takes: impl Fn(MachineId) -> bool) -> Self {
        index.stale = cluster.machines().keys().copied().collect();
        let machines = Machines::new(cluster, index, Search::Pruned);
        let closed = machines.ids().into_iter().filter(|id| !(machines.is_open(*id) && takes(*id))).collect();
        Self { cluster, machines, closed, services: BTreeMap::new(), anchors: None }
    }

    /// The open machines that a replica should leave first: unreliable ones, and then the busiest.
    fn sources(&self) -> Vec<MachineId> {
        let mut all = Vec::from_iter(self.machines.ids().into_iter().filter(|id| self.machines.is_open(*id)));
        all.sort_by_cached_key(|id| std::cmp::Reverse((self.is_unreliable(*id), self.machines.load(*id))));
        all
    }

    fn is_unreliable(&self, machine: MachineId) -> bool {
        self.cluster.standing(machine) == Standing::Unreliable
    }

    fn replicas_on(&self, machine: MachineId) -> impl Iterator<Item = &'a (Name, u32)> + use<'a> {
        self.cluster.catalog().replicas_on.get(&machine).into_iter().flatten()
    }

    /// The replica counts of a service that is deployed and healthy, and whose replicas can overlap.
    fn examine(&mut self, name: &Name) -> Option<BTreeMap<MachineId, u32>> {
        let (cluster, catalog) = (self.cluster, self.cluster.catalog());
        let (record, spec) = (catalog.services.get(name)?, &catalog.target(name)?.spec);
        let is_steady = !record.is_deploying() && !record.removing && record.waiting.is_none();
        if !is_steady || !spec.may_overlap() || spec.update.stop_first {
            return None;
        }
        let anchors = self.anchors.get_or_insert_with(|| anchors(cluster));
        let (mut counts, mut slots) = (BTreeMap::new(), BTreeSet::new());
        for (number, replica) in catalog.replicas_of(name) {
            let unit = unit_name(name, number);
            let is_settled = (replica.phase, replica.version) == (Phase::Running, record.target)
                && slots.insert(replica.slot)
                && Observation::of(cluster, &unit, replica.machine).health == Health::Healthy;
            if !is_settled
                || cluster.has_followers(&unit)
                || anchors.iter().any(|it| it.matches(unit.as_str()))
            {
                return None;
            }
            *counts.entry(replica.machine).or_default() += 1;
        }
        (slots.len() == record.replicas as usize).then_some(counts)
    }

    /// Moves a replica if that spreads its service better, or no worse and `is_lighter` than where it is.
    fn shift(
        &mut self,
        (service, number): &'a (Name, u32),
        from: MachineId,
        is_lighter: fn(usize, usize) -> bool,
    ) -> Option<Shift> {
        if !self.services.contains_key(service) {
            let counts = self.examine(service);
            self.services.insert(service, counts);
        }
        let present = self.services[service].as_ref()?;
        let mut siblings = present.clone();
        siblings.entry(from).and_modify(|count| *count -= 1);
        let Spec { placement, .. } = &self.cluster.catalog().target(service)?.spec;
        let avoided = Vec::from_iter(self.closed.iter().copied().chain([from]));
        let to = self.machines.choose(&Request {
            placement,
            shared: &[],
            only: None,
            siblings: &siblings,
            present,
            home: None,
            freed: None,
            avoided: &avoided,
            site: &Site::default(),
        });
        let to = to.ok()?;
        let [there, here] = [to, from].map(self.machines.crowding(&placement.spread, &siblings));
        let is_better = self.is_unreliable(from)
            || there < here
            || (there == here && is_lighter(self.machines.load(to), self.machines.load(from)));
        is_better.then_some(())?;
        self.machines.add(to, placement.reserve);
        self.machines.remove_unit(from);
        *siblings.entry(to).or_default() += 1;
        self.services.insert(service, Some(siblings));
        Some(Shift { service: service.clone(), number: *number, from, to })
    }
}

/// The patterns of the constraints that keep a service with other units, as a sidecar has.
fn anchors(cluster: &Cluster) -> Vec<Glob> {
    let catalog = cluster.catalog();
    let specs = catalog.services.keys().filter_map(|name| catalog.target(name));
    let constraints = specs.flat_map(|it| &it.spec.placement.constraints);
    let affinities = constraints.filter(|it| it.attribute == Attribute::Unit && !it.negated);
    affinities.flat_map(|it| &it.values).flat_map(|it| Glob::new(it)).collect()
}

/// All shifts that improve the balance, also onto machines that have only just recovered.
pub fn all(cluster: &Cluster) -> Vec<Shift> {
    let index = &mut MachineIndex::default();
    let mut balancer = Balancer::new(cluster, index, |id| cluster.standing(id) != Standing::Unreliable);
    let rank = |it: &Balancer, id| (it.is_unreliable(id), it.machines.load(id), id);
    let mut sources = BTreeSet::from_iter(balancer.sources().into_iter().map(|id| rank(&balancer, id)));
    let (mut tried, mut shifts) = (BTreeSet::new(), Vec::new());
    while let Some((.., from)) = sources.pop_last() {
        let mut untried = balancer.replicas_on(from).filter(|it| tried.insert(*it));
        if let Some(shift) = untried.find_map(|it| balancer.shift(it, from, |there, here| there + 1 < here)) {
            shifts.push(shift);
            sources.insert(rank(&balancer, from));
        }
    }
    shifts
}

fn is_much_lighter(there: usize, here: usize) -> bool {
    there + MIN_DIFFERENCE.max((here * MIN_DIFFERENCE_PERCENT).div_ceil(100)) <= here
}

/// The engine's next shifts: at most one for each service and each machine, and only onto stable machines.
fn next(cluster: &Cluster, memory: &Memory, now: Millis) -> Vec<Shift> {
    // A new leader, as after the loss of an unreliable one, has seen no machine settle yet.
    let is_urgent = cluster.unreliable().any(|id| cluster.catalog().replicas_on.contains_key(&id));
    let wait_ms = if is_urgent { INTERVAL_MS } else { SETTLED_MS };
    let is_settled = |id| memory.schedulable_since.get(&id).is_some_and(|since| since.0 + wait_ms <= now.0);
    let index = &mut MachineIndex::default();
    let mut balancer =
        Balancer::new(cluster, index, |id| is_settled(id) && cluster.standing(id) == Standing::Stable);
    let mut shifts = Vec::new();
    for from in balancer.sources() {
        let Some(lightest) = balancer.machines.lightest(&balancer.closed) else { break };
        if !balancer.is_unreliable(from) && !is_much_lighter(lightest, balancer.machines.load(from)) {
            break;
        }
        // Each call tries other replicas.
        let mut replicas = Vec::from_iter(balancer.replicas_on(from));
        let start = (now.0 / INTERVAL_MS) as usize * MAX_ATTEMPTS % replicas.len().max(1);
        replicas.rotate_left(start);
        let mut replicas =
            replicas.into_iter().take(MAX_ATTEMPTS).filter(|it| !memory.is_backing_off(&it.0, now));
        let Some((service, shift)) =
            replicas.find_map(|it| Some((&it.0, balancer.shift(it, from, is_much_lighter)?)))
        else {
            continue;
        };
        balancer.services.insert(service, None);
        balancer.closed.extend([shift.from, shift.to]);
        shifts.push(shift);
    }
    shifts
}

/// The steps that begin the engine's next shifts.
pub fn steps(cluster: &Cluster, memory: &mut Memory, now: Millis) -> Vec<Step> {
    let (shifts, index) = (next(cluster, memory, now), &mut MachineIndex::default());
    index.stale = shifts.iter().flat_map(|it| [it.from, it.to]).collect();
    let machines = Machines::new(cluster, index, Search::Pruned);
    let mut context =
        Context { cluster, machines, memory, is_lost: &|_| false, now, inputs: Inputs::default() };
    let begin = |Shift { service, number, to, .. }| {
        let (name, stored) = cluster.catalog().services.get_key_value(&service)?;
        Rollout::new(&mut context, name, stored, BTreeMap::new()).map(|it| it.shift(number, to))
    };
    shifts.into_iter().filter_map(begin).filter(|it| !it.txn.ops.is_empty()).collect()
}
