//! `[X-Fleet]`: where in the cluster a unit may run.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use proa_base::ids::MachineId;

use crate::glob::{BadGlob, Glob};
use crate::quadlet::as_service;
use crate::service::unit_usage::local_data;
use crate::service::{container::CONFIDENTIAL_FILE, from_unit, name::BadName, name::Name, records::SecretId};
use crate::unit_file::{UnitFile, UnitOption};
use crate::unit_name::{BadUnitName, UnitName, with_default_type};

/// The section that is for the cluster and not for systemd, in any case of letters.
pub const SECTION: &str = "X-Fleet";

/// What one unit asks of the machine it runs on.
///
/// ```text
/// [X-Fleet]
/// MachineMetadata="region=eu" "region=us"   any of the two
/// MachineMetadata=disk=ssd                  and this as well
/// Conflicts=web@*.service db.service
/// ```
///
/// What stands behind a `#` is a remark.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Requirements {
    /// Only this machine.
    pub machine_id: Option<IdStart>,
    /// Only a machine on which all of these units are scheduled.
    pub machine_of: BTreeSet<UnitName>,
    /// Only a machine that has one of the values for every key.
    pub metadata: BTreeMap<String, BTreeSet<String>>,
    /// No machine with a unit that matches, in either direction.
    pub conflicts: Vec<Glob>,
    /// Units that match leave the machine this one is placed on.
    pub replaces: Vec<Glob>,
    /// On every machine that matches, not on one.
    pub global: bool,
    /// Stays on the first machine that it is scheduled on. This is the default if it writes to a volume,
    /// unless it is global or names its machine. The units in its `MachineOf=` then stay there too.
    pub pin: bool,
    /// The cluster-wide lock that its machine must hold to run it.
    pub lock: Option<String>,
    /// The secrets that it receives, each with a fixed value or else the current one.
    pub secrets: BTreeMap<String, Option<SecretId>>,
}

