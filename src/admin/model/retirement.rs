//! The data that the erasure of a machine would destroy.

use std::collections::BTreeSet;
use std::path::Path;

use proa_volume_model::disk::{Disk, State};
use proa_volume_model::{inventory::Volume, source};

use crate::data_disk::DataMount;

/// The parent of the named volumes.
const VOLUMES_DIRECTORY: &str = "/var/lib/containers/storage/volumes";

/// The fate of a machine's data disks.
#[derive(Debug, Default)]
pub struct DataDisks {
    mounts: Vec<DataMount>,
    /// The UUIDs of those that are erased.
    pub erased: BTreeSet<String>,
}

impl DataDisks {
    /// Erases all that can be erased, except those whose mount point or device is in `kept`.
    ///
    /// # Errors
    /// An entry of `kept` that names no disk.
    pub fn new(mounts: Vec<DataMount>, kept: &[String]) -> Result<Self, String> {
        let mut erased = BTreeSet::from_iter(mounts.iter().flat_map(|it| it.uuids.clone()));
        for name in kept {
            let is_named =
                |it: &&DataMount| [&it.path, &it.device].iter().any(|it| Path::new(it) == Path::new(name));
            let Some(mount) = mounts.iter().find(is_named) else {
                let names = Vec::from_iter(mounts.iter().map(|it| it.device.as_str())).join(", ");
                let expected =
                    if names.is_empty() { "it has none".into() } else { format!("expected {names}") };
                return Err(format!("the machine has no data disk {name}; {expected}"));
            };
            erased.retain(|it| !mount.uuids.contains(it));
        }
        Ok(Self { mounts, erased })
    }

    fn is_erased(&self, mount: &DataMount) -> bool {
        mount.uuids.iter().any(|it| self.erased.contains(it))
    }

    /// One line for each file system.
    pub fn plan(&self) -> Vec<String> {
        let mut seen = BTreeSet::new();
        let line = |it: &DataMount| {
            let (device, place) = (&it.device, if it.path.is_empty() { "not mounted" } else { &it.path });
            match self.is_erased(it) {
                true => {
                    format!("ERASE THE DATA DISK {device} ({place}), unless you pass --keep-disk {device}.")
                }
                false => format!("Leave {device} ({place}) as it is."),
            }
        };
        self.mounts.iter().filter(|it| seen.insert(&it.device)).map(line).collect()
    }

    /// Whether the files at a path, or on a block device, survive.
    pub fn spares(&self, path: &Path) -> bool {
        let holds = |it: &&DataMount| {
            (!it.path.is_empty() && path.starts_with(&it.path)) || path == Path::new(&it.device)
        };
        let mount = self.mounts.iter().filter(holds).max_by_key(|it| it.path.len());
        mount.map_or(path.starts_with("/dev"), |it| !self.is_erased(it))
    }
}

/// The lines of the plan. `volumes` are the cluster's entries for the machine, and `disk` is its own newer report.
///
/// # Errors
/// The names of the current data that is not in `discarded`.
pub fn losses(
    volumes: &[Volume],
    disk: &Disk,
    data_disks: &DataDisks,
    discarded: &[String],
) -> Result<Vec<String>, Vec<String>> {
    let is_minor = |source: &str| {
        source::is_generated(source)
            || disk.copies.get(source).is_some_and(|it| it.empty || it.state != State::Present)
    };
    let listed = volumes.iter().filter(|it| !it.deleting);
    let listed =
        listed.map(|it| (&it.name, it.stack.is_some() || !it.users.is_empty() || !is_minor(&it.source)));
    let unlisted =
        disk.copies.iter().filter(|(source, it)| !it.empty && volumes.iter().all(|it| it.source != **source));
    let all: Vec<(&String, bool)> =
        listed.chain(unlisted.map(|(source, _)| (source, !is_minor(source)))).collect();
    let kept = all
        .iter()
        .filter(|(name, is_current)| *is_current && discarded.iter().all(|it| source::expand(it) != **name));
    match Vec::from_iter(kept.map(|(name, _)| (*name).clone())) {
        kept if kept.is_empty() => {
            let line = |(name, _): &(&String, bool)| {
                let source = volumes.iter().find(|it| it.name == **name).map_or(*name, |it| &it.source);
                let device = disk.copies.get(source).and_then(|it| it.device());
                // An absolute path replaces the directory.
                match data_disks.spares(&Path::new(VOLUMES_DIRECTORY).join(device.unwrap_or(source))) {
                    true => format!("Forget {name}, and leave its files on their data disk."),
                    false => format!("Destroy the data of {name}."),
                }
            };
            Ok(all.iter().map(line).collect())
        }
        kept => Err(kept),
    }
}

#[cfg(test)]
mod tests {
    use proa_volume_model::disk::DataCopy;

    use super::*;

    #[test]
    fn data_that_the_store_does_not_know_must_be_discarded_too() {
        let old = DataCopy { state: State::Old, ..DataCopy::default() };
        let disk = Disk {
            copies: [("moved".into(), old), ("pgdata".into(), DataCopy::default())].into(),
            ..Disk::default()
        };
        let none = DataDisks::default();
        assert_eq!(losses(&[], &disk, &none, &[]), Err(vec!["pgdata".into()]));
        assert_eq!(losses(&[], &disk, &none, &["pgdata".into()]).map(|it| it.len()), Ok(2));
    }

    #[test]
    fn the_plan_promises_to_destroy_only_what_is_erased() {
        let mounts = [("/srv/a", "/dev/vdb", "1"), ("/srv/b", "/dev/vdc", "2"), ("/srv/nas", "nas:/", "")]
            .map(|(path, device, uuids)| DataMount {
                path: path.into(),
                device: device.into(),
                uuids: uuids.split_terminator(' ').map(Into::into).collect(),
            });
        let disks = DataDisks::new(mounts.to_vec(), &["/srv/b/".into()]).expect("it is a mount point");
        assert_eq!(Vec::from_iter(&disks.erased), ["1"]);
        assert_eq!(Vec::from_iter(disks.plan().iter().map(|it| &it[..5])), ["ERASE", "Leave", "Leave"]);
        let sources = ["/srv/a/db", "/srv/b/db", "/srv/bb", "/srv/nas/db", "named"].map(String::from);
        let disk =
            Disk { copies: sources.clone().map(|it| (it, DataCopy::default())).into(), ..Disk::default() };
        let plan = losses(&[], &disk, &disks, &sources).expect("all are discarded");
        assert_eq!(
            Vec::from_iter(plan.iter().map(|it| it.starts_with("Destroy"))),
            [true, false, true, false, true]
        );
        let error =
            DataDisks::new(mounts.to_vec(), &["/dev/vdd".into()]).expect_err("a typo must erase nothing");
        assert_eq!(error, "the machine has no data disk /dev/vdd; expected /dev/vdb, /dev/vdc, nas:/");
    }
}
