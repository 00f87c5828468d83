//! An nftables table as data, and the scripts for `nft -f` that install it in one transaction.

use std::collections::{BTreeMap, BTreeSet};

const TABLE: &str = "ip proa-services";

/// The content of netd's table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    chains: BTreeMap<String, Chain>,
    sets: BTreeMap<String, Set>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Chain {
    hook: Option<&'static str>,
    rules: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Set {
    data_type: &'static str,
    elements: BTreeSet<String>,
}

impl Set {
    fn keyword(&self) -> &'static str {
        if self.data_type.contains(':') { "map" } else { "set" }
    }
}

impl Table {
    pub(crate) fn chain(&mut self, name: &str, rules: Vec<String>) {
        self.chains.insert(name.to_owned(), Chain { hook: None, rules });
    }

    pub(crate) fn base_chain(&mut self, name: &str, hook: &'static str, rules: Vec<String>) {
        self.chains.insert(name.to_owned(), Chain { hook: Some(hook), rules });
    }

    /// Adds a set, or a map if the type and the elements have the form `KEY : VALUE`.
    pub(crate) fn set(
        &mut self,
        name: &str,
        data_type: &'static str,
        elements: impl IntoIterator<Item: ToString>,
    ) {
        let elements = elements.into_iter().map(|element| element.to_string()).collect();
        self.sets.insert(name.to_owned(), Set { data_type, elements });
    }

    /// The script that replaces a table of unknown content.
    pub fn render(&self) -> String {
        format!("add table {TABLE}\ndelete table {TABLE}\n{}", self.render_repair())
    }

    /// The script that restores anything that was flushed or deleted, and leaves the hooks registered.
    pub fn render_repair(&self) -> String {
        format!("add table {TABLE}\n{}", self.render_change(&Self::default()))
    }

    /// The script that turns `old` into this table. Unchanged chains keep their round-robin position.
    pub fn render_change(&self, old: &Self) -> String {
        let mut lines = Vec::new();
        let changed = || self.chains.iter().filter(|(name, chain)| old.chains.get(*name) != Some(chain));
        for (name, chain) in changed() {
            let hook = chain.hook.map(|hook| format!(" {{ type {hook}; }}")).unwrap_or_default();
            lines.push(format!("add chain {TABLE} {name}{hook}\nflush chain {TABLE} {name}"));
        }
        let none = BTreeSet::new();
        for (name, set) in &self.sets {
            if !old.sets.contains_key(name) {
                lines.push(format!("add {} {TABLE} {name} {{ type {}; }}", set.keyword(), set.data_type));
            }
            let before = old.sets.get(name).map_or(&none, |set| &set.elements);
            for (verb, from, to) in [("delete", before, &set.elements), ("add", &set.elements, before)] {
                let elements: Vec<&str> = from.difference(to).map(String::as_str).collect();
                if !elements.is_empty() {
                    lines.push(format!("{verb} element {TABLE} {name} {{ {} }}", elements.join(", ")));
                }
            }
        }
        for (name, chain) in changed() {
            lines.extend(chain.rules.iter().map(|rule| format!("add rule {TABLE} {name} {rule}")));
        }
        for name in old.chains.keys().filter(|name| !self.chains.contains_key(*name)) {
            lines.push(format!("delete chain {TABLE} {name}"));
        }
        for (name, set) in old.sets.iter().filter(|(name, _)| !self.sets.contains_key(*name)) {
            lines.push(format!("delete {} {TABLE} {name}", set.keyword()));
        }
        lines.into_iter().map(|line| line + "\n").collect()
    }
}
