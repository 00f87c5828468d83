//! Repairs the file system of `/var` with the slot's e2fsck.

use crate::{
    console,
    mounts::{self, MountError, in_new_root},
    sys, watchdog,
};
use proa_base::cmdline::{self, Word};
use proa_update_model::layout::STATE_FILE_SYSTEM;
use std::{fs::File, os::unix::fs::FileExt as _, path::Path, process::Command, time::Duration};

/// How long the watchdog is fed during a check. A large, full hard disk takes hours.
const CHECK_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

/// Mounts `/var`, and repairs it if the kernel has recorded errors or cannot mount it. A power cut
/// needs no check, because the journal is replayed.
///
/// Source of the parameters `fsck.mode=` and `fsck.repair=`: systemd-fsck(8).
///
/// # Errors
/// If it cannot be mounted after the repair either.
pub fn mount_state(device: &Path, words: &[Word]) -> Result<(), MountError> {
    let mount = || mounts::state(device, STATE_FILE_SYSTEM);
    match cmdline::last(words, "fsck.mode") {
        Some("skip") => return mount(),
        Some("force") => {}
        Some(_) | None if has_errors(device) => {}
        Some(_) | None => {
            match mount() {
                // Replaying the journal can reveal an error.
                Ok(()) if !has_errors(device) => return Ok(()),
                Ok(()) => {}
                Err(error) => console::say(console::chain(&error)),
            }
            // It may not be mounted. e2fsck refuses to run if it still is.
            let _ = sys::unmount_now(&in_new_root("var"));
        }
    }
    check(device, words);
    mount()
}

/// Source: the kernel's "ext4 Data Structures and Algorithms", `s_state` in the superblock.
fn has_errors(device: &Path) -> bool {
    const STATE_OFFSET: u64 = 1024 + 0x3a;
    const ERRORS_DETECTED: u8 = 2;
    let mut state = [0];
    let read = File::open(device).and_then(|file| file.read_exact_at(&mut state, STATE_OFFSET));
    read.is_ok() && state[0] & ERRORS_DETECTED != 0
}

fn check(device: &Path, words: &[Word]) {
    console::say(format_args!("checking the file system of /var on {}", device.display()));
    let answers = match cmdline::last(words, "fsck.repair") {
        Some("no" | "false" | "off" | "0") => "-n",
        Some("preen") => "-p",
        // Nobody is at the console to answer questions.
        Some(_) | None => "-y",
    };
    // The slot is not the root yet, and a chroot would have no /dev.
    let libraries = in_new_root("usr/lib/x86_64-linux-gnu");
    let mut command = Command::new(libraries.join("ld-linux-x86-64.so.2"));
    command.arg("--library-path").arg(&libraries).arg(in_new_root("usr/bin/e2fsck"));
    command.args(["-f", answers]).arg(device);
    let mut run = || watchdog::fed(words, CHECK_TIMEOUT, || command.status());
    let mut result = run();
    // A repair from a backup superblock leaves errors in the block bitmaps, which a second pass corrects.
    if result.as_ref().is_ok_and(|status| matches!(status.code(), Some(1..=3))) {
        let second = run();
        if !second.as_ref().is_ok_and(|status| status.success()) {
            result = second;
        }
    }
    console::say_for_the_log(match result {
        Ok(status) => match status.code() {
            Some(0) => "e2fsck found no errors on /var".to_owned(),
            Some(1..=3) => "e2fsck repaired /var; any recovered files are in /var/lost+found".to_owned(),
            Some(_) | None => format!("e2fsck could not repair /var ({status})"),
        },
        Err(error) => format!("cannot run e2fsck: {error}"),
    });
}
