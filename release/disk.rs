//! The partition table of the image: where firmware, `/init` and the updater find their parts.

use crate::error::{Error, file};
use proa_update_model::{
    gpt::{self, Geometry, Partition, Step},
    guid::Guid,
    layout,
    slots::SlotFlags,
};
use std::{fs::File, num::ParseIntError, os::unix::fs::FileExt as _, path::Path, str::FromStr};

/// Sticks and most disks have such sectors. `proa-install` translates the table for others.
const SECTOR_BYTES: u32 = 512;
const SECTORS_PER_MIB: u64 = (1 << 20) / SECTOR_BYTES as u64;

/// Where a partition is, in MiB: `START+LENGTH`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    start_mib: u64,
    length_mib: u64,
}

impl FromStr for Extent {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (start, length) = text.split_once('+').ok_or("expected START+LENGTH in MiB, such as 1+64")?;
        let number = |text: &str| {
            let parsed = text.parse::<u32>().map(u64::from);
            parsed.map_err(|error: ParseIntError| format!("{text:?}: {error}"))
        };
        match (number(start)?, number(length)?) {
            (_, 0) => Err("a partition must be at least 1 MiB".to_owned()),
            (start_mib, length_mib) => Ok(Self { start_mib, length_mib }),
        }
    }
}

/// The parts of an image.
#[derive(Clone, Copy, Debug)]
pub struct Parts {
    /// What firmware starts.
    pub boot: Extent,
    /// The slot that starts if `is_bootable`.
    pub slot_a: Extent,
    /// The slot that the first update is written to.
    pub slot_b: Extent,
    /// What becomes `/var`.
    pub state: Extent,
    /// Whether the first slot holds a system, which is good.
    pub is_bootable: bool,
}

/// Writes the table to the disk in this file, which is as long as it is to be.
///
/// # Errors
/// [`Error::Argument`] when the parts do not fit, and the system's.
pub fn write(path: &Path, parts: &Parts) -> Result<(), Error> {
    let disk = File::options().write(true).open(path).map_err(file("writing", path))?;
    let bytes = disk.metadata().map_err(file("reading", path))?.len();
    let geometry = Geometry { sector_bytes: SECTOR_BYTES, sectors: bytes / u64::from(SECTOR_BYTES) };
    let steps = gpt::create(geometry, layout::image_guid(0), &partitions(parts));
    let steps = steps.map_err(|fault| Error::Argument(format!("the partitions do not fit: {fault}")))?;
    for step in steps {
        if let Step::Write { offset, bytes } = step {
            disk.write_all_at(&bytes, offset).map_err(file("writing", path))?;
        }
    }
    Ok(())
}

/// The numbers and the labels are those of `layout`.
fn partitions(parts: &Parts) -> Vec<Partition> {
    let good = if parts.is_bootable { SlotFlags::new(1, 0, true) } else { SlotFlags::new(0, 0, false) };
    let partition = |number, type_guid: Guid, name: &str, extent: Extent, attributes| Partition {
        number,
        type_guid,
        guid: layout::image_guid(number),
        first_lba: extent.start_mib * SECTORS_PER_MIB,
        last_lba: (extent.start_mib + extent.length_mib) * SECTORS_PER_MIB - 1,
        attributes,
        name: name.to_owned(),
    };
    vec![
        partition(1, layout::ESP_TYPE, "EFI-SYSTEM", parts.boot, layout::BIOS_BOOTABLE),
        partition(3, layout::SLOT_TYPE, "SLOT-A", parts.slot_a, good.0),
        partition(4, layout::SLOT_TYPE, "SLOT-B", parts.slot_b, 0),
        partition(9, layout::STATE_TYPE, "STATE", parts.state, 0),
    ]
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::process::Command;

    fn sfdisk(words: &[&str], path: &Path) -> String {
        let output = Command::new("/usr/sbin/sfdisk").args(words).arg(path).output();
        let output = output.expect("/usr/sbin/sfdisk, of the package fdisk");
        assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[test]
    fn others_read_the_table_as_it_is_meant() {
        let extent = |text: &str| text.parse().unwrap();
        let parts = Parts {
            boot: extent("1+2"),
            slot_a: extent("3+4"),
            slot_b: extent("7+4"),
            state: extent("11+4"),
            is_bootable: true,
        };
        // Behind a digit sfdisk says `p1`.
        let disk = tempfile::Builder::new().suffix(".img").tempfile().unwrap();
        disk.as_file().set_len(16 << 20).unwrap();
        write(disk.path(), &parts).unwrap();
        sfdisk(&["--verify"], disk.path());
        let dump = sfdisk(&["--dump"], disk.path());
        let disk_name = disk.path().display().to_string();
        let rows: Vec<String> = dump
            .lines()
            .filter_map(|line| line.strip_prefix(&disk_name))
            .map(|line| line.to_lowercase().replace(' ', ""))
            .collect();
        let uuid = "70726f61-0000-4000-8000-00000000000";
        let (esp, slot, state) = (layout::ESP_TYPE, layout::SLOT_TYPE, layout::STATE_TYPE);
        assert_eq!(
            rows,
            [
                format!(
                    "1:start=2048,size=4096,type={esp},uuid={uuid}1,name=\"efi-system\",attrs=\"legacybiosbootable\""
                ),
                format!(
                    "3:start=6144,size=8192,type={slot},uuid={uuid}3,name=\"slot-a\",attrs=\"guid:48,56\""
                ),
                format!("4:start=14336,size=8192,type={slot},uuid={uuid}4,name=\"slot-b\""),
                format!("9:start=22528,size=8192,type={state},uuid={uuid}9,name=\"state\""),
            ]
        );
        let error = write(disk.path(), &Parts { state: extent("11+5"), ..parts }).unwrap_err();
        assert!(error.to_string().contains("last sector of a partition is 32767"), "{error}");
        for wrong in ["", "1", "1+", "+1", "1+0", "-1+2"] {
            assert!(wrong.parse::<Extent>().is_err(), "{wrong:?}");
        }
    }
}
