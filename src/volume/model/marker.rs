//! The durable record of one copy on its machine.
//!
//! It decides whether a container may use the copy, so a stale schedule cannot start one on old data. It outlasts
//! data that has moved.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::disk::{DataCopy, Fate, State, Verdict};
use crate::is_default;

/// The record that a volume or data directory has been used on this machine. It outlasts data that has moved away.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Marker {
    /// The volume's name or the directory's path.
    pub source: String,
    /// The fingerprint of each file that was copied from a client, by relative path.
    pub seeded: BTreeMap<String, String>,
    /// The files that the last change added to an existing directory. Its rollback removes them.
    #[serde(skip_serializing_if = "is_default")]
    pub added: BTreeSet<String>,
    /// The fingerprints of the files that are being copied from a client.
    #[serde(skip_serializing_if = "is_default")]
    pub copying: BTreeMap<String, String>,
    /// The data's identity.
    #[serde(flatten)]
    pub identity: Identity,
    /// The current data is elsewhere, or was discarded.
    #[serde(skip_serializing_if = "is_default")]
    pub old: bool,
    /// The old data is in the trash, so any files at its path are new.
    #[serde(skip_serializing_if = "is_default")]
    pub trashed: bool,
    /// An operator has agreed that it starts empty.
    #[serde(skip_serializing_if = "is_default")]
    pub vacant: bool,
    /// The data disk that it was last used on; `None` for the system disk.
    #[serde(skip_serializing_if = "is_default")]
    pub filesystem: Option<String>,
}

/// The properties that travel with the data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Identity {
    /// A random ID. Copies with different IDs are unrelated. Empty if no service has used the data.
    #[serde(skip_serializing_if = "is_default")]
    pub id: String,
    /// The number of the last decision about this copy. Of two copies with one ID, the higher is current.
    #[serde(skip_serializing_if = "is_default")]
    pub generation: u64,
    /// The stacks that have used it.
    #[serde(skip_serializing_if = "is_default")]
    pub stacks: BTreeSet<String>,
    /// The options of `podman volume create`, if they are known.
    #[serde(skip_serializing_if = "is_default")]
    pub options: Option<Vec<String>>,
    /// The path of the image's `VOLUME`, if the machine created it for a unit that does not mount one.
    #[serde(skip_serializing_if = "is_default")]
    pub image_path: Option<String>,
}

/// The state of a source's path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// Whether it exists.
    pub exists: bool,
    /// Whether it is a file, or a directory with entries.
    pub has_content: bool,
    /// The data disk that it is on.
    pub filesystem: Option<String>,
}

/// The reason why a container must not use a copy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// An operation is copying or replacing it.
    #[error("{0} is locked by a volume operation; see proactl volume status")]
    Locked(String),
    /// It is not the current copy.
    #[error(
        "this machine does not have the current data of {0}; see fleetctl list-volumes, and choose a copy with \
         fleetctl unpin --to MACHINE"
    )]
    Old(String),
    /// Its disk is absent or was replaced.
    #[error(
        "the disk that has the data of {0} is not mounted; mount it, import a backup, or run fleetctl unpin --to \
         with this machine to start empty"
    )]
    DiskMissing(String),
    /// It was deleted behind the cluster's back.
    #[error(
        "{0} was used on this machine but no longer exists; refusing to start with empty data. Restore it from a \
         backup, or run `{command} {0}` on this machine to start empty",
        command = if .0.starts_with('/') { "mkdir -p" } else { "docker volume create" }
    )]
    Vanished(String),
}

impl Marker {
    /// The marker of a source that has never been used here.
    pub fn new(source: &str) -> Self {
        Self { source: source.to_owned(), vacant: true, ..Self::default() }
    }

    /// Whether the path is on another file system than its data.
    pub fn lacks_disk(&self, found: &Found) -> bool {
        !found.has_content && self.filesystem.is_some() && self.filesystem != found.filesystem
    }

    /// Whether the data is where it was.
    pub fn has_data(&self, found: &Found) -> bool {
        found.exists && !self.lacks_disk(found)
    }

    /// Decides whether a container may use the copy, which is created if it does not exist.
    ///
    /// # Errors
    /// It would see empty or old data.
    pub fn admit(&self, found: &Found) -> Result<(), Refusal> {
        let refusal = match self {
            Self { old: true, .. } => Refusal::Old,
            Self { vacant: true, .. } => return Ok(()),
            _ if self.lacks_disk(found) => Refusal::DiskMissing,
            _ if !found.exists => Refusal::Vanished,
            _ => return Ok(()),
        };
        Err(refusal(self.source.clone()))
    }

    /// Records that the copy is in use. `new_id` identifies it unless it has an ID.
    pub fn adopt(&mut self, found: &Found, new_id: &str) {
        (self.vacant, self.filesystem) = (false, found.filesystem.clone());
        if self.identity.id.is_empty() {
            new_id.clone_into(&mut self.identity.id);
        }
    }

    /// Applies a verdict, unless a later decision has superseded it. Returns whether the data goes to the trash.
    pub fn apply(&mut self, verdict: Verdict, found: &Found) -> bool {
        if verdict.generation < self.identity.generation {
            return false;
        }
        match verdict.fate {
            Fate::Confirm => {}
            Fate::Accept if self.has_data(found) => (self.old, self.trashed) = (false, false),
            Fate::Accept => *self = Self::new(&self.source),
            Fate::Old | Fate::Trash => self.old = true,
        }
        self.identity.generation = verdict.generation;
        verdict.fate == Fate::Trash && self.has_data(found)
    }

    /// The copy's entry in its machine's report.
    pub fn describe(&self, found: &Found) -> Option<DataCopy> {
        let state = match (self.old, self.has_data(found)) {
            (true, true) => State::Old,
            (true, false) => State::Gone,
            (false, true) => State::Present,
            (false, false) if self.vacant => return None,
            (false, false) => State::Missing,
        };
        Some(DataCopy { identity: self.identity.clone(), state, empty: !found.has_content, size_bytes: None })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_of_e98032c_is_read_and_written_unchanged() {
        let text = r#"{"source":"shop_data","seeded":{"a":"1"}}"#;
        let marker: Marker = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&marker).unwrap(), text);
        assert_eq!(marker.admit(&Found { exists: true, ..Found::default() }), Ok(()));
        assert_eq!(marker.admit(&Found::default()), Err(Refusal::Vanished("shop_data".into())));
    }

    #[test]
    fn an_empty_directory_on_another_disk_is_not_the_data() {
        let on = |disk: Option<&str>, has_content| Found {
            exists: true,
            has_content,
            filesystem: disk.map(Into::into),
        };
        let mut marker = Marker::new("/srv/data");
        marker.adopt(&on(Some("a"), false), "id");
        let cases =
            [on(Some("a"), false), on(None, false), on(Some("blank"), false), on(Some("clone"), true)];
        assert_eq!(cases.each_ref().map(|found| marker.admit(found).is_ok()), [true, false, false, true]);
        marker.apply(Verdict { fate: Fate::Accept, generation: 2 }, &cases[2]);
        assert!(!marker.apply(Verdict { fate: Fate::Trash, generation: 1 }, &cases[2]));
        assert_eq!(marker.admit(&cases[2]), Ok(()));
    }
}
