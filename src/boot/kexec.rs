//! The second stage's switch to its slot's kernel.
//!
//! The boot partition is never updated, and its first stage knows nothing about a later kernel's modules. So the
//! release builds its own initramfs. Its first stage then runs again with `proa.slot=`, which spends no second try.
//!
//! The kernel is in the library directory, which every first stage verifies before it starts a slot. The watchdog
//! stays armed across the switch, so even a kernel that hangs before printing anything is rolled back.

mod plan;

use std::fs::{self, File};
use std::io::{self, Seek};
use std::os::fd::AsRawFd;
use std::path::Path;

use proa_base::cmdline::{self, Word};
use proa_base::nic;
use proa_update_disk::Slots;
use proa_update_model::boot_record::BootRecord;
use serde::{Deserialize, Serialize};

use crate::error::{StartError, cannot};
use crate::modules::{self, INITRAMFS_DIRECTORY};
use crate::{command_line, console, cpio, kernel, logs, mounts, sys, units, watchdog};

const HANDOVER_FILE: &str = "handover.json";
/// The fastest one. Three plain copies of the initramfs leave a machine with 256 MiB no margin.
const COMPRESSION_LEVEL: i32 = 1;

/// State that the next kernel cannot observe. The same binary writes and reads it.
#[derive(Default, Serialize, Deserialize)]
pub struct Handover {
    /// The MAC addresses of the network adapters, in the order in which the first kernel found them.
    pub adapters: Vec<String>,
    /// The previous boot's log, which the first kernel replaces with its own.
    pub log: Option<String>,
    /// Whether the installer has just written the disk, which still needs its UEFI boot entry.
    pub is_new_installation: bool,
}

impl Handover {
    /// Empty unless [`switch_if_needed`] has started the running kernel.
    pub fn read() -> Self {
        let text = fs::read(Path::new("/").join(HANDOVER_FILE)).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }
}

/// Boots the slot's kernel, unless it already runs with the slot's microcode and parameters.
///
/// # Errors
/// The kernel cannot be started, and the next boot will use another slot. If there is none, the running kernel is
/// the best that is left, and the boot continues.
pub fn switch_if_needed(slots: &mut Slots, record: &BootRecord, words: &[Word]) -> Result<(), StartError> {
    let is_first_kernel = cmdline::last(words, kernel::SLOT_WORD).is_none();
    let Some(index) = slots.index_of_number(record.slot).filter(|_| is_first_kernel) else { return Ok(()) };
    let Err(error) = switch(slots, index, record, words) else { return Ok(()) };
    let flags: Vec<_> = (0..slots.count()).map(|index| slots.flags(index)).collect();
    let refused: Vec<_> = record.refusals.iter().filter_map(|it| slots.index_of_number(it.slot)).collect();
    let fallback = plan::fall_back(&flags, index, &refused).filter(|_| !is_current("vmlinuz"));
    if fallback.is_some_and(|changes| changes.is_empty() || slots.write_flags(&changes).is_ok()) {
        return Err(error);
    }
    let (why, release) = (console::chain(&error), kernel::running());
    console::say_for_the_log(format_args!("{why}; continuing with kernel {release}"));
    Ok(())
}

/// Whether the machine was booted with the slot's version of a file.
fn is_current(name: &str) -> bool {
    let checksum = |directory: &Path| fs::read(directory.join(format!("{name}.sha256"))).ok();
    checksum(Path::new(INITRAMFS_DIRECTORY))
        .is_some_and(|it| Some(it) == checksum(&modules::slot_directory()))
}

fn switch(slots: &Slots, index: usize, record: &BootRecord, words: &[Word]) -> Result<(), StartError> {
    let directory = modules::slot_directory();
    let unreadable = || cannot("read the slot's kernel");
    let defaults = fs::read_to_string(directory.join("parameters")).map_err(unreadable())?;
    let line = command_line::original()?;
    let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let microcode = plan::microcode_file(&cpuinfo).filter(|name| directory.join(name).exists());
    if is_current("vmlinuz")
        && microcode.as_deref().is_none_or(is_current)
        && plan::missing_parameters(&defaults, &line).is_empty()
    {
        return Ok(());
    }
    let image = File::open(directory.join("vmlinuz")).map_err(unreadable())?;
    console::say(format_args!("starting kernel {}", kernel::release_of(&image).map_err(unreadable())?));
    let identity = slots.identity(index)?;
    let take_over = watchdog::arm_for_kexec(words).then_some(kernel::TAKE_OVER);
    let added = [take_over.as_slice(), &[(kernel::SLOT_WORD, &identity)]].concat();
    let line = kernel::command_line(&plan::with_defaults(&defaults, &line), &added);
    // The kernel copies the archive twice, and reserves the next kernel's memory. With a fourth copy of the binary,
    // a machine with 256 MiB can run out of memory.
    mounts::remove_first_stage();
    initramfs(&directory, microcode.as_deref(), record)
        .and_then(|archive| sys::kexec_load(image.as_raw_fd(), archive.as_raw_fd(), &line))
        .map_err(cannot("load the slot's kernel"))?;
    Err(cannot("start the slot's kernel")(sys::reboot(sys::RebootCommand::Kexec)))
}

fn initramfs(directory: &Path, microcode: Option<&str>, record: &BootRecord) -> io::Result<File> {
    let mut archive = sys::memory_file("initramfs")?;
    let handover = Handover {
        adapters: nic::list().into_iter().map(|nic| nic.mac).collect(),
        log: Some(logs::peek()),
        is_new_installation: units::has_boot_entry(Path::new(&record.disk)),
    };
    let files = vec![
        (kernel::REFUSALS.to_owned(), serde_json::to_vec(&record.refusals)?),
        (HANDOVER_FILE.to_owned(), serde_json::to_vec(&handover)?),
    ];
    // The kernel reads only microcode that is not compressed.
    if let Some(name) = microcode {
        io::copy(&mut File::open(directory.join(name))?, &mut archive)?;
    }
    let mut encoder = zstd::Encoder::new(&mut archive, COMPRESSION_LEVEL)?;
    write_initramfs(&mut encoder, directory, None, files)?;
    encoder.finish()?.rewind()?;
    Ok(archive)
}

/// Writes an initramfs with this program as `/init`, the boot drivers and `microcode` from `directory`, and `files`.
pub fn write_initramfs<'a>(
    archive: &mut impl io::Write,
    directory: &Path,
    microcode: impl IntoIterator<Item = &'a str>,
    mut files: Vec<(String, Vec<u8>)>,
) -> io::Result<()> {
    // The kernel expects the microcode's archive first.
    for name in microcode {
        io::copy(&mut File::open(directory.join(name))?, archive)?;
    }
    for name in modules::initramfs_files(directory)? {
        files.push(kernel_file(directory, &name)?);
    }
    cpio::write_initramfs(archive, &fs::read("/proc/self/exe")?, &files)
}

/// The path in an initramfs and the content of one of the kernel's files in `directory`.
pub fn kernel_file(directory: &Path, name: &str) -> io::Result<(String, Vec<u8>)> {
    Ok((format!("{}/{name}", &INITRAMFS_DIRECTORY[1..]), fs::read(directory.join(name))?))
}
