//! Rules for volumes, data directories and shipped files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha1::{Digest, Sha1};

use crate::service::container::{Container, STACKS_DIRECTORY, ShippedFile};

/// Directories whose content is expected to disappear.
const TEMPORARY: [&str; 8] = ["/dev", "/proc", "/run", "/sys", "/tmp", "/var/lock", "/var/run", "/var/tmp"];

/// The durable record that a volume or data directory has been used on this machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Marker {
    /// The volume's name or the directory's path.
    pub source: String,
    /// The [`fingerprint`] of each file that was copied into the directory, by relative path.
    pub seeded: BTreeMap<String, String>,
    /// The files that the last change added to an existing directory. Its rollback removes them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub added: BTreeSet<String>,
}

/// A hash for file names and change detection.
pub fn fingerprint(bytes: &[u8]) -> String {
    format!("{:x}", Sha1::digest(bytes))
}

/// Whether these options of `podman volume create` describe an NFS mount, which has no data on the machine.
pub fn is_nfs(create_options: &[String]) -> bool {
    create_options.iter().any(|option| matches!(option.as_str(), "--opt=type=nfs" | "--opt=type=nfs4"))
}

/// Whether Compose files commonly mount this part of a general-purpose distribution. An empty directory
/// cannot stand in for it, and containers work without it.
pub fn is_optional(path: &str) -> bool {
    let optional = ["/etc/localtime", "/etc/timezone", "/lib/modules", "/usr/lib/modules", "/usr/src"];
    optional.contains(&path.trim_end_matches('/'))
}

/// Whether a bind mount of this directory holds data that must not disappear.
pub fn is_data_directory(path: &str, options: &[String]) -> bool {
    let path = Path::new(path);
    let is_writable = !options.iter().any(|option| option == "ro");
    path.starts_with(STACKS_DIRECTORY) || (is_writable && !TEMPORARY.iter().any(|top| path.starts_with(top)))
}

/// Whether a relative path cannot leave its base directory, symbolic links aside.
pub fn stays_inside(path: &Path) -> bool {
    path.components().all(|part| matches!(part, Component::Normal(_)))
}

/// Whether the path is strictly below [`STACKS_DIRECTORY`].
pub fn is_removable(path: &str) -> bool {
    Path::new(path)
        .strip_prefix(STACKS_DIRECTORY)
        .is_ok_and(|rest| rest.file_name().is_some() && stays_inside(rest))
}

/// The file `root` and the files below it, by their paths relative to it. Parents precede their children.
pub fn subtree<'a>(files: &'a BTreeMap<String, ShippedFile>, root: &str) -> Vec<(&'a Path, &'a ShippedFile)> {
    files.iter().filter_map(|(path, file)| Some((Path::new(path).strip_prefix(root).ok()?, file))).collect()
}

/// The volumes that the image declares and nothing is mounted on. `image` is its `config` object.
pub fn anonymous_volumes<'a>(container: &Container, image: &'a Value) -> Vec<&'a str> {
    let ephemeral = container.options.iter().filter_map(|option| {
        option.strip_prefix("--tmpfs=").or(option.strip_prefix("--volume="))?.split(':').next()
    });
    let targets: Vec<&Path> =
        container.mounts.iter().map(|mount| mount.target.as_str()).chain(ephemeral).map(Path::new).collect();
    let declared = image["Volumes"].as_object().into_iter().flatten().map(|(path, _)| path.as_str());
    declared.filter(|path| !targets.contains(&Path::new(path))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_of_stacks_are_removable() {
        for suffix in ["", "/", "/.", "/..", "/shop/../..", "/shop/../../key", "-other/shop"] {
            assert!(!is_removable(&format!("{STACKS_DIRECTORY}{suffix}")), "{suffix}");
        }
        assert!(is_removable(&format!("{STACKS_DIRECTORY}/shop/data")));
    }

    #[test]
    fn temporary_and_read_only_directories_may_disappear() {
        assert!(is_data_directory("/srv/data", &[]) && is_data_directory("/runner", &[]));
        assert!(!is_data_directory("/run/app", &[]) && !is_data_directory("/srv/data", &["ro".into()]));
    }
}
