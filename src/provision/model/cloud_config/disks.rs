//! `disk_setup`, `fs_setup`, `mounts` and `swap`.

use std::collections::BTreeMap;

use crate::scripts::{Stage, quote};
use crate::{Disk, Extent, Filesystem, Partition, Result, builder::Builder, files, reader::Field, storage};

const SWAP_TYPE: &str = "0657FD6D-A4AB-43C4-84E5-0933C84B4F4F";
const UNKNOWN_DEVICE: &str = "the platform's device names are not known; use a path in /dev";
const MAX_PARTITIONS: usize = 128;
const FSTAB_DEFAULTS: [&str; 6] = ["", "", "auto", "defaults,nofail", "0", "2"];

type Aliases<'a> = BTreeMap<&'a str, &'a str>;

pub fn translate(builder: &mut Builder, root: &Field) -> Result {
    let aliases = root.get("device_aliases").entries()?;
    let aliases: Aliases =
        aliases.iter().map(|(name, it)| Ok((*name, it.required()?))).collect::<Result<_>>()?;
    root.get("growpart").ignore("Proa sizes the partitions of the system disk itself");
    root.get("resize_rootfs").ignore("Proa sizes the partitions of the system disk itself");
    for (name, field) in root.get("disk_setup").entries()? {
        match device(&aliases, name) {
            Some(device) => builder.config.storage.disks.extend(disk(&field, device)?),
            None => field.ignore(UNKNOWN_DEVICE),
        }
    }
    for field in root.get("fs_setup").items() {
        match device(&aliases, field.get("device").required()?) {
            Some(device) => filesystem(builder, &field, device)?,
            None => field.ignore(UNKNOWN_DEVICE),
        }
    }
    let defaults = root.get("mount_default_fields").tuple()?;
    root.get("mounts").items().iter().try_for_each(|it| mount(builder, it, &aliases, &defaults))?;
    swap(builder, &root.get("swap"))
}

/// Resolves a path, alias or kernel name, with an optional `.PARTITION`.
fn device(aliases: &Aliases, name: &str) -> Option<String> {
    let numbered = name.rsplit_once('.').filter(|_| !name.starts_with("/dev/disk/"));
    let (name, number) =
        numbered.and_then(|(disk, number)| Some((disk, number.parse().ok()?))).unwrap_or((name, 0));
    let name = aliases.get(name).copied().unwrap_or(name);
    let is_kernel_name =
        ["sd", "vd", "xvd", "nvme", "sr", "md"].iter().any(|it| name.starts_with(it)) && !name.contains(':');
    let path = if is_kernel_name { format!("/dev/{name}") } else { name.to_owned() };
    (path.starts_with("/dev/") && !path.contains(char::is_control))
        .then(|| storage::partition_path(&path, number))
}

fn disk(field: &Field, device: String) -> Result<Option<Disk>> {
    if field.get("table_type").line()?.is_some_and(|it| it != "gpt") {
        field.get("table_type").ignore("new partition tables are always GPT");
    }
    let (layout, mut partitions, mut total) = (field.get("layout"), Vec::new(), 0);
    if !layout.is_list() && !layout.is_on()? {
        field.ignore("it has no layout");
        return Ok(None);
    }
    for (number, item) in (1..).zip(layout.items()) {
        let words = if layout.is_list() { item.words()? } else { vec!["100"] };
        let percent =
            words.first().and_then(|it| it.parse().ok()).filter(|it| (1..=100 - total).contains(it));
        let percent: u64 =
            percent.ok_or_else(|| item.error("expected percentages that add up to at most 100"))?;
        total += percent;
        let type_guid = match words[1..] {
            [] | ["83" | "8300"] => None,
            ["82" | "8200"] => Some(SWAP_TYPE.to_owned()),
            [guid] if storage::is_guid(guid) => Some(guid.to_owned()),
            _ => return Err(item.error("expected the partition type 82, 83 or a GUID")),
        };
        let size = (total < 100).then_some(Extent::Percent(percent));
        partitions.push(Partition { number: Some(number), size, type_guid, ..Partition::default() });
    }
    let keep = Some(if layout.is_list() { partitions.len()..=partitions.len() } else { 1..=MAX_PARTITIONS });
    Ok(Some(Disk { device, wipe: field.get("overwrite").is_on()?, keep, partitions }))
}

fn filesystem(builder: &mut Builder, field: &Field, device: String) -> Result {
    field.get("cmd").refuse("custom commands are not supported; use extra_opts or runcmd")?;
    field.get("replace_fs").ignore("only overwrite replaces a file system");
    let is_partitioned = builder.config.storage.disks.iter().any(|it| it.device == device);
    let overwrite = field.get("overwrite").is_on()?;
    // cloud-init's default is `any`. Like `auto`, it never replaces a file system.
    let number = field
        .get("partition")
        .convert("a number, none, auto or any", |it| match it {
            "none" | "None" => Some(Some(0)),
            "auto" | "any" => Some(None),
            _ => it.parse().ok().map(Some),
        })?
        .flatten();
    let format = storage::format(&field.get("filesystem"))?;
    let filesystem = Filesystem {
        device: storage::partition_path(&device, number.unwrap_or(is_partitioned.into())),
        label: storage::label(&field.get("label"), &format)?.filter(|it| it != "None"),
        options: storage::arguments(&field.get("extra_opts"))?,
        format,
        wipe: overwrite && number.is_some(),
        wipe_unknown: overwrite && number.is_none(),
        ..Filesystem::default()
    };
    builder.config.storage.add_filesystem(field, filesystem)
}

