//! The service planner: from the cluster to transactions that create, start and stop replicas.
//!
//! All progress is in the registry, and each step is one guarded transaction, so a new leader continues
//! where the last one stopped. The planner guarantees:
//!
//! 1. A healthy replica stops only after its replacement is ready, unless it must stop first. At most
//!    `parallelism` replicas are replaced at a time.
//! 2. A replica that writes to a volume starts only on the volume's machine, and only after that machine
//!    has confirmed that its predecessor has stopped.
//! 3. A new version reaches more replicas only after the first ones have stayed healthy.
//! 4. A working replica of a stateful service is replaced only while all the others are healthy.
//!
//! A replica is an ordinary unit with `MachineID=`. It is replaced and never moved, so updates, drains, failovers
//! and rebalancing are one procedure. The leader keeps only timers in memory, and losing them only delays a step.
//!
//! A pull unit resolves an image's digest, so that mirrors, CAs and logins apply exactly as in every other pull.

use std::cell::Cell;

use proa_base::ids::MachineId;

pub use super::memory::Memory;
use super::name::Name;
use super::observation::Observation;
use super::placement::{MachineIndex, Machines};
use super::records::unit_name;
use super::rollout::Rollout;
use super::upkeep;
use crate::cluster::Cluster;
use crate::registry::{Key, Millis, Revision};
use crate::txn::{Guard, Txn};
use crate::world::Search;

/// One transaction and the log lines that describe it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Step {
    /// The change. If a guard fails, the other steps of the plan are still valid.
    pub txn: Txn,
    /// The decisions and their reasons.
    pub events: Vec<String>,
}

/// The result of [`plan`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Independent steps.
    pub steps: Vec<Step>,
    /// The next expiry of a timer. Backoffs rely on periodic planning.
    pub wake_at: Option<Millis>,
}

/// The inputs that all services of one plan share.
pub(super) struct Context<'a> {
    pub cluster: &'a Cluster,
    pub machines: Machines<'a>,
    pub memory: &'a mut Memory,
    pub is_lost: &'a dyn Fn(MachineId) -> bool,
    pub now: Millis,
    pub inputs: Inputs,
}

/// The inputs of a service's plan besides its own records and machines.
#[derive(Default)]
pub(super) struct Inputs {
    /// The next expiry of a timer.
    pub wake_at: Cell<Option<Millis>>,
    /// It has searched for a machine.
    pub has_searched: Cell<bool>,
    /// It is in a brief wait that a change of any unit may end.
    pub is_polling: Cell<bool>,
}

impl Context<'_> {
    /// Whether `duration_ms` has passed. If not, requests another plan for that time.
    pub fn has_elapsed(&self, since: Millis, duration_ms: u64) -> bool {
        let end = Millis(since.0.saturating_add(duration_ms));
        if end > self.now {
            self.wake(Some(end));
        }
        end <= self.now
    }

    fn wake(&self, at: Option<Millis>) {
        self.inputs.wake_at.set(self.inputs.wake_at.get().into_iter().chain(at).min());
    }

    /// Updates a service's timers, and plans its next step if it has one.
    pub fn plan(&mut self, name: &Name) -> Option<Step> {
        let cluster = self.cluster;
        let replicas = cluster.catalog().replicas_of(name);
        let observations = replicas
            .map(|(number, it)| (number, Observation::of(cluster, &unit_name(name, number), it.machine)))
            .collect();
        let stable_at = self.memory.observe(cluster, name, &observations, self.now);
        self.wake(stable_at);
        let (name, service) = cluster.catalog().services.get_key_value(name)?;
        Rollout::new(self, name, service, observations)
            .map(Rollout::plan)
            .filter(|step| !step.txn.ops.is_empty())
    }
}

/// Plans the next step of every service. `term` is the create revision of the leader's record, and
/// `is_lost` tells whether a machine has been declared dead. Plan again once the steps are visible.
/// This is the specification of [`crate::planner::Planner::plan_services`].
pub fn plan(
    cluster: &Cluster,
    memory: &mut Memory,
    is_lost: &dyn Fn(MachineId) -> bool,
    term: Revision,
    now: Millis,
) -> Plan {
    let mut index = MachineIndex::default();
    index.stale = memory.machines(cluster);
    index.stale.iter().for_each(|id| memory.observe_machine(cluster, *id, now));
    let (names, machines) =
        (memory.services(cluster), Machines::new(cluster, &mut index, Search::Exhaustive));
    let mut context = Context { cluster, machines, memory, is_lost, now, inputs: Inputs::default() };
    let mut steps = upkeep::steps(cluster);
    steps.extend(names.iter().filter_map(|name| context.plan(name)));
    Plan { steps: guarded(steps, term), wake_at: context.inputs.wake_at.get() }
}

/// Makes steps fail once another engine has been elected.
pub(super) fn guarded(mut steps: Vec<Step>, term: Revision) -> Vec<Step> {
    for step in &mut steps {
        step.txn.guards.push(Guard::CreateRevision(Key::Leader.to_string(), term));
    }
    steps
}
