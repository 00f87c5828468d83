//! The comparison of a snapshot with the cluster that it would replace.

use std::collections::{BTreeMap, BTreeSet};

use proa_machine_api::inventory::{self, Machine};
use serde::Deserialize;

/// The name of the public wrapping key of an unauthenticated cluster.
const NO_KEY: &str = "none";

/// The fields that identify fleetd's record of an encrypted value.
#[derive(Deserialize)]
struct Envelope {
    keys: BTreeMap<String, String>,
    #[serde(rename = "chunks")]
    _chunks: usize,
}

/// The records of a snapshot that an operator must know about before a restore.
#[derive(Debug, Default)]
pub struct Contents {
    machines: BTreeSet<String>,
    services: BTreeSet<String>,
    /// The names of the cluster keys that decrypt each value.
    envelopes: BTreeMap<String, Vec<String>>,
}

impl Contents {
    /// Applies the next revision of a key; `None` deletes it. fleet's registry may have any prefix.
    pub fn apply(&mut self, key: &str, value: Option<&[u8]>) {
        let Some((directory, name)) = key.rsplit_once('/') else { return };
        let update = |set: &mut BTreeSet<String>| match value {
            Some(_) => set.insert(name.to_owned()),
            None => set.remove(name),
        };
        if key.starts_with(inventory::PREFIX) {
            update(&mut self.machines);
        } else if directory.ends_with("/services") {
            update(&mut self.services);
        } else if directory.ends_with("/envelopes") {
            match value.and_then(|json| serde_json::from_slice::<Envelope>(json).ok()) {
                Some(envelope) => self.envelopes.insert(key.to_owned(), envelope.keys.into_keys().collect()),
                None => self.envelopes.remove(key),
            };
        }
    }

    /// A cluster key of the snapshot's secrets, if no known key decrypts any of them.
    pub fn missing_key(&self, is_known: impl Fn(&String) -> bool) -> Option<&String> {
        let keys = || self.envelopes.values().flatten();
        keys().next().filter(|_| !keys().any(|name| name == NO_KEY || is_known(name)))
    }

    /// The lines of a restore's plan for a cluster with these machines and services.
    pub fn describe<'a>(&self, machines: &[Machine], services: impl Iterator<Item = &'a str>) -> Vec<String> {
        let is_foreign = machines.iter().all(|it| !self.machines.contains(&it.id));
        let origin = is_foreign.then(|| "The snapshot was not taken on any of these machines.".to_owned());
        let removed = services.filter(|name| !self.services.contains(*name));
        let removed = removed.map(|name| format!("Remove the service {name}, which is not in the snapshot."));
        origin.into_iter().chain(removed).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_revision_of_a_record_counts() {
        let mut contents = Contents::default();
        for (key, value) in [
            ("/proa/machines/a", Some("{}")),
            ("/other/services/old", Some("{}")),
            ("/other/services/web", Some("{}")),
            ("/other/services/old", None),
            ("/mail/envelopes/1", Some(r#"{"keys": {"first": ""}}"#)),
            ("/other/envelopes/1", Some(r#"{"keys": {"first": ""}, "chunks": 1}"#)),
            ("/other/envelopes/1", Some(r#"{"keys": {"second": ""}, "chunks": 1}"#)),
        ] {
            contents.apply(key, value.map(str::as_bytes));
        }
        assert_eq!(contents.missing_key(|name| name == "first"), Some(&"second".to_owned()));
        assert_eq!(contents.missing_key(|name| name == "second"), None);
        let plan = |id: &str| {
            contents.describe(&[Machine { id: id.into(), ..Machine::default() }], ["old", "web"].into_iter())
        };
        assert_eq!(plan("a"), ["Remove the service old, which is not in the snapshot."]);
        assert!(plan("b")[0].contains("not taken on any of these machines"));
    }
}
