//! Erases a retired machine's disk before `/var` is mounted.
//!
//! The request is on the boot partition, which is erased last, so a wipe resumes after a power failure.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;

use proa_update_disk::{Disk, Slots};
use proa_update_model::boot_record::{BootRecord, RECORD_PATH};
use proa_update_model::layout;

use crate::disks::{SYS_BLOCK, device};
use crate::encryption::HEADER_BYTES;
use crate::error::{StartError, cannot};
use crate::{console, data_disks, mounts::in_new_root, sys, watchdog};

/// The request. It names the state partition, so that a copy on another disk has no effect. Each further line
/// has the UUID of a data disk.
pub const REQUEST_FILE: &str = "/boot/wipe.txt";
/// The protective MBR, the GPT header and its entries, with sectors of up to 4096 bytes.
const TABLE_BYTES: usize = 32 << 10;

/// The content of [`REQUEST_FILE`] for the disk that this machine has booted from.
///
/// # Errors
/// The machine has no such disk.
pub fn request(data_disks: &[&str]) -> Result<String, Box<dyn std::error::Error>> {
    let record: BootRecord = serde_json::from_slice(&fs::read(RECORD_PATH)?)?;
    let slots = Slots::find(Disk::open_known(record.disk.as_ref(), Path::new(SYS_BLOCK))?)?;
    let slots = slots.filter(|slots| slots.boot_partition().is_some());
    let state = slots.and_then(|slots| slots.state()).ok_or("the disk has no boot or state partition")?;
    Ok([&[&*state.guid.to_string()], data_disks].concat().join("\n"))
}

fn read_request() -> String {
    fs::read_to_string(in_new_root(REQUEST_FILE)).unwrap_or_default()
}

pub(crate) fn is_requested(slots: &Slots) -> bool {
    slots.state().is_some_and(|state| read_request().lines().next() == Some(&state.guid.to_string()))
}

/// Zeroes everything except the slots, which hold only public releases, and ciphertext. Then it powers off.
pub(crate) fn run(slots: &Slots) -> Result<Infallible, StartError> {
    console::say("this machine was retired: erasing its disk");
    // A large disk takes hours. If the watchdog fires even so, the wipe starts again.
    let _ = watchdog::disarm();
    // A broken data disk must not leave the cluster key on the system disk.
    if let Err(error) = data_disks::erase(&Vec::from_iter(read_request().lines().skip(1))) {
        console::say(format_args!("cannot erase the data disks: {error}"));
    }
    sys::unmount(&in_new_root("boot")).map_err(cannot("unmount the boot partition"))?;
    for partition in [slots.state(), slots.boot_partition()].into_iter().flatten() {
        let has_only_ciphertext = partition.type_guid == layout::ENCRYPTED_STATE_TYPE
            && partition.attributes & layout::ENCRYPTING == 0;
        let erase = if has_only_ciphertext { zero_header } else { zero };
        erase(&device(slots.disk(), partition.number, partition.first_lba)?)
            .map_err(cannot("erase a partition"))?;
    }
    zero_tables(slots.disk()).map_err(cannot("erase the partition table"))?;
    console::say("the disk is erased; powering off");
    // SAFETY: neither call takes a pointer.
    unsafe {
        libc::tcdrain(libc::STDOUT_FILENO);
        libc::reboot(libc::RB_POWER_OFF);
    }
    Err(cannot("power off")(io::Error::last_os_error()))
}

fn zero(path: &Path) -> io::Result<()> {
    let mut device = File::options().write(true).open(path)?;
    let bytes = device.seek(SeekFrom::End(0))?;
    sys::zero(&device, 0, bytes)?;
    device.sync_all()
}

/// Destroys all keys of a LUKS2 volume. Its end is zeroed too, so that the installer finds the disk empty.
fn zero_header(path: &Path) -> io::Result<()> {
    let mut device = File::options().write(true).open(path)?;
    for offset in [0, device.seek(SeekFrom::End(0))? - HEADER_BYTES] {
        sys::zero(&device, offset, HEADER_BYTES)?;
    }
    device.sync_all()
}

fn zero_tables(disk: &Disk) -> io::Result<()> {
    let device = File::options().write(true).open(disk.path())?;
    for offset in [0, disk.bytes() - TABLE_BYTES as u64] {
        device.write_all_at(&[0; TABLE_BYTES], offset)?;
    }
    device.sync_all()
}
