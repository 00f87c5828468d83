//! Ignition's disks, arrays and file systems. Those that lay out CoreOS's system disk are skipped.

use std::collections::BTreeMap;

use crate::{Disk, Extent, Filesystem, Partition, Result, builder::Builder, files, reader::Field, storage};

pub const SYSTEM_DISK: &str = "Proa's system disk has a fixed layout, and /var is always on it";
const BOOT_DISK: &str = "/dev/disk/by-id/coreos-boot-disk";
const MAX_PARTITIONS: u32 = 128;
/// One exbibyte in MiB, so that sums in bytes do not overflow.
const MAX_EXTENT: u64 = 1 << 40;

/// The mount points of version 2's named file systems; `None` for a skipped one.
pub type Mounts<'a> = BTreeMap<&'a str, Option<String>>;

pub fn translate<'a>(builder: &mut Builder, section: &Field<'a>) -> Result<Mounts<'a>> {
    section.get("disks").items().iter().try_for_each(|it| disk(builder, it))?;
    section.get("raid").items().iter().try_for_each(|it| raid(builder, it))?;
    super::luks::translate(builder, &section.get("luks"))?;
    let mut mounts = Mounts::from([("root", Some(String::new())), ("oem", None)]);
    for item in section.get("filesystems").items() {
        let name = item.get("name").line()?;
        let mount = match name.is_some() && !item.get("mount").is_set() && !item.get("device").is_set() {
            true => Some(files::absolute(&item.get("path"))?.trim_start_matches("/sysroot").to_owned()),
            false => filesystem(builder, &item, name)?,
        };
        mounts.extend(name.map(|name| (name, mount)));
    }
    Ok(mounts)
}

pub fn device(field: &Field) -> Result<String> {
    Some(files::absolute(field)?)
        .filter(|it| it.starts_with("/dev/"))
        .ok_or_else(|| field.error("expected a path in /dev"))
}

/// Butane numbers the partitions of a mirrored system disk as `root-1` and `root-2`.
pub fn is_root_label(label: &str) -> bool {
    label.trim_end_matches(|it: char| it.is_ascii_digit() || it == '-').eq_ignore_ascii_case("root")
}

pub fn is_skipped(builder: &Builder, device: &str) -> bool {
    device.starts_with(BOOT_DISK) || builder.skipped_devices.contains(device)
}

fn disk(builder: &mut Builder, field: &Field) -> Result {
    let (device, mut partitions) = (device(&field.get("device"))?, Vec::<Partition>::new());
    for item in field.get("partitions").items() {
        let partition = partition(&item)?;
        let is_taken =
            partition.number.is_some() && partitions.iter().any(|it| it.number == partition.number);
        if is_taken || partitions.len() == MAX_PARTITIONS as usize {
            return Err(
                item.error(&format!("expected at most {MAX_PARTITIONS} partitions with different numbers"))
            );
        }
        partitions.push(partition);
    }
    if device != BOOT_DISK && !partitions.iter().any(|it| it.label.as_deref().is_some_and(is_root_label)) {
        builder.config.storage.disks.push(Disk {
            device,
            wipe: field.get("wipeTable").is_on()?,
            keep: None,
            partitions,
        });
        return Ok(());
    }
    field.ignore(SYSTEM_DISK);
    for Partition { label, number, .. } in partitions {
        builder.skipped_devices.extend(label.map(|it| format!("/dev/disk/by-partlabel/{it}")));
        builder.skipped_devices.extend(number.map(|it| storage::partition_path(&device, it)));
    }
    Ok(())
}

