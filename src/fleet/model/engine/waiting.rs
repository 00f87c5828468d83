//! The units that would accept another machine, indexed by the units that they refer to.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::cluster::remove_member;
use crate::glob::Glob;
use crate::requirements::Requirements;
use crate::unit_name::UnitName;
use crate::world::Movement;

/// Global units, and units that no machine accepts.
#[derive(Clone, Debug, Default)]
pub(super) struct Waiting {
    units: BTreeMap<UnitName, Arc<Requirements>>,
    by_pattern: BTreeMap<Glob, BTreeSet<UnitName>>,
    by_peer: BTreeMap<UnitName, BTreeSet<UnitName>>,
}

impl Waiting {
    pub fn insert(&mut self, name: &UnitName, asks: &Arc<Requirements>) {
        for pattern in asks.patterns() {
            self.by_pattern.entry(pattern.clone()).or_default().insert(name.clone());
        }
        for peer in &asks.machine_of {
            self.by_peer.entry(peer.clone()).or_default().insert(name.clone());
        }
        self.units.insert(name.clone(), Arc::clone(asks));
    }

    pub fn remove(&mut self, name: &UnitName) {
        let Some(asks) = self.units.remove(name) else { return };
        asks.patterns().for_each(|pattern| remove_member(&mut self.by_pattern, pattern, name));
        asks.machine_of.iter().for_each(|peer| remove_member(&mut self.by_peer, peer, name));
    }

    pub fn take_all(&mut self) -> impl Iterator<Item = UnitName> + use<> {
        std::mem::take(self).units.into_keys()
    }

    /// The units that refer to the one that has moved, and those that its patterns match.
    pub fn affected_by(&self, Movement { unit, asks, .. }: &Movement) -> Vec<UnitName> {
        let matching = self.by_pattern.iter().filter(|(pattern, _)| pattern.matches(unit.as_str()));
        let referring = matching.map(|(_, units)| units).chain(self.by_peer.get(unit)).flatten();
        let patterns = asks.iter().flat_map(|asks| asks.patterns());
        let matched =
            patterns.flat_map(|pattern| self.units.keys().filter(|name| pattern.matches(name.as_str())));
        referring.chain(matched).cloned().collect()
    }
}
