//! Containers that units want of each other: by their volumes, or by a link.

use super::{Folder, Unit};
use std::collections::{BTreeMap, BTreeSet};

impl Folder {
    /// A container whose volumes or ports `unit` wants, and that no unit can make beside it.
    pub(super) fn missing_container<'a>(&self, unit: &'a Unit) -> Option<&'a str> {
        let is_made = |name: &str| self.makers(name).any(|maker| share_machine(maker, unit));
        let unmade = unit.wanted_containers().find(|name| !name.contains('$') && !is_made(name));
        let others = || self.units.iter().flat_map(|other| other.options("name"));
        unmade.or_else(|| unit.searched_containers().find(|name| !others().any(|made| made.contains(name))))
    }

    /// A container that `unit` calls a program in before it starts its own, and that no other unit makes.
    pub(super) fn missing_helper<'a>(&self, unit: &'a Unit) -> Option<&'a str> {
        let others = || self.units.iter().filter(|other| other.name != unit.name);
        let is_made =
            |name: &str| others().flat_map(|other| other.options("name")).any(|made| made.contains(name));
        unit.entered_containers().find(|name| !is_made(name))
    }

    /// Those of `names` that others of them ask for, or whose containers they want: a person starts
    /// them first.
    pub fn first(&self, names: &[String]) -> Vec<String> {
        let units = names.iter().filter_map(|name| self.unit(name));
        let makers: BTreeSet<&str> =
            units.flat_map(|unit| self.makers_for(unit).chain(self.asked_by(unit))).collect();
        names.iter().filter(|name| makers.contains(name.as_str())).cloned().collect()
    }

    /// The units that make containers which `unit` wants.
    pub fn makers_for<'a>(&'a self, unit: &'a Unit) -> impl Iterator<Item = &'a str> {
        unit.wanted_containers().flat_map(|name| self.makers(name)).map(|maker| maker.name.as_str())
    }

    fn makers<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Unit> {
        self.units.iter().filter(move |unit| unit.options("name").any(|made| made == name))
    }
}

impl Unit {
    fn wanted_containers(&self) -> impl Iterator<Item = &str> {
        let values = self.options("volumes-from").chain(self.options("link"));
        values.map(|value| value.split(':').next().unwrap_or(value))
    }

    /// The containers of `docker ps --filter=name=NAME` in what the unit runs.
    fn searched_containers(&self) -> impl Iterator<Item = &str> {
        let parts = self.values(&["ExecStart"]).flat_map(|line| line.split("filter=name=").skip(1));
        parts.filter_map(|part| part.split([' ', ')', '"', '\'']).next()).filter(|name| !name.contains('$'))
    }

    /// The containers of `docker exec NAME` and `docker exec $(docker ps | grep NAME)`.
    fn entered_containers(&self) -> impl Iterator<Item = &str> {
        self.values(&["ExecStartPre"]).filter_map(|line| {
            let (_, target) = line.split_once("docker exec ")?;
            let Some(search) = target.strip_prefix("$(") else {
                return target.split_whitespace().next().filter(|word| !word.starts_with(['-', '$']));
            };
            search.split_once("grep ")?.1.split([' ', '|', ')']).next()
        })
    }

    /// The values of an option of docker, in each of its forms: `--name a`, `--name=a`, `-name a`.
    pub(super) fn options<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let words: Vec<&str> = self.words().collect();
        let places = 0..words.len();
        let value = move |at: usize| {
            let option = words[at].strip_prefix('-')?.trim_start_matches('-').strip_prefix(name)?;
            if option.is_empty() { words.get(at + 1).copied() } else { option.strip_prefix('=') }
        };
        places.filter_map(value)
    }
}

/// Whether one machine can have the metadata that both units ask for.
fn share_machine(one: &Unit, other: &Unit) -> bool {
    let metadata = |unit: &Unit| {
        let mut wanted: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for (key, value) in unit.metadata() {
            wanted.entry(key.to_owned()).or_default().insert(value.to_owned());
        }
        wanted
    };
    let others = metadata(other);
    metadata(one).iter().all(|(key, values)| others.get(key).is_none_or(|other| !other.is_disjoint(values)))
}
