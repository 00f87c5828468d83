//! `/var` has what the disk has: the image is smaller than any disk that it is written to.

use crate::{
    console,
    error::{StartError, cannot},
    mounts::{self, MountError, SYSROOT},
    provisioning, sys, watchdog,
};
use proa_base::cmdline::Word;
use proa_update_disk::Slots;
use proa_update_model::{gpt::Partition, layout};
use std::{
    fs::File,
    io::{self, Seek as _, SeekFrom},
    os::unix::fs::FileExt as _,
    path::Path,
    time::Duration,
};

/// What is free behind the partition and worth a change of the table: more than is left
/// over by whole MiB.
const LEAST_BYTES: u64 = 64 << 20;

/// Gives the state partition what is free behind it, and returns it as it is now. It is as
/// good as before when that fails.
pub fn partition(slots: &mut Slots, state: Partition) -> Partition {
    let mut grown = || -> Result<Option<Partition>, StartError> {
        let Some(bytes) = slots.extend_state(LEAST_BYTES)? else { return Ok(None) };
        console::say(format_args!("extending the state partition by {} MiB of free space", bytes >> 20));
        let state = slots.state().expect("it was there before");
        slots.disk().resize_device(&state).map_err(cannot("notify the kernel"))?;
        Ok(Some(state))
    };
    match grown() {
        Ok(grown) => grown.unwrap_or(state),
        Err(error) => {
            console::say(format_args!("cannot extend the state partition: {}", console::chain(&error)));
            state
        }
    }
}

/// How long the file system may take to grow before the watchdog ends it. The kernel writes the
/// description of each 128 MiB: a disk of 20 TB has 150 000 of them.
const GROWTH_LIMIT: Duration = Duration::from_secs(3600);

/// Lets the file system on `/var` fill its partition, also where the power went while an earlier
/// start did that. That it does not is told; the machine starts without.
///
/// # Errors
/// When it cannot be mounted again.
pub fn file_system(device: &Path, words: &[Word]) -> Result<(), MountError> {
    let var = Path::new(SYSROOT).join("var");
    let tell = |error| console::say(format_args!("cannot resize /var to fill its partition: {error}"));
    // The kernel counts the parts of a file system before it replays the journal, and dies if one
    // that has more by then is to grow. The second mount counts right.
    let unmounted = free_bytes(device).and_then(|free| match free < LEAST_BYTES {
        true => Ok(None),
        false => sys::unmount_now(&var).map(|()| Some(free)),
    });
    let free = match unmounted {
        Ok(Some(free)) => free,
        Ok(None) => return Ok(()),
        Err(error) => {
            tell(error);
            return Ok(());
        }
    };
    mounts::state(device, layout::STATE_FILE_SYSTEM)?;
    if provisioning::is_pending() && provisioning::is_disposable(Path::new(SYSROOT)) {
        return mounts::write(Path::new(DEFERRED_FILE), &device.to_string_lossy());
    }
    console::say(format_args!("growing /var by {} MiB", free >> 20));
    watchdog::fed(words, GROWTH_LIMIT, || fill(device, &var)).unwrap_or_else(tell);
    Ok(())
}

/// The device of `/var`, if its growth waits for the user data.
const DEFERRED_FILE: &str = "/run/proa/deferred-growth";

/// Grows `/var` under systemd, if `/init` has deferred that.
pub fn resume() {
    let Ok(device) = std::fs::read_to_string(DEFERRED_FILE) else { return };
    if let Err(error) =
        fill(device.as_ref(), "/var".as_ref()).and_then(|()| std::fs::remove_file(DEFERRED_FILE))
    {
        console::say(format_args!("cannot resize /var to fill its partition: {error}"));
    }
}

fn fill(device: &Path, var: &Path) -> io::Result<()> {
    let bytes = File::open(device)?.seek(SeekFrom::End(0))?;
    sys::resize_ext4(&File::open(var)?, bytes / sys::block_bytes(var)?)
}

/// The size of the ext4 file system on a device, if there is one.
pub fn size_bytes(device: &Path) -> Option<u64> {
    let mut superblock = [0; SUPERBLOCK_BYTES];
    File::open(device).ok()?.read_exact_at(&mut superblock, SUPERBLOCK_AT).ok()?;
    (superblock[0x38..0x3a] == [0x53, 0xef]).then(|| file_system_bytes(&superblock))
}

/// How much longer the device is than the file system on it.
fn free_bytes(device: &Path) -> io::Result<u64> {
    let mut file = File::open(device)?;
    let mut superblock = [0; SUPERBLOCK_BYTES];
    file.read_exact_at(&mut superblock, SUPERBLOCK_AT)?;
    Ok(file.seek(SeekFrom::End(0))?.saturating_sub(file_system_bytes(&superblock)))
}

const SUPERBLOCK_AT: u64 = 1024;
const SUPERBLOCK_BYTES: usize = 1024;

/// How long an ext4 is by its superblock.
///
/// Source: the kernel's "ext4 Data Structures and Algorithms", "Super Block".
fn file_system_bytes(superblock: &[u8; SUPERBLOCK_BYTES]) -> u64 {
    const HAS_64_BITS: u32 = 0x80;
    let field = |at: usize| u32::from_le_bytes(superblock[at..at + 4].try_into().expect("four bytes"));
    let high = if field(0x60) & HAS_64_BITS == 0 { 0 } else { field(0x150) };
    let blocks = u64::from(high) << 32 | u64::from(field(0x4));
    // A block has 64 KiB at most.
    blocks.saturating_mul(1024 << field(0x18).min(6))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn what_is_free_is_told_by_the_superblock() {
        let disk = tempfile::NamedTempFile::new().unwrap();
        for block in ["1024", "4096"] {
            disk.as_file().set_len(0).unwrap();
            disk.as_file().set_len(64 << 20).unwrap();
            let made =
                Command::new("/usr/sbin/mkfs.ext4").args(["-q", "-b", block]).arg(disk.path()).status();
            assert!(made.expect("/usr/sbin/mkfs.ext4, of the package e2fsprogs").success());
            assert_eq!(free_bytes(disk.path()).unwrap(), 0, "{block}");
            disk.as_file().set_len(164 << 20).unwrap();
            assert_eq!(free_bytes(disk.path()).unwrap(), 100 << 20, "{block}");
        }
        let mut superblock = [0; SUPERBLOCK_BYTES];
        (superblock[0x4], superblock[0x18], superblock[0x150]) = (5, 2, 1);
        assert_eq!(file_system_bytes(&superblock), 5 << 12, "without the feature the field is not its own");
        superblock[0x60] = 0x80;
        assert_eq!(file_system_bytes(&superblock), (5 << 12) + (16 << 40));
    }
}
