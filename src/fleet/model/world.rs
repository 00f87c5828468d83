//! Who runs where, while the engine makes up its mind: a copy of the schedule
//! that can be changed, and the question whether a unit may be on a machine.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use proa_base::ids::MachineId;

use crate::cluster::Cluster;
use crate::layout::{Constraints, Layout, Rank};
use crate::requirements::{IdStart, Requirements};
use crate::unit_name::UnitName;

/// Why a unit is not where its users want it. Its `Display` is for users.
///
/// In order of how near the unit came to a place: when machines refuse a unit
/// for different reasons, the last of them in this order is the one to tell.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Obstacle {
    /// Templates are for making instances of.
    #[error("a template cannot be scheduled; start an instance of it")]
    Template,
    /// The registry does not say what it asks for.
    #[error("{0}")]
    Unreadable(String),
    /// Nobody is there.
    #[error("the cluster has no machines")]
    NoMachine,
    /// The boot grace period.
    #[error("its machine has not returned from a power failure yet; to move it now, run fleetctl drain {0}")]
    Booting(MachineId),
    /// `Pin=`.
    #[error("it is pinned to its data on machine {}; to start it elsewhere, run fleetctl unpin", .0.short())]
    Pinned(MachineId),
    /// The pin of a unit that has this one in its `MachineOf=`.
    #[error("its follower {0} is pinned to its data; to start both elsewhere, run fleetctl unpin {0}")]
    PinnedFollower(UnitName),
    /// `Secret=`, `AtMostOnce=` or `Lock=`.
    #[error("no eligible machine runs a release that supports secrets and locks")]
    Unsupported,
    /// `MachineID=`.
    #[error("machine {0} is not in the cluster")]
    NotTheMachine(IdStart),
    /// `MachineMetadata=`.
    #[error("no machine has metadata {0}")]
    Metadata(String),
    /// `MachineOf=`.
    #[error("no eligible machine has unit {0}, which MachineOf requires")]
    Peer(UnitName),
    /// `Conflicts=`, of this unit or of the other one.
    #[error("every eligible machine has a conflicting unit, such as {0}")]
    Conflict(UnitName),
    /// `Replaces=` of the other one.
    #[error("every eligible machine has a unit that replaces it, such as {0}")]
    Replaced(UnitName),
    /// Machines that are given no more units.
    #[error("every eligible machine is cordoned, such as {machine}{}", because(.reason))]
    Cordoned {
        /// One of them.
        machine: MachineId,
        /// Why, in the words of whoever did it.
        reason: String,
    },
    /// Machines that cannot run units.
    #[error("every eligible machine is degraded or cordoned, such as {machine}{}", because(.reason))]
    Degraded {
        /// One that is degraded.
        machine: MachineId,
        /// Its fault.
        reason: String,
    },
}

fn because(reason: &str) -> String {
    if reason.is_empty() { String::new() } else { format!(" ({reason})") }
}

/// The machine to which data ties a unit, and the obstacle on all others. Its own pin comes first.
pub(crate) fn anchor(cluster: &Cluster, name: &UnitName) -> Option<(MachineId, Obstacle)> {
    let of_follower =
        || cluster.pinned_follower(name).map(|(unit, pin)| (pin, Obstacle::PinnedFollower(unit.clone())));
    cluster.pin(name).map(|pin| (pin, Obstacle::Pinned(pin))).or_else(of_follower)
}

/// The way in which a machine is found. Both ways find the same one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Search {
    /// Tries every machine in order.
    Exhaustive,
    /// Skips machines that are known to refuse the unit.
    Pruned,
}

/// The arrival of a unit on a usable machine, or its departure.
pub(crate) struct Movement {
    pub unit: UnitName,
    pub asks: Constraints,
    pub machine: MachineId,
}

/// The schedule as it would be.
pub(crate) struct World<'a> {
    pub layout: &'a mut Layout,
    /// The changes that other units have yet to react to.
    pub movements: Vec<Movement>,
    cluster: &'a Cluster,
    search: Search,
    /// For each set of requirements, the rank up to which all machines refuse it, and their nearest obstacle.
    /// An arrival only moves a machine back and makes it stricter, so only a departure invalidates this.
    refused: BTreeMap<&'a Requirements, (Rank, Obstacle)>,
}

impl<'a> World<'a> {
    pub(crate) fn new(cluster: &'a Cluster, layout: &'a mut Layout, search: Search) -> Self {
        Self { layout, movements: Vec::new(), cluster, search, refused: BTreeMap::new() }
    }

    /// Puts a unit on exactly these machines, with its current requirements.
    pub(crate) fn reset(&mut self, name: &UnitName, machines: &BTreeSet<MachineId>) {
        for machine in self.machines_of(name) {
            let known = self.layout.get(name, machine).and_then(Option::as_ref);
            if !machines.contains(&machine) || known != self.cluster.requirements(name) {
                self.unplace(name, machine);
            }
        }
        machines.iter().for_each(|machine| self.place(name, *machine));
    }

