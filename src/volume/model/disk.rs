//! A machine's report of its data, and the cluster's decisions that it has yet to record.
//!
//! Verdicts commit together with the pins, and wait in the report while the machine is down. Their generations
//! come from store revisions, which keep growing through a restore.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{is_default, marker::Identity, operation::Status, source, source::Backing};

/// One machine's record in the store. It has no lease, because the data of a machine that is down still counts.
///
/// The machine replaces the record by compare-and-swap, after it has carried out the verdicts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Disk {
    /// Its copies by source, as they are once the verdicts have been carried out.
    pub copies: BTreeMap<String, DataCopy>,
    /// The serial number of the [`Survey`] that it has answered.
    pub surveyed: u64,
    /// The paths of that survey at which it has content.
    #[serde(skip_serializing_if = "is_default")]
    pub found: BTreeSet<String>,
    /// Its progress in each operation.
    #[serde(skip_serializing_if = "is_default")]
    pub jobs: BTreeMap<u64, Status>,
    /// Pending decisions in order, with their sources. Each also applies to the directories in its source.
    #[serde(skip_serializing_if = "is_default")]
    pub verdicts: Vec<(String, Verdict)>,
}

/// One copy of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DataCopy {
    /// Its identity.
    pub identity: Identity,
    /// Its state.
    pub state: State,
    /// Whether it has no files.
    #[serde(skip_serializing_if = "is_default")]
    pub empty: bool,
    /// Its disk usage at the last measurement.
    pub size_bytes: Option<u64>,
}

/// The state of a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum State {
    /// It exists, and its machine knows of no newer one.
    #[default]
    Present,
    /// It should exist, but its directory or disk is absent.
    Missing,
    /// It exists and has been superseded.
    Old,
    /// It has been superseded and removed.
    Gone,
}

/// A decision about one copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// The decision.
    pub fate: Fate,
    /// Its number, which becomes the copy's generation.
    pub generation: u64,
}

/// The effect of a [`Verdict`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Fate {
    /// The copy stays current.
    Confirm,
    /// Whatever the machine has becomes current, even if that is old data or none.
    Accept,
    /// The copy is superseded, and stays in place.
    Old,
    /// The copy is superseded, and goes to the trash.
    Trash,
}

impl DataCopy {
    /// Whether it may be the current copy. e98032c left markers without an ID where data had moved away.
    pub fn is_candidate(&self) -> bool {
        self.state == State::Present || (self.state == State::Missing && self.is_identified())
    }

    /// Whether a service or an operation has used it.
    pub fn is_identified(&self) -> bool {
        !self.identity.id.is_empty()
    }

    /// The directory or block device of its `driver_opts`, which keeps its files if the volume is removed.
    pub fn device(&self) -> Option<&str> {
        match Backing::of(self.identity.options.as_deref()) {
            Backing::Directory(path) | Backing::Device(path) => {
                Some(path).filter(|it| it.starts_with('/') && !it.starts_with("//"))
            }
            Backing::Local | Backing::None => None,
        }
    }

    /// Whether it is known not to be the current copy.
    pub fn is_superseded(&self) -> bool {
        matches!(self.state, State::Old | State::Gone)
    }
}

impl Disk {
    /// Queues a verdict, and anticipates its effect.
    pub fn decide(&mut self, source: &str, verdict: Verdict) {
        if matches!(verdict.fate, Fate::Old | Fate::Trash) {
            self.copies.entry(source.to_owned()).or_default();
        }
        self.copies.retain(|path, copy| {
            if !source::contains(source, path) || verdict.generation < copy.identity.generation {
                return true;
            }
            let has_data = matches!(copy.state, State::Present | State::Old);
            copy.identity.generation = verdict.generation;
            copy.state = match verdict.fate {
                Fate::Confirm => copy.state,
                Fate::Accept => State::Present,
                Fate::Old if has_data => State::Old,
                Fate::Old | Fate::Trash => State::Gone,
            };
            has_data || verdict.fate != Fate::Accept
        });
        self.verdicts.retain(|(other, it)| (other.as_str(), it.fate) != (source, verdict.fate));
        self.verdicts.push((source.to_owned(), verdict));
    }

    /// The highest generation on this machine.
    pub fn generation(&self) -> u64 {
        let pending = self.verdicts.iter().map(|(_, it)| it.generation);
        self.copies.values().map(|it| it.identity.generation).chain(pending).max().unwrap_or(0)
    }
}

/// The sources whose location the scheduler needs to know. Each machine looks for them and reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Survey {
    /// It grows whenever a source is added.
    pub serial: u64,
    /// The serial number at which each source was added.
    pub sources: BTreeMap<String, u64>,
}

impl Survey {
    /// The survey of exactly these sources.
    #[must_use]
    pub fn of(&self, sources: &BTreeSet<&str>) -> Self {
        let serial = self.serial + u64::from(sources.iter().any(|it| !self.sources.contains_key(*it)));
        let since =
            |source: &&str| ((*source).to_owned(), self.sources.get(*source).copied().unwrap_or(serial));
        Self { serial, sources: sources.iter().map(since).collect() }
    }

    /// Whether a machine has looked for a source since it was added.
    pub fn is_answered(&self, source: &str, disk: &Disk) -> bool {
        self.sources.get(source).is_some_and(|since| disk.surveyed >= *since)
    }
}
