//! The machines of a cluster, including those that are down, and their selection by an operator.

use std::collections::BTreeMap;

use proa_base::cluster_version::ClusterVersion;
pub use proa_fleet_model::api::INVENTORY_PREFIX as PREFIX;
use serde::{Deserialize, Serialize};

/// The number of machines that keep backups and update packages.
const COPIES: usize = 3;

/// One machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Machine {
    /// Its machine ID.
    pub id: String,
    /// Its host name.
    pub name: String,
    /// Its IP address in the cluster.
    pub address: String,
    /// The port of its API; 0 if it has not registered one.
    pub port: u16,
    /// Its fleet metadata.
    pub metadata: BTreeMap<String, String>,
    /// Its member ID in hexadecimal, if it is a member of the store.
    pub member: Option<String>,
    /// The group of its reboot lock.
    pub lock_group: String,
    /// Whether it stores update packages.
    pub has_packages: bool,
    /// The version of Proa whose boot it has last proven.
    pub proven_version: ClusterVersion,
    /// Always true. Version 0.2 takes the service network's default range from this.
    pub discovers_range: bool,
    /// Always true. Version 0.2 leaves a machine without it out of builds and alerts.
    pub has_images: bool,
}

impl Machine {
    /// Whether it has registered an API. If not, it is alive, but still booting or not a Proa machine.
    pub fn has_api(&self) -> bool {
        self.port != 0
    }

    /// The `HOST:PORT` of its API.
    pub fn endpoint(&self) -> String {
        let port = if self.has_api() { self.port } else { crate::PORT };
        if self.address.contains(':') {
            format!("[{}]:{port}", self.address)
        } else {
            format!("{}:{port}", self.address)
        }
    }
}

/// The machines that an operator names.
#[derive(Clone, Debug, Default)]
pub struct Selector {
    /// Host names, addresses or prefixes of machine IDs. If there are none, all machines match.
    pub names: Vec<String>,
    /// `KEY=VALUE` pairs that all must match.
    pub metadata: Vec<String>,
}

impl Selector {
    /// The matching machines.
    ///
    /// # Errors
    /// A name is unknown or ambiguous, or nothing matches.
    pub fn select(&self, all: &[Machine]) -> Result<Vec<Machine>, String> {
        let named: Vec<&Machine> = self.names.iter().map(|name| find(all, name)).collect::<Result<_, _>>()?;
        let mut selected = all.to_vec();
        selected.retain(|machine| named.is_empty() || named.contains(&machine));
        for pair in &self.metadata {
            let (key, value) =
                pair.split_once('=').ok_or_else(|| format!("--metadata {pair:?}: expected KEY=VALUE"))?;
            selected.retain(|machine| machine.metadata.get(key).is_some_and(|it| it == value));
        }
        if selected.is_empty() {
            return Err(format!(
                "no machine has the metadata {}; see proactl status",
                self.metadata.join(",")
            ));
        }
        Ok(selected)
    }
}

/// The machine with this host name, address or ID prefix.
///
/// # Errors
/// There is none, or more than one.
pub fn find<'a>(all: &'a [Machine], name: &str) -> Result<&'a Machine, String> {
    // fleetctl prints IDs with an ellipsis.
    let prefix = name.trim_end_matches('.');
    let matches = |it: &&Machine| {
        !prefix.is_empty() && (it.name == name || it.address == name || it.id.starts_with(prefix))
    };
    match all.iter().filter(matches).collect::<Vec<_>>()[..] {
        [machine] => Ok(machine),
        [] => Err(format!("unknown machine {name:?}: expected a name, address or ID from proactl status")),
        ref many => {
            Err(format!("{name:?} matches {} machines; specify a host name or a longer ID", many.len()))
        }
    }
}

/// The machines that keep backups and update packages: all members, and others if there are few members.
pub fn replicas(all: &[Machine]) -> Vec<&Machine> {
    let (mut chosen, others): (Vec<_>, Vec<_>) =
        all.iter().filter(|it| it.has_api()).partition(|it| it.member.is_some());
    chosen.extend(others.into_iter().take(COPIES.saturating_sub(chosen.len())));
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_never_matches_more_than_it_says() {
        let all = [("aa1", "eu"), ("aa2", "us"), ("b", "eu")].map(|(id, region)| Machine {
            id: id.into(),
            name: format!("proa-{id}"),
            metadata: [("region".into(), region.into())].into(),
            ..Machine::default()
        });
        let rows: [(&[&str], &[&str], Option<&str>); 8] = [
            (&[], &[], Some("aa1 aa2 b")),
            (&["b", "proa-aa1", "b..."], &[], Some("aa1 b")),
            (&[], &["region=eu"], Some("aa1 b")),
            (&["aa2", "b"], &["region=eu"], Some("b")),
            (&["aa"], &[], None),
            (&[""], &[], None),
            (&[], &["region"], None),
            (&[], &["region=asia"], None),
        ];
        for (names, metadata, want) in rows {
            let [names, metadata] =
                [names, metadata].map(|list| list.iter().map(|it| it.to_string()).collect());
            let selector = Selector { names, metadata };
            let ids =
                selector.select(&all).map(|it| it.into_iter().map(|it| it.id).collect::<Vec<_>>().join(" "));
            assert_eq!(ids.ok().as_deref(), want, "{selector:?}");
        }
    }
}
