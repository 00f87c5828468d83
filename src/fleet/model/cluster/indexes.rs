//! Secondary indexes of a [`Cluster`], so that no frequent query scans all units or machines.

use std::collections::{BTreeMap, BTreeSet};

use proa_base::ids::MachineId;

use super::{Cluster, Placement, remove_inner, remove_member};
use crate::registry::{DesiredState, Key, Revision};
use crate::suspicion::{MIN_QUORUM, Standing};
use crate::unit_file::UnitHash;
use crate::unit_name::UnitName;

/// Each index depends only on the current records, not on the order of events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Indexes {
    /// The units that refer to each body.
    pub users: BTreeMap<UnitHash, BTreeSet<UnitName>>,
    /// Bodies without a reference.
    pub unused: BTreeSet<UnitHash>,
    /// The number of placements that refer to each body.
    references: BTreeMap<UnitHash, usize>,
    machines_of: BTreeMap<UnitName, BTreeSet<MachineId>>,
    /// The units that name each unit in `MachineOf=`, and the reverse.
    followers: BTreeMap<UnitName, BTreeSet<UnitName>>,
    peers: BTreeMap<UnitName, Vec<UnitName>>,
    absent: BTreeSet<MachineId>,
    /// The machines that cannot reach each machine, with the quorum that they require.
    votes: BTreeMap<MachineId, BTreeMap<MachineId, usize>>,
    /// The verdicts of the machines that do not find each machine stable.
    standings: BTreeMap<MachineId, BTreeMap<MachineId, Standing>>,
}

impl Cluster {
    pub(super) fn set_placement(&mut self, machine: MachineId, name: UnitName, new: Option<Placement>) {
        let old = if let Some(new) = new {
            self.indexes.machines_of.entry(name.clone()).or_default().insert(machine);
            self.schedule.entry(machine).or_default().insert(name, new)
        } else {
            let old = self.schedule.get(&machine).and_then(|units| units.get(&name)).copied();
            remove_member(&mut self.indexes.machines_of, &name, &machine);
            remove_inner(&mut self.schedule, &machine, &name);
            old
        };
        if let Some(record) = new.and_then(|it| it.record) {
            *self.indexes.references.entry(record.hash).or_default() += 1;
            self.indexes.unused.remove(&record.hash);
        }
        if let Some(record) = old.and_then(|it| it.record) {
            let rest = self.indexes.references.remove(&record.hash).filter(|count| *count > 1);
            self.indexes.references.extend(rest.map(|count| (record.hash, count - 1)));
            self.review_body(record.hash);
        }
    }

    pub(super) fn review_body(&mut self, hash: UnitHash) {
        let Indexes { users, references, unused, .. } = &mut self.indexes;
        if !users.contains_key(&hash) && !references.contains_key(&hash) && self.bodies.contains_key(&hash) {
            unused.insert(hash);
        } else {
            unused.remove(&hash);
        }
    }

    /// Updates the indexes that depend on whether a key exists.
    pub(super) fn reindex(&mut self, key: &Key) {
        if let Key::Body(hash) = key {
            self.review_body(*hash);
            Vec::from_iter(self.users_of(*hash).cloned()).iter().for_each(|name| self.review_peers(name));
        }
        if let Key::Unit(name) = key {
            self.review_peers(name);
        }
        if let Key::Machine(voter) = key {
            for (suspect, quorum) in self.votes_of(*voter) {
                self.indexes.votes.entry(suspect).or_default().insert(*voter, quorum);
            }
            for (subject, standing) in self.verdicts_of(*voter) {
                self.indexes.standings.entry(subject).or_default().insert(*voter, standing);
            }
        }
        if let Key::Machine(id) | Key::Schedule(id, _) = key {
            if !self.machines.contains_key(id) && self.schedule.contains_key(id) {
                self.indexes.absent.insert(*id);
            } else {
                self.indexes.absent.remove(id);
            }
        }
    }

    fn review_peers(&mut self, name: &UnitName) {
        let peers =
            Vec::from_iter(self.requirements(name).into_iter().flat_map(|asks| &asks.machine_of).cloned());
        for old in self.indexes.peers.remove(name).into_iter().flatten() {
            remove_member(&mut self.indexes.followers, &old, name);
        }
        for peer in &peers {
            self.indexes.followers.entry(peer.clone()).or_default().insert(name.clone());
        }
        if !peers.is_empty() {
            self.indexes.peers.insert(name.clone(), peers);
        }
    }

    /// The units that a unit follows through `MachineOf=`, directly or not.
    pub(crate) fn peers_of(&self, name: &UnitName) -> BTreeSet<&UnitName> {
        reachable(&self.indexes.peers, name)
    }

    /// A pinned unit that follows this one, directly or not, and its machine. It could not follow anywhere else.
    pub(crate) fn pinned_follower(&self, name: &UnitName) -> Option<(&UnitName, MachineId)> {
        self.requirements(name).filter(|asks| !asks.global && asks.machine_id.is_none())?;
        let is_wanted = |unit: &&UnitName| {
            self.known_unit(unit).is_some_and(|known| known.record.desired != DesiredState::Inactive)
        };
        let followers = reachable(&self.indexes.followers, name).into_iter();
        followers.filter(is_wanted).find_map(|unit| Some((unit, self.pin(unit)?)))
    }