fn mount(builder: &mut Builder, field: &Field, aliases: &Aliases, defaults: &[&str]) -> Result {
    let given = field.tuple()?;
    let mut columns: [&str; 6] = std::array::from_fn(|index| {
        let mut choices =
            [&given[..], defaults, &FSTAB_DEFAULTS].into_iter().filter_map(|it| it.get(index).copied());
        choices.find(|it| !matches!(*it, "" | "None")).unwrap_or_default()
    });
    let [source, target, kind, ..] = columns;
    // As in cloud-init, a partitioned disk stands for its first partition.
    let resolved = device(aliases, source).map(|path| {
        let first = storage::partition_path(&path, 1);
        if builder.config.storage.filesystems.iter().any(|it| it.device == first) { first } else { path }
    });
    if std::path::Path::new(target).starts_with("/var/lib/docker") {
        field.warn(storage::DOCKER_DIRECTORY);
    }
    if target.is_empty() {
        field.ignore("Proa has no default mounts to remove");
    } else if resolved.is_none() && (source.starts_with("ephemeral") || source == "swap") {
        field.ignore(UNKNOWN_DEVICE);
    } else if matches!(target.trim_end_matches('/'), "" | "/var" | "/usr" | "/boot") {
        field.ignore("Proa mounts this directory itself");
    } else if matches!(kind, "cifs" | "smb3") {
        return Err(field.error("Proa's kernel has no CIFS; use NFS"));
    } else if given.len() > 6
        || source.is_empty()
        || columns.concat().contains(char::is_control)
        || !(target.starts_with('/') || kind == "swap")
    {
        return Err(field.error("expected [DEVICE, /DIRECTORY, TYPE, OPTIONS, DUMP, PASS]"));
    } else {
        columns[0] = resolved.as_deref().unwrap_or(source);
        builder.append_line("/etc/fstab", &columns.map(|it| it.replace(' ', "\\040")).join(" "));
        // Otherwise the mount would hide the files that are written below it.
        let label = source.strip_prefix("LABEL=").or(source.strip_prefix("/dev/disk/by-label/"));
        let is_source =
            |it: &&mut Filesystem| it.device == columns[0] || label.is_some() && it.label.as_deref() == label;
        if let Some(filesystem) =
            builder.config.storage.filesystems.iter_mut().find(is_source).filter(|_| kind != "swap")
        {
            filesystem.path = Some(files::normalize(field, target)?);
        }
    }
    Ok(())
}

fn mebibytes(text: &str) -> Option<u64> {
    let text = text.trim_end_matches(['B', 'i']);
    let unit = [('K', 10), ('M', 20), ('G', 30)]
        .into_iter()
        .find_map(|(unit, shift)| Some((text.strip_suffix(unit)?, shift)));
    let (number, shift) = unit.unwrap_or((text, 0));
    Some(number.trim().parse::<u64>().ok()?.checked_mul(1 << shift)?.div_ceil(1 << 20))
}

fn swap(builder: &mut Builder, section: &Field) -> Result {
    const AUTO_MIB: u64 = 1024;
    let auto = section
        .get("maxsize")
        .convert("a size such as 2G", mebibytes)?
        .map_or(AUTO_MIB, |it| it.min(AUTO_MIB));
    let size = section
        .get("size")
        .convert("auto or a size such as 2G", |it| if it == "auto" { Some(auto) } else { mebibytes(it) })?;
    let Some(size @ 1..) = size else {
        section.ignore("it has no size");
        return Ok(());
    };
    let name = section.get("filename");
    let mut path = if name.is_set() { files::absolute(&name)? } else { "/var/swap.img".to_owned() };
    if path.rfind('/') == Some(0) {
        path.insert_str(0, "/var");
        name.warn(&format!("the file is created as {path}, because / is an overlay"));
    }
    let script = format!(
        "set -e\numask 077\nfile={}\nif [ ! -e \"$file\" ]; then\n  trap 'rm -f \"$file.new\"' EXIT\n  \
         dd if=/dev/zero of=\"$file.new\" bs=1M count={size}\n  mkswap \"$file.new\"\n  sync\n  \
         mv \"$file.new\" \"$file\"\nfi\ngrep -qF \"$file\" /proc/swaps || swapon \"$file\"\n",
        quote(&path)
    );
    builder.add_script(Stage::EveryBoot, &script);
    Ok(())
}
