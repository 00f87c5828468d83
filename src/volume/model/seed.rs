//! Decides which of the client's files are copied into a data directory.
//!
//! A file that the service wrote is never replaced or removed. If the client has another version of such a file,
//! its copy of that directory belongs to another run of the application. Nothing in that directory is changed then,
//! because a mixture of two databases' files is as bad as their loss.

use std::collections::BTreeMap;
use std::path::Path;

use proa_base::secret::SecretBytes;
use serde::{Deserialize, Serialize};

use crate::{marker::Marker, source::fingerprint};

/// Fingerprints by relative path. That of a directory is [`DIRECTORY`].
pub type Files = BTreeMap<String, String>;

/// The limit for the files that a client ships with one service.
pub const MAX_BYTES: usize = 8 << 20;
/// The fingerprint of every directory.
pub const DIRECTORY: &str = "";
/// The files in which SQLite keeps changes that its main file does not show yet.
pub const JOURNAL_SUFFIXES: [&str; 2] = ["-wal", "-journal"];

/// The owner and mode of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permissions {
    /// The user ID.
    pub uid: u32,
    /// The group ID.
    pub gid: u32,
    /// The permission bits.
    pub mode: u32,
}

/// A file or directory that travels with a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShippedFile {
    /// The content; `None` for a directory.
    pub content: Option<SecretBytes>,
    /// The owner and mode in the container.
    pub permissions: Permissions,
}

/// The file `root` and the files below it, by their paths relative to it. Parents precede their children.
pub fn subtree<'a>(files: &'a BTreeMap<String, ShippedFile>, root: &str) -> Vec<(&'a Path, &'a ShippedFile)> {
    files.iter().filter_map(|(path, file)| Some((Path::new(path).strip_prefix(root).ok()?, file))).collect()
}

/// The state of a data directory.
#[derive(Debug, Default)]
pub struct Disk {
    /// The paths that were or will be seeded, and their journals, as far as they exist.
    pub files: Files,
    /// Whether it has any other path.
    pub has_other_files: bool,
}

/// The changes to a data directory.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Paths to remove first. Children precede their parents.
    pub remove: Vec<String>,
    /// Paths to copy from the client. Parents precede their children.
    pub copy: Vec<String>,
    /// Paths that both the client and the service have changed.
    pub conflicts: Vec<String>,
    /// The new record of seeded files.
    pub marker: Marker,
}