    /// Call this before a machine's record changes.
    pub(super) fn forget_votes(&mut self, voter: MachineId) {
        for (suspect, _) in self.votes_of(voter) {
            remove_inner(&mut self.indexes.votes, &suspect, &voter);
        }
        for (subject, _) in self.verdicts_of(voter) {
            remove_inner(&mut self.indexes.standings, &subject, &voter);
        }
    }

    fn verdicts_of(&self, voter: MachineId) -> Vec<(MachineId, Standing)> {
        let Some(Some(record)) = self.machines.get(&voter) else { return Vec::new() };
        record.unreachable.standings.iter().filter_map(|(id, it)| Some((id.parse().ok()?, *it))).collect()
    }

    /// The machines whose reachability or standing depends on a machine's record.
    pub(crate) fn judged_by(&self, voter: MachineId) -> impl Iterator<Item = MachineId> + use<> {
        let subjects = self.verdicts_of(voter).into_iter().map(|it| it.0);
        self.votes_of(voter).into_iter().map(|it| it.0).chain(subjects)
    }

    /// The machines whose [`Self::standing`] is the worst.
    pub(crate) fn unreliable(&self) -> impl Iterator<Item = MachineId> {
        self.indexes.standings.keys().copied().filter(|id| self.standing(*id) == Standing::Unreliable)
    }

    /// The others' verdict on a machine. One voter makes it recovering at most, because the fault may be the voter's.
    pub fn standing(&self, machine: MachineId) -> Standing {
        let Some(verdicts) = self.indexes.standings.get(&machine) else { return Standing::Stable };
        match verdicts.values().filter(|it| **it == Standing::Unreliable).count() {
            MIN_QUORUM.. => Standing::Unreliable,
            _ => Standing::Recovering,
        }
    }

    /// Whether another unit names this one in `MachineOf=`.
    pub(crate) fn has_followers(&self, name: &UnitName) -> bool {
        self.indexes.followers.contains_key(name)
    }

    /// The machines that a machine cannot reach, with the quorum that it requires.
    fn votes_of(&self, voter: MachineId) -> Vec<(MachineId, usize)> {
        let Some(Some(record)) = self.machines.get(&voter) else { return Vec::new() };
        let suspects = record.unreachable.machines.iter().filter_map(|id| id.parse().ok());
        suspects.map(|id| (id, record.unreachable.quorum)).collect()
    }

    /// Whether enough machines agree that they cannot reach this one. Its lease may not have expired yet.
    pub fn is_unreachable(&self, machine: MachineId) -> bool {
        let has_quorum =
            |votes: &BTreeMap<_, usize>| votes.values().all(|it| votes.len() >= MIN_QUORUM.max(*it));
        self.indexes.votes.get(&machine).is_some_and(has_quorum)
    }

    /// Whether a machine has no lease, or is unreachable.
    pub fn is_down(&self, machine: MachineId) -> bool {
        !self.machines().contains_key(&machine) || self.is_unreachable(machine)
    }

    /// Bodies that no unit and no machine refers to, each with its revision.
    pub fn unused_bodies(&self) -> impl Iterator<Item = (UnitHash, Revision)> {
        self.indexes.unused.iter().map(|hash| (*hash, self.bodies[hash].mod_revision))
    }

    /// The units whose file has this hash.
    pub(crate) fn users_of(&self, hash: UnitHash) -> impl Iterator<Item = &UnitName> {
        self.indexes.users.get(&hash).into_iter().flatten()
    }

    /// The machines on which a unit is scheduled.
    pub fn machines_of(&self, name: &UnitName) -> impl Iterator<Item = MachineId> + use<'_> {
        self.indexes.machines_of.get(name).into_iter().flatten().copied()
    }

    /// The units that are scheduled on a machine.
    pub fn units_on(&self, machine: MachineId) -> impl Iterator<Item = &UnitName> {
        self.schedule.get(&machine).into_iter().flat_map(BTreeMap::keys)
    }

    /// All units that exist or are still scheduled.
    pub(crate) fn unit_names(&self) -> BTreeSet<UnitName> {
        self.units.keys().chain(self.indexes.machines_of.keys()).cloned().collect()
    }

    /// The machines that have units but no record.
    pub(crate) fn absent(&self) -> &BTreeSet<MachineId> {
        &self.indexes.absent
    }
}

/// The units to which a path of `edges` leads from `start`.
fn reachable<'a, Units>(edges: &'a BTreeMap<UnitName, Units>, start: &UnitName) -> BTreeSet<&'a UnitName>
where
    &'a Units: IntoIterator<Item = &'a UnitName>,
{
    let (mut found, mut queue) = (BTreeSet::new(), Vec::from_iter(edges.get(start)));
    while let Some(units) = queue.pop() {
        queue.extend(units.into_iter().filter(|unit| found.insert(*unit)).filter_map(|unit| edges.get(unit)));
    }
    found
}