fn partition(field: &Field) -> Result<Partition> {
    // Zero selects the default.
    let number = |key, max: u64| {
        let value = field
            .get(key)
            .convert(&format!("a number from 0 to {max}"), |it| it.parse().ok().filter(|it| *it <= max));
        value.map(|it| it.filter(|it: &u64| *it != 0))
    };
    let extent = |mib, sectors| match number(mib, MAX_EXTENT)? {
        Some(mib) => Ok(Some(Extent::Mib(mib))),
        None => number(sectors, MAX_EXTENT).map(|it| it.map(Extent::Sectors)),
    };
    let partition = Partition {
        number: number("number", MAX_PARTITIONS.into())?.map(|it| it as u32),
        label: field.get("label").matching("at most 36 characters", |it| it.encode_utf16().count() <= 36)?,
        start: extent("startMiB", "start")?,
        size: extent("sizeMiB", "size")?,
        type_guid: field.get("typeGuid").matching("a GUID", storage::is_guid)?,
        guid: field.get("guid").matching("a GUID", storage::is_guid)?,
        wipe: field.get("wipePartitionEntry").is_on()?,
        remove: field.get("shouldExist").is_off()?,
        resize: field.get("resize").is_on()?,
    };
    if partition.remove && partition.number.is_none() {
        return Err(field.error("a partition that should not exist requires a number"));
    }
    Ok(partition)
}

fn raid(builder: &mut Builder, field: &Field) -> Result {
    if !field.get("devices").lines()?.iter().any(|it| is_skipped(builder, it)) {
        return Err(field.error("Proa cannot create RAID arrays; use a single disk or a RAID controller"));
    }
    field.ignore("Proa's system disk cannot be mirrored");
    builder.skipped_devices.insert(format!("/dev/md/{}", field.get("name").required()?));
    Ok(())
}

/// Adds a file system, and returns where its files go.
fn filesystem(builder: &mut Builder, item: &Field, name: Option<&str>) -> Result<Option<String>> {
    let field = item.get("mount").or(item.clone());
    let (device, create) = (device(&field.get("device"))?, field.get("create"));
    let path = match item.get("path") {
        path if path.is_set() => Some(files::absolute(&path)?),
        _ => name.map(|it| {
            format!("/run/proa/filesystems/{}", proa_base::percent::component(it).replace('.', "%2E"))
        }),
    };
    let options =
        [storage::arguments(&field.get("options"))?, storage::arguments(&create.get("options"))?].concat();
    let label = field.get("label").line()?;
    let labels = [label, device.split_once("label/").map(|it| it.1)];
    let is_root = labels.into_iter().flatten().any(is_root_label)
        || name == Some("root")
        || options.iter().any(|it| matches!(it.as_str(), "ROOT" | "--label=ROOT"));
    let is_system = labels.into_iter().flatten().any(|it| matches!(it, "OEM" | "EFI-SYSTEM" | "boot"))
        || matches!(path.as_deref(), Some("/" | "/var" | "/usr" | "/boot" | "/etc"));
    if is_root || is_system || is_skipped(builder, &device) {
        item.ignore(SYSTEM_DISK);
        builder
            .skipped_devices
            .extend(label.map(|it| format!("/dev/disk/by-label/{it}")).into_iter().chain([device]));
        return Ok(is_root.then(String::new));
    }
    if let Some(volume) = builder.config.storage.luks.iter().find(|it| it.device == device) {
        return Err(field.get("device").error(&format!("it holds a LUKS volume; use {}", volume.paths()[0])));
    }
    let format = storage::format(&field.get("format"))?;
    let is_mountable = !matches!(format.as_str(), "swap" | "none");
    if !is_mountable {
        item.get("path").ignore("this format cannot be mounted");
    }
    let path = path.filter(|_| is_mountable);
    let filesystem = Filesystem {
        wipe: field.get("wipeFilesystem").is_on()? | create.get("force").is_on()?,
        wipe_unknown: false,
        label: storage::label(&field.get("label"), &format)?,
        uuid: field
            .get("uuid")
            .matching("a UUID", |it| it.split('-').all(|it| u128::from_str_radix(it, 16).is_ok()))?,
        mount_options: storage::arguments(&field.get("mountOptions"))?,
        path: path.clone(),
        device,
        format,
        options,
    };
    builder.config.storage.add_filesystem(item, filesystem)?;
    Ok(path)
}
