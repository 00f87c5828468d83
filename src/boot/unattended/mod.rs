//! Unattended installation: the first stage writes a signed image to a disk if no disk has Proa.
//!
//! The partition table is written last, after the cluster key and the user data. After a power failure the
//! disk therefore still counts as empty, and the installation starts again.
//!
//! The boot loader delivers the image, so the first stage needs no network configuration, firmware or TLS.

mod medium;
mod target;

use std::error::Error;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::Path;

use proa_base::cmdline::{self, Word};
use proa_update_disk::{Disk, Slots};

use crate::boot_partition::WORDS_FILE;
use crate::error::file;
use crate::modules::INITRAMFS_DIRECTORY;
use crate::provisioning::BOOT_FILES;
use crate::{cluster_key, command_line, console, mapper, new_boot_partition, settings, sys, units};
use medium::Medium;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The unit of copying. The first one holds the partition table and no partition.
const CHUNK_BYTES: usize = 1 << 20;
/// The image's zstd window, as set in `buildroot/image.sh`.
const WINDOW_LOG: u32 = 28;
const MAPPED: &str = "new-boot";
const TABLE_FILE: &str = "/run/image-table";
/// Prefixes of the parameters that only the boot loader, the kernel and the installer use.
const NOT_SAVED: [&str; 15] = [
    "BOOT",
    "console",
    "earlyprintk",
    "gpt",
    "init-on-alloc",
    "initrd",
    "memmap",
    "net.ifnames",
    "proa.disk",
    "proa.install-",
    "quiet",
    "ramoops.",
    "vmlinuz",
    "vsyscall",
    "watchdog.",
];

/// Installs Proa if there is an installation medium; whether there was one.
pub fn run() -> Result<bool> {
    let Some(medium) = Medium::find()? else { return Ok(false) };
    command_line::hide_key()?;
    let line = format!("{} {}", medium.parameters()?, fs::read_to_string("/proc/cmdline")?.trim());
    let words = cmdline::parse(&line);
    let keys = match cluster_key::of_next_start(Path::new(""), medium.path())? {
        None => {
            cluster_key::split(&line).key.or_else(cluster_key::misspelt).map(|key| key.parse()).transpose()?
        }
        keys => keys,
    };
    let (image, disk_bytes) = medium.verified_image()?;
    let (named, overwrite) =
        (settings::value(&words, "install-disk"), settings::is_on(&words, "install-overwrite"));
    let disk = target::select(named, overwrite, disk_bytes)?;
    console::say(format_args!("the image's signature is valid; installing to {}", disk.path().display()));

    let device = File::options().write(true).open(disk.path())?;
    let table =
        write_partitions(&image, disk_bytes, &device, disk.bytes()).map_err(file("write to", disk.path()))?;
    let defaults = fs::read_to_string(Path::new(INITRAMFS_DIRECTORY).join("parameters"))?;
    let (start, bytes) = boot_extent(&table, disk_bytes)?;
    let boot = mapper::make_linear(MAPPED, disk.path(), start, bytes)?;
    new_boot_partition::with_mounted(&boot, |directory| {
        for name in BOOT_FILES.into_iter().filter(|name| medium.path().join(name).exists()) {
            let copy = fs::read(medium.path().join(name)).and_then(|it| fs::write(directory.join(name), it));
            copy.map_err(file("copy", Path::new(name)))?;
        }
        new_boot_partition::put(directory, Some(&saved_parameters(&line, &defaults)), keys.as_ref())
    })?;
    mapper::remove(MAPPED)?;
    device.sync_all()?;
    device.write_all_at(&table, 0)?;
    device.sync_all()?;
    disk.reread()?;
    units::add_boot_entry(disk.path())?;
    console::say(format_args!(
        "installed Proa on {}; its parameters are in {WORDS_FILE}",
        disk.path().display()
    ));
    Ok(true)
}

/// Writes all of the image except its first chunk, which is returned, and its backup partition table, which the
/// first boot recreates.
fn write_partitions(
    image: &[u8],
    image_bytes: u64,
    device: &File,
    device_bytes: u64,
) -> std::io::Result<Vec<u8>> {
    let mut decoder = zstd::Decoder::with_buffer(image)?;
    decoder.window_log_max(WINDOW_LOG)?;
    let zeros = vec![0; CHUNK_BYTES];
    let (mut table, mut chunk, step) = (zeros.clone(), zeros.clone(), CHUNK_BYTES as u64);
    decoder.read_exact(&mut table)?;
    [0, image_bytes - step, device_bytes - step]
        .into_iter()
        .try_for_each(|at| sys::zero(device, at, step))?;
    device.sync_all()?;
    for offset in (step..image_bytes - step).step_by(CHUNK_BYTES) {
        decoder.read_exact(&mut chunk)?;
        match chunk == zeros {
            true => sys::zero(device, offset, step)?,
            false => device.write_all_at(&chunk, offset)?,
        }
    }
    device.sync_all()?;
    Ok(table)
}

/// The offset and length of the image's boot partition.
fn boot_extent(table: &[u8], image_bytes: u64) -> Result<(u64, u64)> {
    let sparse = File::create(TABLE_FILE)?;
    sparse.write_all_at(table, 0)?;
    sparse.set_len(image_bytes)?;
    let slots = Slots::find(Disk::open(Path::new(TABLE_FILE), 512)?)?;
    fs::remove_file(TABLE_FILE)?;
    let extent = slots.and_then(|slots| Some(slots.disk().extent(&slots.boot_partition()?)));
    Ok(extent.ok_or("the image has no boot partition")?)
}

/// The parameters that the machine needs when it later boots from its own disk. Each release brings its own
/// `defaults`.
fn saved_parameters(line: &str, defaults: &str) -> String {
    let defaults = cmdline::parse(defaults);
    let is_dropped = |word: &Word| {
        cluster_key::holds_key(word)
            || defaults.contains(word)
            || NOT_SAVED.iter().any(|it| word.key.starts_with(it))
    };
    cmdline::partition(line.split(" -- ").next().unwrap_or_default(), is_dropped).0.trim().to_owned()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_loaders_own_parameters_are_not_saved() {
        let line = "gpt oops=panic init_on_alloc=0 vmlinuz initrd=initrd console=ttyS0 ip=eth0:dhcp proa.install-overwrite proa.key=x \
                    fleet.metadata=\"a=b c\" BOOTIF=01-02 cloud-config-url=http://a/b -- single";
        assert_eq!(
            super::saved_parameters(line, "oops=panic"),
            "ip=eth0:dhcp fleet.metadata=\"a=b c\" cloud-config-url=http://a/b"
        );
    }
}