    pub(crate) fn place(&mut self, name: &UnitName, machine: MachineId) {
        if self.layout.get(name, machine).is_some() {
            return;
        }
        let asks = self.cluster.requirements(name).cloned();
        self.layout.insert(name, &asks, machine);
        if self.layout.usable.contains_key(&machine) {
            self.movements.push(Movement { unit: name.clone(), asks, machine });
        }
    }

    pub(crate) fn unplace(&mut self, name: &UnitName, machine: MachineId) {
        let Some(asks) = self.layout.get(name, machine).cloned() else { return };
        self.layout.remove(name, machine);
        if self.layout.usable.contains_key(&machine) {
            self.refused.clear();
            self.movements.push(Movement { unit: name.clone(), asks, machine });
        }
    }

    pub(crate) fn requirements(&self, name: &UnitName) -> Option<&'a Requirements> {
        self.cluster.requirements(name).map(AsRef::as_ref)
    }

    /// The machines a unit is on.
    pub(crate) fn machines_of(&self, name: &UnitName) -> BTreeSet<MachineId> {
        self.layout.machines_of(name).collect()
    }

    /// The machine to pin a unit to, if it asks for that and has no pin. One that the unit is about to leave
    /// does not count, or `fleetctl unpin` would be undone at once.
    pub(crate) fn new_pin(&self, name: &UnitName) -> Option<MachineId> {
        self.requirements(name).filter(|asks| asks.pin && self.cluster.pin(name).is_none())?;
        let mut machines = self.machines_of(name).into_iter();
        machines
            .find(|machine| self.layout.usable.contains_key(machine) && !self.cluster.is_draining(*machine))
    }

    /// What speaks against `name` being on `machine`, for as long as it is there.
    pub(crate) fn objection(&self, name: &UnitName, machine: MachineId) -> Option<Obstacle> {
        self.violation(name, self.requirements(name)?, machine)
    }

    fn violation(&self, name: &UnitName, asks: &Requirements, machine: MachineId) -> Option<Obstacle> {
        let Some(usable) = self.layout.usable.get(&machine) else {
            return Some(Obstacle::NoMachine);
        };
        if let Some((_, obstacle)) = anchor(self.cluster, name).filter(|(pin, _)| *pin != machine) {
            return Some(obstacle);
        }
        let is_older_release =
            || self.cluster.machines()[&machine].as_ref().is_some_and(|it| !it.is_supported());
        if (asks.lock.is_some() || !asks.secrets.is_empty()) && is_older_release() {
            return Some(Obstacle::Unsupported);
        }
        if let Some(only) = asks.machine_id.as_ref().filter(|only| !only.fits(machine)) {
            return Some(Obstacle::NotTheMachine(only.clone()));
        }
        if !asks.metadata_matches(&usable.metadata) {
            return Some(Obstacle::Metadata(asks.metadata_text()));
        }
        if let Some(peer) = asks.machine_of.iter().find(|peer| self.layout.get(peer, machine).is_none()) {
            return Some(Obstacle::Peer(peer.clone()));
        }
        let rival = self.layout.neighbors(name, Some(asks), machine).find(|(other, theirs)| {
            asks.conflicts_with(other) || theirs.is_some_and(|theirs| theirs.conflicts_with(name))
        });
        rival.map(|(rival, _)| Obstacle::Conflict(rival.clone()))
    }

    /// The units that leave `machine` when `name` comes there.
    pub(crate) fn driven_away_by(&self, name: &UnitName, machine: MachineId) -> Vec<UnitName> {
        let Some(asks) = self.requirements(name).filter(|asks| !asks.replaces.is_empty()) else {
            return Vec::new();
        };
        let others = self.layout.neighbors(name, Some(asks), machine);
        others
            .filter(|other| drives_away((name, Some(asks)), *other))
            .map(|(other, _)| other.clone())
            .collect()
    }

    /// Why a machine is given nothing new.
    pub(crate) fn unschedulable(&self, machine: MachineId) -> Option<Obstacle> {
        if let Some(degradation) = self.cluster.degradation(machine) {
            return Some(Obstacle::Degraded { machine, reason: degradation.reason.clone() });
        }
        let reason = self.cluster.cordons().get(&machine)?.reason.clone();
        Some(Obstacle::Cordoned { machine, reason })
    }

    /// The reason why a machine does not accept a new unit.
    fn refusal(
        &self,
        name: &UnitName,
        asks: &Requirements,
        machine: MachineId,
        peaceful: bool,
    ) -> Option<Obstacle> {
        let replaced = || {
            let by_other = self
                .layout
                .neighbors(name, None, machine)
                .find(|other| drives_away(*other, (name, Some(asks))));
            let by_this = || self.driven_away_by(name, machine).into_iter().next();
            by_other
                .map(|(other, _)| other.clone())
                .or_else(|| peaceful.then(by_this).flatten())
                .map(Obstacle::Replaced)
        };
        self.violation(name, asks, machine).or_else(replaced).or_else(|| self.unschedulable(machine))
    }

    /// The usable machines whose IDs have this prefix.
    fn with_prefix(&self, only: &IdStart) -> Vec<MachineId> {
        let below = only.last().into_iter().flat_map(|last| self.layout.usable.range(..=last).rev());
        below.map(|(id, _)| *id).take_while(|id| only.fits(*id)).collect()
    }

    /// The only machines that can accept a unit, and the nearest obstacle that any other machine can have.
    fn shortlist(&self, name: &UnitName, asks: &Requirements) -> Option<(BTreeSet<Rank>, Obstacle)> {
        let (machines, obstacle) = if let Some((pin, obstacle)) = anchor(self.cluster, name) {
            (vec![pin], obstacle)
        } else if let Some(only) = &asks.machine_id {
            (self.with_prefix(only), Obstacle::NotTheMachine(only.clone()))
        } else {
            let peer = asks.machine_of.first()?;
            (self.layout.machines_of(peer).collect(), Obstacle::Peer(peer.clone()))
        };
        Some((machines.iter().filter_map(|id| Some(self.layout.usable.get(id)?.rank)).collect(), obstacle))
    }

    /// The machine with the fewest units that takes this one; of several the one
    /// with the lowest id. Flapping machines come last.
    ///
    /// `peaceful`: not where it would drive others away.
    pub(crate) fn choose(&mut self, name: &UnitName, peaceful: bool) -> Result<MachineId, Obstacle> {
        let asks = self.requirements(name).ok_or(Obstacle::NoMachine)?;
        if let Some(only) = asks.machine_id.as_ref().filter(|only| self.with_prefix(only).is_empty()) {
            return Err(Obstacle::NotTheMachine(only.clone()));
        }
        let is_pruned = self.search == Search::Pruned;
        let (shortlist, limit) = self.shortlist(name, asks).filter(|_| is_pruned).unzip();
        // A unit does not conflict with itself, so its own machine may treat it unlike its siblings.
        let is_placed = self.layout.machines_of(name).any(|id| self.layout.usable.contains_key(&id));
        if is_pruned && shortlist.is_none() && !is_placed {
            return self.resume_search(name, asks, peaceful);
        }
        let (shortlist, mut nearest) = (shortlist.unwrap_or_default(), Obstacle::NoMachine);
        for (index, rank) in shortlist.iter().chain(&self.layout.ranking).enumerate() {
            if index >= shortlist.len() && limit.as_ref().is_some_and(|limit| nearest >= *limit) {
                break;
            }
            match self.refusal(name, asks, rank.machine, peaceful) {
                None => return Ok(rank.machine),
                Some(obstacle) => nearest = nearest.max(obstacle),
            }
        }
        Err(nearest)
    }

    /// Continues after the machines that have refused another unit with the same requirements.
    fn resume_search(
        &mut self,
        name: &UnitName,
        asks: &'a Requirements,
        peaceful: bool,
    ) -> Result<MachineId, Obstacle> {
        let (start, nearest) = self.refused.get(asks).cloned().unzip();
        let mut nearest = nearest.unwrap_or(Obstacle::NoMachine);
        let (mut applies_to_siblings, mut progress) = (true, None);
        let chosen = self.layout.ranking.range((start.map_or(Unbounded, Excluded), Unbounded)).find(|rank| {
            let Some(obstacle) = self.refusal(name, asks, rank.machine, peaceful) else { return true };
            applies_to_siblings &= !matches!(obstacle, Obstacle::Replaced(_))
                && !matches!(&obstacle, Obstacle::Conflict(rival) if !asks.conflicts_with(rival));
            if obstacle > nearest {
                nearest = obstacle;
            }
            if applies_to_siblings {
                progress = Some((**rank, nearest.clone()));
            }
            false
        });
        self.refused.extend(progress.map(|progress| (asks, progress)));
        chosen.map(|rank| rank.machine).ok_or(nearest)
    }
}

/// Whether `driver` drives `driven` away from a machine they share. Two units
/// that replace each other do neither, and global units are everywhere.
fn drives_away(
    driver: (&UnitName, Option<&Requirements>),
    driven: (&UnitName, Option<&Requirements>),
) -> bool {
    let ((driver, Some(driver_asks)), (driven, Some(driven_asks))) = (driver, driven) else { return false };
    driver_asks.replaces_unit(driven)
        && !driven_asks.replaces_unit(driver)
        && !driven_asks.global
        && !driver_asks.global
}
