//! The cluster version: the lowest release of Proa on any machine.
//!
//! Rolling updates and rollbacks mix releases. A change that an older release would misread is a [`Feature`]:
//!
//! * It is refused while any machine has a lower version, even one that is down. A machine's version counts once
//!   its boot is proven, because until then it can fall back by itself.
//! * Its first use leaves a key under [`FEATURES_PREFIX`]. While that exists, the updater refuses to roll a machine
//!   back, or to downgrade it, below the feature's version.
//!
//! This is Proa's own version without its patch level. The version of an image is its publisher's choice.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The prefix of the features in use. The name follows, and the value is the version that it needs.
pub const FEATURES_PREFIX: &str = "/proa/features/";
/// The machines that a message names.
const MAX_NAMES: usize = 10;

/// A major and a minor version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ClusterVersion(pub u32, pub u32);

impl ClusterVersion {
    /// The oldest release that can share a cluster with this one. It records its version only with fleet, so it
    /// stands for any other record without one.
    pub const OLDEST: Self = Self(0, 2);

    /// This build's.
    pub fn current() -> Self {
        env!("CARGO_PKG_VERSION").parse().expect("Cargo checks the version")
    }

    /// The version in a record of fleet's registry.
    pub fn of_record(version: &str) -> Self {
        version.parse().unwrap_or(Self::OLDEST)
    }
}

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::OLDEST
    }
}

impl FromStr for ClusterVersion {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut numbers = text.split('.').map(|part| part.parse().ok());
        let (major, minor) = (numbers.next().flatten(), numbers.next().flatten());
        major
            .zip(minor)
            .map(|(major, minor)| Self(major, minor))
            .ok_or_else(|| format!("invalid version {text:?}: expected MAJOR.MINOR"))
    }
}

impl TryFrom<String> for ClusterVersion {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<ClusterVersion> for String {
    fn from(version: ClusterVersion) -> Self {
        version.to_string()
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.0, self.1)
    }
}

/// Something that all machines must understand.
#[derive(Clone, Copy, Debug)]
pub struct Feature<'a> {
    /// A noun phrase for messages, such as `a volume operation`.
    pub name: &'a str,
    /// The first version that has it.
    pub needs: ClusterVersion,
}

impl Feature<'_> {
    /// Checks the versions of all machines, each with its name.
    ///
    /// # Errors
    /// A message with the machines that are too old.
    pub fn check(self, machines: impl IntoIterator<Item = (String, ClusterVersion)>) -> Result<(), String> {
        let mut old = Vec::from_iter(machines.into_iter().filter(|(_, version)| *version < self.needs));
        old.sort_by(|(a, first), (b, second)| (first, a).cmp(&(second, b)));
        let Some(&(_, lowest)) = old.first() else { return Ok(()) };
        let mut names =
            Vec::from_iter(old.iter().take(MAX_NAMES).map(|(name, version)| format!("{name} ({version})")));
        names.extend((old.len() > MAX_NAMES).then(|| format!("{} more", old.len() - MAX_NAMES)));
        let remedy = match lowest < ClusterVersion::OLDEST {
            true => format!("install Proa {} first", ClusterVersion::OLDEST),
            false => "update them, or retire those that are gone".to_owned(),
        };
        Err(format!(
            "{} needs Proa {} on all machines, but these are older: {}; {remedy}",
            self.name,
            self.needs,
            names.join(", ")
        ))
    }

    /// Checks that a machine may go back to a release while this feature is in use.
    ///
    /// # Errors
    /// A message with the feature.
    pub fn check_rollback(self, target: ClusterVersion) -> Result<(), String> {
        match target < self.needs {
            true => Err(format!(
                "the cluster uses {}, which needs Proa {}, and that release has {target}",
                self.name, self.needs
            )),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DRILLS: Feature = Feature { name: "a drill", needs: ClusterVersion(0, 10) };

    #[test]
    fn a_refusal_names_the_machines_that_are_too_old() {
        #[rustfmt::skip]
        let rows = [
            ("all have it",       "0.10.0 1.0.0",       None),
            ("not by text order", "0.10.0 0.9.1",       Some("older: b (0.9); update them")),
            ("the oldest first",  "0.3.0 0.10.0 0.2.0", Some("older: c (0.2), a (0.3); update them")),
            ("no version",        "0.10.0 unknown",     Some("older: b (0.2); update them")),
            ("no longer a peer",  "0.1.0",              Some("older: a (0.1); install Proa 0.2 first")),
        ];
        for (name, versions, want) in rows {
            let machines = ('a'..).map(String::from).zip(versions.split(' ').map(ClusterVersion::of_record));
            let error = DRILLS.check(machines).err();
            assert_eq!(error.is_some(), want.is_some(), "{name}");
            assert!(error.iter().zip(want).all(|(error, want)| error.contains(want)), "{name}: {error:?}");
        }
        let many = DRILLS.check((0..1000).map(|number| (number.to_string(), ClusterVersion::OLDEST)));
        assert!(many.is_err_and(|error| error.contains(", 990 more;")));
    }

    #[test]
    fn a_rollback_must_keep_the_features_in_use() {
        let allowed = [(0, 9), (0, 10), (1, 0)]
            .map(|(major, minor)| DRILLS.check_rollback(ClusterVersion(major, minor)).is_ok());
        assert_eq!(allowed, [false, true, true]);
    }
}
