//! The agent's own rules for starting replicas. They apply when no leader has ordered the starts: after a reboot,
//! a partition or a restore.

use super::container::{Instance, RestartCondition};
use super::{container_unit, records::replica_key};
use crate::agent::{ActiveState, Desired, Observed};
use crate::registry::DesiredState;
use crate::requirements::SECTION;
use crate::unit_file::UnitFile;

/// The replica that a unit runs, as opposed to pulling its image.
fn workload(file: &UnitFile) -> Option<Instance> {
    container_unit::instance(file).ok().filter(|_| file.values("Service", "Type").any(|it| it == "notify"))
}

/// Whether a writer must wait for a replica that the schedule no longer has, which may be using the same data.
pub fn awaits_orphan(file: &UnitFile, desired: &Desired, observed: &Observed) -> bool {
    let has_orphan = observed.iter().any(|(unit, have)| {
        !matches!(have.active, ActiveState::Inactive | ActiveState::Failed)
            && desired.get(unit).map(|it| it.hash) != have.hash
            && replica_key(unit).is_some()
    });
    has_orphan && workload(file).is_some_and(|it| it.container.writes_data())
}

/// Whether a dependency that must be healthy is still starting on this machine.
pub fn awaits_dependency(file: &UnitFile, desired: &Desired, observed: &Observed) -> bool {
    workload(file).into_iter().flat_map(|it| it.after).any(|service| {
        let launched = desired
            .iter()
            .filter(|(unit, it)| unit.prefix() == service.as_str() && it.desired == DesiredState::Launched);
        let mut states = launched.map(|(unit, _)| observed.get(unit).map(|it| it.active)).peekable();
        states.peek().is_some()
            && !states.any(|it| matches!(it, Some(ActiveState::Active | ActiveState::Failed)))
    })
}

/// Whether a unit may start after a reboot without the store: the cluster never runs it elsewhere by itself, and
/// running it again does no harm.
pub fn starts_offline(file: &UnitFile) -> bool {
    let is_pinned = |it: Instance| {
        (it.stateful || it.container.writes_data())
            && !it.job
            && it.container.restart.condition != RestartCondition::Never
    };
    workload(file).is_some_and(is_pinned) && file.values(SECTION, "Lock").next().is_none()
}