/// Plans the step from the files in the directory's marker to those of the client.
pub fn plan(marker: &Marker, client: &Files, disk: &Disk) -> Plan {
    let mut marker = marker.clone();
    let interrupted = std::mem::take(&mut marker.copying);
    marker.seeded.extend(interrupted.into_iter().filter(|(path, it)| disk.files.get(path) == Some(it)));
    let seeded = &marker.seeded.clone();
    let differs = |path: &String| {
        disk.files.get(path).is_some_and(|it| ![seeded.get(path), client.get(path)].contains(&Some(it)))
    };
    let is_written = |path: &String| {
        let database = JOURNAL_SUFFIXES.iter().find_map(|it| path.strip_suffix(it)).unwrap_or(path);
        JOURNAL_SUFFIXES.iter().chain(&[""]).any(|suffix| differs(&format!("{database}{suffix}")))
    };
    let is_obsolete = |path: &String| {
        disk.files
            .get(path)
            .is_some_and(|old| client.get(path).is_none_or(|new| (new == DIRECTORY) != (old == DIRECTORY)))
    };
    // A service's data may refer to seeded files, and a new checkout has at most placeholders for them.
    let is_mirror = !disk.has_other_files
        && !disk.files.keys().any(differs)
        && client
            .iter()
            .any(|(path, it)| it != DIRECTORY && *it != fingerprint(b"") && !path.ends_with(".gitignore"));
    let is_removable = |path: &String| is_mirror || (marker.added.contains(path) && !is_written(path));
    let obsolete = disk.files.keys().rev().filter(|path| !path.is_empty() && is_obsolete(path));
    let remove: Vec<String> =
        obsolete.filter(|path| !client.is_empty() && is_removable(path)).cloned().collect();
    marker.seeded.retain(|path, _| !remove.contains(path));

    let is_empty = !disk.has_other_files && disk.files.keys().all(String::is_empty);
    let changed = || client.keys().filter(|path| is_empty || seeded.get(*path) != client.get(*path));
    let conflicts: Vec<String> = changed()
        .filter(|path| is_written(path) || (is_obsolete(path) && !remove.contains(path)))
        .cloned()
        .collect();
    let frozen: Vec<&Path> = conflicts.iter().filter_map(|path| Path::new(path).parent()).collect();
    let mut copy = Vec::new();
    for path in changed().filter(|path| !frozen.iter().any(|it| Path::new(path).starts_with(it))) {
        // An existing directory keeps the owner and mode that the service gave it.
        let is_copied = is_empty || disk.files.get(path) != client.get(path);
        copy.extend(is_copied.then(|| path.clone()));
        // A file that the service wrote stays its own, even if the client has downloaded it.
        if is_copied || client[path] == DIRECTORY {
            marker.seeded.insert(path.clone(), client[path].clone());
        }
    }
    if marker.seeded != *seeded {
        let is_new =
            |path: &&String| !is_empty && !disk.files.contains_key(*path) && client[*path] != DIRECTORY;
        marker.added = copy.iter().filter(is_new).cloned().collect();
    }
    Plan { remove, copy, conflicts, marker }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(text: &str) -> Files {
        let pairs = text.split_whitespace().filter_map(|it| it.split_once('='));
        pairs.map(|(path, content)| (path.to_owned(), content.to_owned())).collect()
    }

    #[test]
    fn a_rollback_removes_what_the_failed_version_added_and_did_not_write() {
        let disk = |text| Disk { files: files(text), has_other_files: true };
        let first = Marker { seeded: files("a=1"), ..Marker::default() };
        let second = plan(&first, &files("a=1 bad=1 db=1"), &disk("a=1")).marker;
        assert_eq!(plan(&second, &first.seeded, &disk("a=1 bad=1 db=1 db-wal=9")).remove, ["bad"]);
    }

    #[test]
    fn equal_content_counts_as_seeded_only_after_an_interrupted_copy() {
        let disk = Disk { files: files("db=9"), has_other_files: false };
        for (copying, want) in [("", 0), ("db=9", 1)] {
            let marker =
                plan(&Marker { copying: files(copying), ..Marker::default() }, &disk.files, &disk).marker;
            assert_eq!(plan(&marker, &files("db=1"), &disk).copy.len(), want);
        }
    }

    #[test]
    fn only_files_that_the_service_has_not_written_change() {
        #[rustfmt::skip]
        let cases = [
            // seeded         client                 disk                  changes
            ("",              "a=1",                 "",                   "+a"),
            ("a=1",           "a=2",                 "a=1 log=9",          "+a"),
            ("a=1",           "a=2",                 "a=2",                ""),
            ("a=1 b=1",       "a=1 b=2",             "a=9 b=1",            "+b"),
            ("a=1 b=1",       "a=1 b=1",             "a=1",                ""),
            ("a=1",           "a=1",                 "",                   "+a"),
            ("",              "db=1",                "db=9",               "!db"),
            ("db=1",          "db=2",                "db=9",               "!db"),
            ("db=1",          "db=2",                "db=1 db-wal=9",      "!db"),
            ("db=1",          "db=1 db-wal=1",       "db=9",               "!db-wal"),
            ("",              "a=1 d= d/1=1 d/2=1",  "d= d/1=9",           "+a !d/1"),
            ("a=1 d= d/b=1",  "a=1",                 "a=1 d= d/b=1",       "-d/b -d"),
            ("d= d/b=1",      "d=1",                 "d= d/b=1",           "-d/b -d +d"),
            ("d=",            "d=1",                 "d= d/b=9",           "!d"),
            ("a=1 photo=1",   "a=1",                 "a=1 photo=1 db=9",   ""),
            ("a=1 b=1",       "a=1",                 "a=1 b=9",            ""),
            ("a=1",           "",                    "a=1",                ""),
            ("a=1",           ".gitignore=1",        "a=1",                "+.gitignore"),
        ];
        for case @ (seeded, client, disk, want) in cases {
            let [seeded, client, files] = [seeded, client, disk].map(files);
            let has_other_files =
                files.keys().any(|path| !seeded.contains_key(path) && !client.contains_key(path));
            let Plan { remove, copy, conflicts, .. } =
                plan(&Marker { seeded, ..Marker::default() }, &client, &Disk { files, has_other_files });
            let signed = [('-', remove), ('+', copy), ('!', conflicts)];
            let changes =
                signed.iter().flat_map(|(sign, paths)| paths.iter().map(move |it| format!("{sign}{it}")));
            assert_eq!(changes.collect::<Vec<_>>().join(" "), want, "{case:?}");
        }
    }
}
