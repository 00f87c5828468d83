//! Keeps space on `/var` for the daemons and for cleanup.
//!
//! ext4 lets three kinds of processes use its reserved blocks: those of `resuid=`, members of `resgid=`,
//! and those with `CAP_SYS_RESOURCE`. Containers run as root without that capability, so `resuid=` must
//! not be root. Both are mount options: nothing changes on the disk.
//!
//! A privileged container can still take the reserved blocks, and ext4 reserves no inodes. For these cases
//! a ballast directory holds some of both, and a cleanup command deletes it.

use std::{
    fs::{self, File},
    io,
    os::{fd::AsRawFd as _, unix::process::CommandExt as _},
    path::Path,
    process::Command,
};

use proa_base::disk::{self, RESERVE_ID};
use proa_podman_model::reserve::{is_cleanup, is_var_own_ext4};
use proa_system::command::{self, QUERY_TIMEOUT};

const VAR: &str = "/var";
const BALLAST: &str = "/var/lib/proa/ballast";
/// podman rewrites its lists of layers and containers, and journals its database: a few MiB and files.
const BALLAST_BYTES: u64 = 8 << 20;
const BALLAST_INODES: u64 = 32;
/// The ballast is created only if this many times its size is available.
const HEADROOM: u64 = 16;
/// Source: linux/capability.h.
const CAP_SYS_RESOURCE: libc::c_ulong = 24;

/// Takes the reserved blocks away from containers, and creates the ballast.
///
/// # Errors
/// When `/var` cannot be remounted.
pub fn set_up() -> io::Result<()> {
    if !is_var_own_ext4(&fs::read_to_string("/proc/self/mountinfo")?) {
        return Ok(());
    }
    create_ballast();
    let options = format!("remount,resuid={RESERVE_ID},resgid={RESERVE_ID}");
    command::output(Command::new("mount").args(["-o", &options, VAR]), QUERY_TIMEOUT).map(drop)
}

/// Makes space for podman's command line `words` if that is a cleanup command.
pub fn admit(words: &[String]) {
    if !is_cleanup(words) {
        return;
    }
    let groups = [disk::groups(), vec![RESERVE_ID]].concat();
    // SAFETY: the pointer and the length are those of a live vector. A failure changes nothing.
    unsafe { libc::setgroups(groups.len(), groups.as_ptr()) };
    let Ok(usage) = disk::usage(Path::new(VAR)) else { return };
    let lacks_inodes = usage.free_inodes.is_some_and(|free| free < BALLAST_INODES / 4);
    if usage.with_reserve_bytes < BALLAST_BYTES / 4 || lacks_inodes {
        // If this fails, podman reports what is wrong with the disk.
        let _ = fs::remove_dir_all(BALLAST);
    }
}

/// Keeps `command`, such as an image pull, out of the reserved blocks.
pub fn exclude(command: &mut Command) {
    let drop_capability = || {
        // SAFETY: a system call without pointers. If it fails, the command merely keeps the capability.
        unsafe { libc::prctl(libc::PR_CAPBSET_DROP, CAP_SYS_RESOURCE, 0, 0, 0) };
        Ok(())
    };
    // SAFETY: the closure makes one system call and does not allocate.
    unsafe { command.pre_exec(drop_capability) };
}

/// Creates the ballast again if a cleanup has deleted it and space is back.
pub fn restore_ballast() {
    if !Path::new(BALLAST).exists()
        && fs::read_to_string("/proc/self/mountinfo").is_ok_and(|text| is_var_own_ext4(&text))
    {
        create_ballast();
    }
}

fn create_ballast() {
    let has_space = disk::usage(Path::new(VAR)).is_ok_and(|usage| {
        usage.available_bytes >= BALLAST_BYTES * HEADROOM
            && usage.free_inodes.is_none_or(|free| free >= BALLAST_INODES * HEADROOM)
    });
    if has_space && fill(Path::new(BALLAST)).is_err() {
        // The next container start tries again.
        let _ = fs::remove_dir_all(BALLAST);
    }
}

fn fill(directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    for number in 0..BALLAST_INODES {
        let file = File::options().append(true).create(true).open(directory.join(number.to_string()))?;
        // SAFETY: the descriptor is open for as long as `file` lives.
        if unsafe { libc::fallocate(file.as_raw_fd(), 0, 0, (BALLAST_BYTES / BALLAST_INODES).cast_signed()) }
            != 0
        {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}
