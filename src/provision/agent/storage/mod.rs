//! Partitions, encrypts and formats data disks.
//!
//! Each step is journaled before it starts and after it ends. A finished step never runs again, so a wipe happens
//! once. An interrupted step is repeated as it was planned, because its own remains would look like data.

mod device;
mod luks;
mod partitions;

use std::collections::BTreeMap;
use std::path::Path;

use proa_key::Keys;
use proa_provision_model::{Disk, Filesystem, Luks, Storage};
use serde::{Deserialize, Serialize};

use crate::system::{self, About, Mounts, run, run_with_input, say, systemctl};
use crate::{Result, plan};
use device::{Contents, Device};
pub use luks::add_volume;
use partitions::{Geometry, Table};

const JOURNAL: &str = "/var/lib/proa/provision/storage.json";
/// A new partition keeps the file system at its offset, as with Ignition.
const SFDISK: [&str; 5] = ["sfdisk", "--quiet", "--lock", "--wipe=never", "--wipe-partitions=never"];

/// Steps by the JSON form of their [`Item`].
type Journal = BTreeMap<String, Step>;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Step {
    /// [`Device::identity`].
    identity: String,
    /// [`Device::path`].
    node: String,
    /// Whether to erase all signatures first.
    erase: bool,
    /// The command, without the device; empty if erasing is all.
    command: Vec<String>,
    input: String,
    is_done: bool,
}

