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

use proa_base::ids::MachineId;

pub use super::memory::Memory;
use super::placement::Machines;
use super::rollout::Rollout;
use super::upkeep;
use crate::cluster::Cluster;
use crate::registry::{Key, Millis, Revision};
use crate::txn::{Guard, Txn};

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
    /// The next expiry of a monitoring period or a delay. Longer timers rely on periodic planning.
    pub wake_at: Option<Millis>,
}

/// The inputs that all services of one plan share.
pub(super) struct Context<'a> {
    pub cluster: &'a Cluster,
    pub machines: Machines<'a>,
    pub memory: &'a mut Memory,
    pub is_lost: &'a dyn Fn(MachineId) -> bool,
    pub now: Millis,
    wake_at: Option<Millis>,
}

impl Context<'_> {
    /// Whether `duration_ms` has passed. If not, requests another plan for that time.
    pub fn has_elapsed(&mut self, since: Millis, duration_ms: u64) -> bool {
        let end = Millis(since.0.saturating_add(duration_ms));
        if end > self.now {
            self.wake_at = Some(self.wake_at.map_or(end, |earlier| earlier.min(end)));
        }
        end <= self.now
    }
}

/// Plans the next step of every service. `term` is the create revision of the leader's record, and
/// `is_lost` tells whether a machine has been declared dead. Plan again once the steps are visible.
pub fn plan(
    cluster: &Cluster,
    memory: &mut Memory,
    is_lost: &dyn Fn(MachineId) -> bool,
    term: Revision,
    now: Millis,
) -> Plan {
    memory.observe(cluster, now);
    let mut context =
        Context { cluster, machines: Machines::of(cluster), memory, is_lost, now, wake_at: None };
    let mut steps = upkeep::steps(cluster);
    for (name, service) in &cluster.catalog().services {
        steps.extend(Rollout::new(&mut context, name, service).map(Rollout::plan));
    }
    steps.retain(|step| !step.txn.ops.is_empty());
    for step in &mut steps {
        step.txn.guards.push(Guard::CreateRevision(Key::Leader.to_string(), term));
    }
    Plan { steps, wake_at: context.wake_at }
}
