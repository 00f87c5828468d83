//! Replaces the UEFI boot program that 0.2.0 has installed, whose first stage does not measure the slot.
//!
//! The boot stub and its command line stay. The kernel and `/init` become those of the running release, which have
//! passed the health check on this machine.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use proa_config::change;

use super::measurement::{Boot, Unmeasured};
use super::trust::Trust;
use super::{About, Result};
use crate::config_trial::write_file;
use crate::{kexec, modules, uki};

const PATH: &str = "/boot/EFI/BOOT/BOOTX64.EFI";
/// Exists once this boot has replaced it.
const MARKER: &str = "/run/proa/boot-program-replaced";
/// More than the boot stub and its command line take.
const STUB_BYTES: u64 = 1 << 20;
/// The space that must remain for `cmdline.txt` and the other small files.
const RESERVE_BYTES: u64 = 1 << 20;

/// Whether the next boot is the first that is measured.
pub fn is_replaced() -> bool {
    Path::new(MARKER).exists()
}

/// Replaces the boot program if only that keeps the TPM from being bound, and no rollback to 0.2.0 is due. Returns
/// whether it has. Nothing else may write to the boot partition meanwhile.
///
/// # Errors
/// It is not one of Proa's, or the boot partition has no space for a second copy.
pub fn update_boot_program() -> Result<bool> {
    let boot = Boot::load()?;
    if boot.firmware != Err(Unmeasured::BootProgram)
        || !boot.is_from_own_disk
        || Trust::load("/".as_ref())?.is_none_or(|it| it.is_suspended)
    {
        return Ok(false);
    }
    replace().and_then(|()| fs::write(MARKER, "")).about("cannot replace the boot program").map(|()| true)
}

fn replace() -> io::Result<()> {
    let (directory, mut stub, mut initrd) =
        (Path::new("/").join(modules::SLOT_DIRECTORY), Vec::new(), Vec::new());
    File::open(PATH)?.take(STUB_BYTES).read_to_end(&mut stub)?;
    let mut names = Vec::from_iter(
        fs::read_dir(&directory)?.flatten().filter_map(|it| it.file_name().into_string().ok()),
    );
    names.sort();
    let with_suffix = |suffix| names.iter().map(String::as_str).filter(move |it| it.ends_with(suffix));
    // The checksums spare the second stage a switch to the same kernel.
    let mut files = Vec::new();
    for name in with_suffix(".sha256").chain(["parameters"]) {
        files.push(kexec::kernel_file(&directory, name)?);
    }
    kexec::write_initramfs(&mut initrd, &directory, with_suffix(".cpio"), files)?;
    let program = uki::with_kernel(&stub, &initrd, &fs::read(directory.join("vmlinuz"))?)
        .ok_or_else(|| io::Error::other(format!("{PATH} is signed, or is not Proa's")))?;
    drop(initrd);
    let space = rustix::fs::statvfs("/boot")?;
    if space.f_bavail * space.f_frsize < program.len() as u64 + RESERVE_BYTES {
        return Err(io::Error::other(format!("/boot needs {} MiB of free space", (program.len() >> 20) + 2)));
    }
    write_file("/".as_ref(), PATH, Some(&change::File::new(program, 0o600)))
}