#[derive(Clone, Copy, Serialize)]
enum Item<'a> {
    Disk(&'a Disk),
    Luks(&'a Luks),
    Filesystem(&'a Filesystem),
}

impl<'a> Item<'a> {
    fn all(storage: &'a Storage) -> impl Iterator<Item = Self> {
        storage
            .disks
            .iter()
            .map(Self::Disk)
            .chain(storage.luks.iter().map(Self::Luks))
            .chain(storage.filesystems.iter().map(Self::Filesystem))
    }

    fn device(self) -> &'a str {
        let (Self::Disk(Disk { device, .. })
        | Self::Luks(Luks { device, .. })
        | Self::Filesystem(Filesystem { device, .. })) = self;
        device
    }

    fn key(self) -> String {
        serde_json::to_string(&self).expect("plain data has a JSON form")
    }

    /// A step may have erased the label or UUID by which the configuration names its device.
    fn find(self, journal: &Journal) -> Result<Device> {
        let step = journal.get(&self.key()).filter(|_| !Path::new(self.device()).exists());
        Device::find(step.map_or(self.device(), |step| &step.node))
    }

    /// The step that remains to be done.
    fn plan(self, storage: &Storage, journal: &Journal) -> Result<Option<(Device, Step)>> {
        let device = self.find(journal)?;
        let was_erased = |item: Item| journal.get(&item.key()).is_some_and(|step| step.erase);
        // A new partition has the remains of the old table's data, and a new LUKS volume reads as random bytes.
        let is_new = storage
            .disks
            .iter()
            .any(|it| was_erased(Item::Disk(it)) && device.is_part_of(&it.device))
            || storage.luks.iter().any(|it| was_erased(Item::Luks(it)) && device.is_part_of(&it.paths()[0]));
        let contents = |wipe_unknown: bool| {
            device.contents().map(|it| {
                if it == Contents::Unknown && (is_new || wipe_unknown) { Contents::Blank } else { it }
            })
        };
        let step = match (journal.get(&self.key()), self) {
            (Some(step), _) if step.identity != device.identity() => {
                return Err("the name now refers to another disk; use a name in /dev/disk/by-id".into());
            }
            (Some(step), _) => Some(step.clone()).filter(|step| !step.is_done),
            (None, Self::Disk(disk)) => plan_table(disk, &device)?,
            (None, Self::Luks(volume)) => luks::plan(
                volume,
                &contents(volume.wipe_unknown)?,
                "set wipeVolume, wipeFilesystem or overwrite",
            )?,
            (None, Self::Filesystem(filesystem)) => {
                plan_filesystem(filesystem, &contents(filesystem.wipe_unknown)?)?
            }
        };
        let Some(step) =
            step.map(|step| Step { identity: device.identity(), node: device.path.clone(), ..step })
        else {
            return Ok(None);
        };
        device.check_unused().map(|()| Some((device, step)))
    }
}

/// Checks everything that does not depend on new partitions. It changes nothing.
pub fn check(storage: &Storage) -> Result {
    if Item::all(storage).next().is_none() {
        return Ok(());
    }
    systemctl(&["start", "systemd-udev-settle.service"]).unwrap_or_else(say);
    let journal = system::load(JOURNAL)?.unwrap_or_default();
    let mut changing = Vec::new();
    for item in Item::all(storage) {
        let name = item.device();
        let is_on_changing_disk =
            || Device::find(name).is_ok_and(|it| changing.iter().any(|disk: &&str| it.is_part_of(disk)));
        let is_disk = matches!(item, Item::Disk(_));
        let is_in_volume = storage.luks.iter().any(|it| it.paths().iter().any(|path| path == name));
        if is_in_volume
            || !is_disk && !changing.is_empty() && (!Path::new(name).exists() || is_on_changing_disk())
        {
            continue;
        }
        if item.plan(storage, &journal).about(name)?.is_some() && is_disk {
            changing.push(name);
        }
    }
    Ok(())
}

/// `keys` are the cluster keys of an encrypted machine.
pub fn apply(storage: &Storage, keys: Option<&Keys>) -> Result {
    let mut journal: Journal = system::load(JOURNAL)?.unwrap_or_default();
    for item in Item::all(storage) {
        apply_item(item, storage, &mut journal)?;
        if let (Item::Luks(volume), Some(keys)) = (item, keys) {
            item.find(&journal)
                .and_then(|device| luks::attach(volume, &device, keys))
                .about(&volume.device)?;
        }
    }
    Ok(())
}

fn apply_item(item: Item, storage: &Storage, journal: &mut Journal) -> Result {
    let name = item.device();
    let Some((device, step)) = item.plan(storage, journal).about(name)? else { return Ok(()) };
    journal.insert(item.key(), step.clone());
    system::save(JOURNAL, journal)?;
    let verb = match item {
        Item::Disk(_) => "partitioning",
        Item::Luks(_) => "encrypting",
        Item::Filesystem(_) => "formatting",
    };
    say(format!("{verb} {name}"));
    let result = match item {
        Item::Luks(volume) => luks::format(volume, &step, &device),
        Item::Disk(_) | Item::Filesystem(_) => execute(&step, &device),
    };
    match result {
        Ok(()) => journal.insert(item.key(), Step { is_done: true, ..step }),
        // The operator may put data on the device before the next attempt.
        Err(_) => journal.remove(&item.key()),
    };
    system::save(JOURNAL, journal).and(result.about(name))?;
    settle();
    Ok(())
}

/// Mounts the file systems that have a path, so that files can be written to them.
pub fn mount(storage: &Storage) -> Result<Mounts> {
    let mountable = storage.filesystems.iter().filter(|it| !["swap", "none"].contains(&it.format.as_str()));
    let paths = mountable.filter_map(|it| Some(plan::resolve(it.path.as_ref()?).map(|path| (path, it))));
    let (mut mounts, journal) = (Mounts::default(), system::load(JOURNAL)?.unwrap_or_default());
    for (path, filesystem) in paths.collect::<Result<BTreeMap<_, _>>>()? {
        let options = format!("defaults,{}", filesystem.mount_options.join(","));
        let device = Item::Filesystem(filesystem).find(&journal).about(&filesystem.device)?;
        mounts.add(&device.path, path.as_ref(), &filesystem.format, &options)?;
    }
    Ok(mounts)
}

fn settle() {
    // A link that is still missing fails the step that needs it.
    let _ = run(&["udevadm", "settle", "--timeout=60"]);
}

fn execute(step: &Step, device: &Device) -> Result {
    if step.erase {
        run(&["wipefs", "--all", "--force", "--lock", &device.path])?;
    }
    if !step.command.is_empty() {
        run_with_input(
            &step.command.iter().chain([&device.path]).map(|it| &**it).collect::<Vec<_>>(),
            &step.input,
        )?;
    }
    device.flush()
}

fn read_table(device: &Device) -> Result<Table> {
    let output = run(&["sfdisk", "--json", &device.path])?;
    let tables: BTreeMap<String, Table> = serde_json::from_str(&output).about("the output of sfdisk")?;
    Ok(tables.into_values().next().ok_or("sfdisk found no partition table")?)
}

fn plan_table(disk: &Disk, device: &Device) -> Result<Option<Step>> {
    let contents = device.contents()?;
    if let (Some(counts), Some("gpt" | "dos")) = (&disk.keep, contents.tag("PTTYPE"))
        && counts.contains(&read_table(device)?.partition_count())
    {
        return Ok(None);
    }
    let table = match contents {
        contents if disk.wipe || disk.partitions.is_empty() || contents == Contents::Blank => {
            Table::default()
        }
        contents if contents.tag("PTTYPE") == Some("gpt") && contents.tag("TYPE").is_none() => {
            read_table(device)?
        }
        contents => {
            return Err(format!("it holds {}; to erase it, set wipeTable or overwrite", contents.describe()));
        }
    };
    let sector_bytes = device.attribute("queue/logical_block_size").max(512);
    let geometry = Geometry { sector_bytes, size_bytes: device.attribute("size") * 512 };
    let Some(input) = partitions::script(&table, &disk.partitions, geometry)? else {
        return Ok(disk.wipe.then(|| Step { erase: true, ..Step::default() }));
    };
    run_with_input(&[&SFDISK[..], &["--no-act", &device.path]].concat(), &input)?;
    Ok(Some(Step { erase: disk.wipe, command: SFDISK.map(Into::into).into(), input, ..Step::default() }))
}

fn plan_filesystem(filesystem: &Filesystem, contents: &Contents) -> Result<Option<Step>> {
    let Filesystem { format, label, uuid, options, wipe, .. } = filesystem;
    if !wipe && *contents != Contents::Blank {
        let digits = |uuid: &str| uuid.replace('-', "").to_lowercase();
        let is_reusable = contents.tag("TYPE") == Some(format)
            && label.as_deref().is_none_or(|label| contents.tag("LABEL").unwrap_or_default() == label)
            && uuid.as_deref().is_none_or(|uuid| contents.tag("UUID").map(digits) == Some(digits(uuid)));
        let found = contents.describe();
        let error = format!(
            "it holds {found}, which does not match; to erase it, set wipeFilesystem, or overwrite and partition"
        );
        return if is_reusable { Ok(None) } else { Err(error) };
    }
    let (program, force, label_flag, uuid_flag) = match format.as_str() {
        "ext4" => ("mkfs.ext4", "-F", "-L", "-U"),
        "xfs" => ("mkfs.xfs", "-f", "-L", "-muuid="),
        "btrfs" => ("mkfs.btrfs", "-f", "-L", "-U"),
        "vfat" => ("mkfs.fat", "-I", "-n", "-i"),
        "swap" => ("mkswap", "-f", "-L", "-U"),
        "none" => return Ok(wipe.then(|| Step { erase: true, ..Step::default() })),
        other => return Err(format!("cannot create a file system of type {other}")),
    };
    let mut command = vec![program.to_owned(), force.to_owned()];
    command.extend(label.iter().flat_map(|label| [label_flag.to_owned(), label.clone()]));
    let uuid = uuid.as_ref().map(|uuid| if format == "vfat" { uuid.replace('-', "") } else { uuid.clone() });
    command.extend(uuid.map(|uuid| format!("{uuid_flag}{uuid}")));
    // mkfs.btrfs would format every device in its arguments.
    if let Some(option) = options.iter().find(|it| it.contains("/dev/")) {
        return Err(format!("the option {option} names another device, which cannot be checked for data"));
    }
    command.extend(options.iter().filter(|it| *it != force).cloned());
    Ok(Some(Step { erase: true, command, ..Step::default() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_is_formatted_only_with_a_wipe() {
        let known = |tags: &[(&str, &str)]| {
            Contents::Known(tags.iter().map(|it| (it.0.into(), it.1.into())).collect())
        };
        #[rustfmt::skip]
        let cases = [
            (Contents::Blank,                               Some(true)),
            (Contents::Unknown,                             None),
            (known(&[("TYPE", "ext4"), ("LABEL", "data")]), Some(false)),
            (known(&[("TYPE", "ext4"), ("LABEL", "old")]),  None),
            (known(&[("TYPE", "xfs"), ("LABEL", "data")]),  None),
            (known(&[("PTTYPE", "gpt")]),                   None),
        ];
        for (contents, want) in cases {
            let formats = |wipe| {
                let wanted = Filesystem {
                    format: "ext4".into(),
                    label: Some("data".into()),
                    wipe,
                    ..Default::default()
                };
                plan_filesystem(&wanted, &contents).ok().map(|step| step.is_some())
            };
            assert_eq!((formats(false), formats(true)), (want, Some(true)), "{contents:?}");
        }
    }
}