/// Why the `[X-Fleet]` section of a unit is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequirementError {
    /// `MachineID=` wants an id, or its first digits.
    #[error("MachineID {0:?} is not a machine ID; use an ID from fleetctl list-machines")]
    MachineId(String),
    /// `MachineMetadata=` wants pairs.
    #[error("MachineMetadata {0:?} is not of the form key=value")]
    Metadata(String),
    /// `MachineOf=` wants a unit.
    #[error("MachineOf {0:?}: {1}")]
    MachineOf(String, #[source] BadUnitName),
    /// `Conflicts=` and `Replaces=` want globs.
    #[error("{0}: {1}")]
    Glob(&'static str, #[source] BadGlob),
    /// `Secret=` has an invalid name.
    #[error("Secret: {0}")]
    Secret(#[from] BadName),
    /// A misspelled value must not silently disable a protection.
    #[error("{0}={1}: expected true or false")]
    Boolean(&'static str, String),
    /// Two options that exclude each other. The text is that of fleet's API.
    #[error("{0} cannot be used with {1}")]
    Together(&'static str, &'static str),
    /// A unit that would have to be with the one it must not be with. The text
    /// is that of fleet's API.
    #[error("unresolvable requirements: peer {peer:?} matches {option} {glob:?}")]
    Unresolvable {
        /// The unit named by `MachineOf=`.
        peer: String,
        /// `conflict` or `replace`.
        option: &'static str,
        /// The pattern that matches it.
        glob: String,
    },
}

/// The first digits of a machine's id, 8 to all 32 of them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IdStart(String);

impl IdStart {
    fn read(text: &str) -> Option<Self> {
        // As `list-machines` shows it.
        let digits = text.trim_end_matches("...");
        let is_id = (8..=32).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_id.then(|| Self(digits.to_ascii_lowercase()))
    }

    /// Whether the id of this machine begins so.
    pub fn fits(&self, machine: MachineId) -> bool {
        u128::from_str_radix(&self.0, 16) == Ok(machine.get() >> (128 - 4 * self.0.len()))
    }

    /// The highest ID with this prefix.
    pub(crate) fn last(&self) -> Option<MachineId> {
        format!("{:f<32}", self.0).parse().ok()
    }
}

impl fmt::Display for IdStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The options of the section, with their spellings of before 2015.
///
/// The spelling in use comes first: it wins where only one value counts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Key {
    MachineId,
    MachineOf,
    MachineMetadata,
    Conflicts,
    Replaces,
    Global,
    Pin,
    AtMostOnce,
    Lock,
    Secret,
}

const SPELLINGS: [(&str, Key); 15] = [
    ("MachineID", Key::MachineId),
    ("X-ConditionMachineID", Key::MachineId),
    ("X-ConditionMachineBootID", Key::MachineId),
    ("MachineOf", Key::MachineOf),
    ("X-ConditionMachineOf", Key::MachineOf),
    ("MachineMetadata", Key::MachineMetadata),
    ("X-ConditionMachineMetadata", Key::MachineMetadata),
    ("Conflicts", Key::Conflicts),
    ("X-Conflicts", Key::Conflicts),
    ("Replaces", Key::Replaces),
    ("Global", Key::Global),
    ("Pin", Key::Pin),
    ("AtMostOnce", Key::AtMostOnce),
    ("Lock", Key::Lock),
    ("Secret", Key::Secret),
];

impl Requirements {
    /// Reads the section of `file` for the unit called `name`.
    ///
    /// The specifiers `%n %N %p %i` stand for parts of the name. In a template
    /// the values that depend on the instance are left for its instances.
    ///
    /// # Errors
    /// Malformed values, and combinations that contradict each other. Unknown options
    /// are passed over: see [`unknown_keys`].
    pub fn of(name: &UnitName, file: &UnitFile) -> Result<Self, RequirementError> {
        let section: Vec<&UnitOption> = in_section(file).collect();
        let values = |key| values_of(name, &section, key);
        let mut requirements = Self {
            machine_id: machine_id(values(Key::MachineId))?,
            machine_of: machine_of(values(Key::MachineOf))?,
            metadata: metadata(values(Key::MachineMetadata))?,
            conflicts: globs("Conflicts", values(Key::Conflicts))?,
            replaces: globs("Replaces", values(Key::Replaces))?,
            global: values(Key::Global).last().is_some_and(|value| is_truthy(value)),
            pin: boolean("Pin", values(Key::Pin))?,
            lock: values(Key::Lock)
                .pop()
                .or(boolean("AtMostOnce", values(Key::AtMostOnce))?.then(|| name.to_string())),
            secrets: words(&values(Key::Secret)).map(secret).collect::<Result<_, _>>()?,
        };
        let is_free = !requirements.global && requirements.machine_id.is_none();
        requirements.pin |= is_free && values(Key::Pin).is_empty() && local_data(file).is_some();
        requirements.check_combination()?;
        Ok(requirements)
    }

    fn check_combination(&self) -> Result<(), RequirementError> {
        let has_id = self.machine_id.is_some();
        let has_peers = !self.machine_of.is_empty();
        let has_conflicts = !self.conflicts.is_empty();
        let has_replaces = !self.replaces.is_empty();
        let has_lock = self.lock.is_some();
        #[rustfmt::skip]
        let refused = [
            (has_id && has_peers,           ("MachineID", "Peers")),
            (has_id && has_conflicts,       ("MachineID", "Conflicts")),
            (has_id && self.global,         ("MachineID", "Global")),
            (self.global && has_peers,      ("Global", "Peers")),
            (self.global && has_replaces,   ("Global", "Replaces")),
            (has_conflicts && has_replaces, ("Conflicts", "Replaces")),
            (self.global && self.pin,       ("Global", "Pin")),
            (self.global && has_lock,       ("Global", "AtMostOnce or Lock")),
        ];
        if let Some((_, (one, other))) = refused.into_iter().find(|(holds, _)| *holds) {
            return Err(RequirementError::Together(one, other));
        }
        for peer in &self.machine_of {
            for (option, globs) in [("conflict", &self.conflicts), ("replace", &self.replaces)] {
                if let Some(glob) = globs.iter().find(|glob| glob.matches(peer.as_str())) {
                    let (peer, glob) = (peer.to_string(), glob.to_string());
                    return Err(RequirementError::Unresolvable { peer, option, glob });
                }
            }
        }
        Ok(())
    }

    /// Whether a machine with this metadata has one of the values for every key.
    pub fn metadata_matches(&self, machine: &BTreeMap<String, String>) -> bool {
        let has = |(key, values): (&String, &BTreeSet<String>)| {
            machine.get(key).is_some_and(|value| values.contains(value))
        };
        self.metadata.iter().all(has)
    }

    /// Whether these requirements forbid `other` on the same machine.
    pub fn conflicts_with(&self, other: &UnitName) -> bool {
        self.conflicts.iter().any(|glob| glob.matches(other.as_str()))
    }

    /// Whether a unit with these requirements drives `other` away.
    pub fn replaces_unit(&self, other: &UnitName) -> bool {
        self.replaces.iter().any(|glob| glob.matches(other.as_str()))
    }

    /// The patterns of `Conflicts=` and `Replaces=`.
    pub(crate) fn patterns(&self) -> impl Iterator<Item = &Glob> {
        self.conflicts.iter().chain(&self.replaces)
    }

    /// Whether any option refers to other units.
    pub(crate) fn is_relational(&self) -> bool {
        !self.machine_of.is_empty() || self.patterns().next().is_some()
    }

    /// Whether any option refers to `other`.
    pub(crate) fn refers_to(&self, other: &UnitName) -> bool {
        self.machine_of.contains(other) || self.patterns().any(|glob| glob.matches(other.as_str()))
    }

    /// The metadata asked for, as a user would write it: `region=eu or us, disk=ssd`.
    pub fn metadata_text(&self) -> String {
        let pair = |(key, values): (&String, &BTreeSet<String>)| {
            let values: Vec<&str> = values.iter().map(String::as_str).collect();
            format!("{key}={}", values.join(" or "))
        };
        let pairs: Vec<String> = self.metadata.iter().map(pair).collect();
        pairs.join(", ")
    }
}

/// The options of a unit file that are for the cluster.
fn in_section(file: &UnitFile) -> impl Iterator<Item = &UnitOption> {
    file.options().iter().filter(|option| option.section.eq_ignore_ascii_case(SECTION))
}

/// The options for the cluster that mean nothing.
pub fn unknown_keys(file: &UnitFile) -> impl Iterator<Item = &str> {
    let is_known = |name: &str| {
        SPELLINGS.iter().any(|(spelling, _)| *spelling == name) || from_unit::OPTIONS.contains(&name)
    };
    in_section(file).map(|option| option.name.as_str()).filter(move |name| !is_known(name))
}

/// The last value of an option in the section, without a trailing comment.
pub(crate) fn last_value(file: &UnitFile, name: &str) -> Option<String> {
    in_section(file)
        .filter(|option| option.name == name)
        .flat_map(|option| split_values(&option.value))
        .last()
}

fn boolean(option: &'static str, mut values: Vec<String>) -> Result<bool, RequirementError> {
    let Some(value) = values.pop() else { return Ok(false) };
    match value.to_ascii_lowercase().as_str() {
        "false" | "no" | "0" | "off" | "f" | "n" => Ok(false),
        word if is_truthy(word) => Ok(true),
        _ => Err(RequirementError::Boolean(option, value)),
    }
}

/// `NAME`, or `NAME:ID` in the unit of a replica.
fn secret(word: &str) -> Result<(String, Option<SecretId>), BadName> {
    Ok(match word.split_once(':') {
        Some((CONFIDENTIAL_FILE, id)) => (CONFIDENTIAL_FILE.to_owned(), Some(id.parse()?)),
        Some((name, id)) => (name.parse::<Name>()?.into(), Some(id.parse()?)),
        None => (word.parse::<Name>()?.into(), None),
    })
}

fn values_of(name: &UnitName, section: &[&UnitOption], key: Key) -> Vec<String> {
    let spellings = SPELLINGS.iter().filter(|(_, of)| *of == key);
    let lines = spellings.flat_map(|(spelling, _)| section.iter().filter(|option| option.name == *spelling));
    let values = lines.flat_map(|option| split_values(&option.value)).filter(|value| !value.is_empty());
    let depends_on_instance =
        |value: &String| ["%n", "%N", "%i"].iter().any(|specifier| value.contains(specifier));
    values
        .filter(|value| !(name.is_template() && depends_on_instance(value)))
        .map(|value| name.expand(&value))
        .collect()
}

/// The quoted values of a line, or the whole line when it is not quoted, without a remark behind them.
fn split_values(line: &str) -> Vec<String> {
    let remark = line.match_indices('#').find(|(at, _)| line[..*at].ends_with(char::is_whitespace));
    let line = remark.map_or(line, |(at, _)| &line[..at]).trim_end();
    let unquoted = |quote: char| line.strip_prefix(quote)?.strip_suffix(quote).map(|inner| (quote, inner));
    let Some((quote, inner)) = unquoted('"').or_else(|| unquoted('\'')) else {
        return vec![line.to_owned()];
    };
    // What is left are values with `" "` in between, however wide the gap.
    let parts: Vec<&str> = inner.split(quote).collect();
    let values = parts.iter().step_by(2).map(|part| (*part).to_owned());
    values.collect()
}

fn is_truthy(value: &str) -> bool {
    let value = value.to_ascii_lowercase();
    matches!(value.as_str(), "true" | "yes" | "1" | "on" | "t" | "y")
}

/// The words of values that are lists: no unit name has a space or a comma in it.
fn words(values: &[String]) -> impl Iterator<Item = &str> {
    let words = values.iter().flat_map(|value| value.split([' ', '\t', ',']));
    words.filter(|word| !word.is_empty())
}

fn machine_id(values: Vec<String>) -> Result<Option<IdStart>, RequirementError> {
    let Some(first) = values.into_iter().next() else {
        return Ok(None);
    };
    IdStart::read(&first).map(Some).ok_or(RequirementError::MachineId(first))
}

fn machine_of(values: Vec<String>) -> Result<BTreeSet<UnitName>, RequirementError> {
    let parse = |word: &str| {
        as_service(word).parse().map_err(|error| RequirementError::MachineOf(word.to_owned(), error))
    };
    words(&values).map(parse).collect()
}

fn metadata(values: Vec<String>) -> Result<BTreeMap<String, BTreeSet<String>>, RequirementError> {
    let mut pairs: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for value in values {
        match value.split_once('=') {
            // `ip=%i` in a unit without an instance is `ip=`, which no machine has: that is told then.
            Some((key, one)) if !key.is_empty() && !one.contains('=') => {
                pairs.entry(key.to_owned()).or_default().insert(one.to_owned());
            }
            Some(_) | None => return Err(RequirementError::Metadata(value)),
        }
    }
    Ok(pairs)
}

fn globs(option: &'static str, values: Vec<String>) -> Result<Vec<Glob>, RequirementError> {
    let read = |word: &str| {
        let read = |pattern: &str| Glob::new(pattern).map_err(|error| RequirementError::Glob(option, error));
        // Without its type it would match no name.
        let is_whole = word.contains(['.', '*']);
        read(word)?;
        read(&if is_whole { as_service(word) } else { with_default_type(word) })
    };
    words(&values).map(read).collect()
}
