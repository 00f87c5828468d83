//! Which unit goes to which machine: from the cluster to decisions with reasons.
//!
//! A unit that is well stays where it is. One without a machine goes to the
//! machine with the fewest units that takes it. One whose machine is lost, or
//! whose machine no longer is what it asks for, moves if another machine takes
//! it, and stays otherwise. Global units go to every machine that matches. A
//! cordoned machine is given nothing new; a drained one also gives up what it
//! has, in two steps where that is possible: see the module `handover`. A degraded
//! machine is given nothing new either, and loses the units that it returns.
//!
//! Loss is suspected, then confirmed: see [`Policy`].
//!
//! A drain starts the new instance before it stops the old one. A unit can opt out with `Conflicts=` on its own
//! name.

pub(crate) mod incremental;
mod pass;
mod waiting;

use std::collections::{BTreeMap, BTreeSet};

use proa_base::ids::MachineId;

use crate::cluster::Cluster;
pub use crate::commit::commit;
use crate::layout::Layout;
pub use crate::loss::{Memory, Policy};
use crate::registry::{Millis, Revision, ScheduleRecord};
use crate::unit_file::UnitHash;
use crate::unit_name::UnitName;
pub use crate::world::Obstacle;
use crate::world::Search;
use pass::Pass;

/// Longest chain of units that follow each other (`MachineOf=`) in one plan; a
/// longer one is finished by the next plan.
const MAX_ROUNDS: usize = 64;

/// How old the picture of the cluster is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum View {
    /// The store answered lately, and all changes up to then are in.
    Fresh,
    /// The store is slow or gone: nothing is decided, and suspicion starts over.
    Stale,
}

/// One change of the schedule. The fields are what their types say.
#[allow(missing_docs)]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Decision {
    /// The unit's data is on this machine from now on. Recorded before the unit can start.
    Pin { unit: UnitName, machine: MachineId },
    /// The machine no longer runs the unit.
    Unplace { unit: UnitName, machine: MachineId },
    /// The unit leaves one machine for another, in one transaction.
    Move { unit: UnitName, from: MachineId, to: MachineId, record: ScheduleRecord },
    /// The machine runs the unit.
    Place { unit: UnitName, machine: MachineId, record: ScheduleRecord },
    /// The machine runs the unit already; file or desired state are others.
    Update { unit: UnitName, machine: MachineId, record: ScheduleRecord },
    /// Nobody refers to this body since the revision it was last written at.
    DropBody { hash: UnitHash, mod_revision: Revision },
}

impl Decision {
    fn unit(&self) -> Option<&UnitName> {
        match self {
            Self::Pin { unit, .. }
            | Self::Unplace { unit, .. }
            | Self::Move { unit, .. }
            | Self::Place { unit, .. }
            | Self::Update { unit, .. } => Some(unit),
            Self::DropBody { .. } => None,
        }
    }
}

/// Why a decision was taken.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Why {
    /// The unit was destroyed.
    Destroyed,
    /// The unit should be inactive.
    Unwanted,
    /// The unit is on another machine as well.
    Duplicate,
    /// The machine was lost.
    MachineLost {
        /// When its record was first missed.
        since: Millis,
    },
    /// The machine is drained.
    Drained,
    /// The machine is degraded and could not start the unit.
    Returned,
    /// The machine is not what the unit asks for any more.
    Misplaced(Obstacle),
    /// Another unit came that replaces it.
    ReplacedBy(UnitName),
    /// The machine had the fewest units of those that take it.
    FewestUnits(usize),
    /// The unit is global and the machine matches.
    Global,
    /// The service planner or `Pin=` ties the unit to the machine.
    Assigned,
    /// The unit's record changed.
    Changed,
    /// Nothing refers to it.
    Unused,
}

/// What to do, and what to remember.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// In this order.
    pub decisions: Vec<(Decision, Why)>,
    /// For the next plan.
    pub memory: Memory,
    /// Units that are not where they should be, and why.
    pub stuck: BTreeMap<UnitName, Obstacle>,
    /// When to plan again even if nothing happens.
    pub wake_at: Option<Millis>,
}

/// The decisions that `cluster` asks for.
///
/// Total and deterministic. When its decisions are carried out, the next plan at
/// the same time is empty. It examines every unit, and is the specification of [`crate::planner::Planner`].
pub fn plan(cluster: &Cluster, memory: &Memory, policy: &Policy, view: View, now: Millis) -> Plan {
    match view {
        View::Stale => return Plan::default(),
        View::Fresh => {}
    }
    plan_all(cluster, memory.look(cluster, policy, now), Search::Exhaustive)
}

fn plan_all(cluster: &Cluster, (memory, wake_at): (Memory, Option<Millis>), search: Search) -> Plan {
    let mut layout = Layout::of(cluster, &memory);
    let mut pass = Pass::new(cluster, &memory, &mut layout, search);
    let order: BTreeSet<_> = cluster.unit_names().iter().filter_map(|name| pass.include(name)).collect();
    for _ in 0..MAX_ROUNDS {
        if order.iter().filter(|(_, name)| pass.visit(name)).count() == 0 {
            break;
        }
    }
    let (decisions, stuck) = pass.finish();
    Plan { decisions, memory, stuck, wake_at }
}

/// Why units are on no machine although they should be on one, and why units are
/// on a machine that does not suit them any more. A unit that is about to be
/// placed is not among them.
pub fn explain(cluster: &Cluster) -> BTreeMap<UnitName, Obstacle> {
    let first_look = Memory::default().look(cluster, &Policy::default(), Millis(0));
    let mut stuck = plan_all(cluster, first_look, Search::Pruned).stuck;
    stuck.extend(cluster.units().keys().filter_map(|name| Some((name.clone(), absent_pin(cluster, name)?))));
    stuck
}

/// The obstacle of a unit whose data is on a machine that is down.
fn absent_pin(cluster: &Cluster, name: &UnitName) -> Option<Obstacle> {
    let (pin, obstacle) = crate::world::anchor(cluster, name)?;
    (!cluster.machines().contains_key(&pin)).then_some(obstacle)
}

/// The reason for each unit that waits, as the engine has published it. If the engine does not do that, they
/// are derived with [`explain`], which needs the whole registry.
pub fn reasons(cluster: &Cluster) -> BTreeMap<UnitName, String> {
    if !cluster.has_pending_records() {
        return explain(cluster).into_iter().map(|(name, obstacle)| (name, obstacle.to_string())).collect();
    }
    let waiting = cluster.pending().iter().filter(|(_, record)| !record.reason.is_empty());
    waiting.map(|(name, record)| (name.clone(), record.reason.clone())).collect()
}

/// What one machine has to run, by the schedule: the `desired` of its agent.
/// Records that are garbage are left out; their keys are in
/// [`Cluster::garbage`], and an agent that finds any there does not plan.
pub fn wants(cluster: &Cluster, machine: MachineId) -> BTreeMap<UnitName, ScheduleRecord> {
    let units = cluster.schedule().get(&machine).into_iter().flatten();
    units.filter_map(|(name, placement)| Some((name.clone(), placement.record?))).collect()
}
