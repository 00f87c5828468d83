//! Runs the slot's programs, also from `/init` before the slot is the root directory.

use std::ffi::CStr;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::{fs::symlink, process::CommandExt};
use std::path::Path;
use std::process::{Command, Stdio};

use super::{About, Result};
use crate::sys;

/// The `/run` of the programs that `/init` starts. They leave nothing for systemd to find.
pub const EARLY_RUN: &str = "/run/proa/early";
/// Enough for a slow TPM to generate its primary key. clevis has no timeout of its own.
pub const TIMEOUT_S: u32 = 60;

/// Prepares the initramfs for [`command`], and loads the ciphers.
pub fn prepare_early() -> Result {
    fs::create_dir_all(EARLY_RUN).about(EARLY_RUN)?;
    File::create(Path::new(EARLY_RUN).join("machine-id")).about(EARLY_RUN)?;
    // For bash. systemd would create the same link.
    let _ = symlink("/proc/self/fd", "/dev/fd");
    // The CPU may lack the instructions.
    let _ = run(&["modprobe", "aesni_intel"], "");
    run(&["modprobe", "--all", "xts", "dm_crypt"], "").map(drop)
}

/// A command with an empty environment. `words` must not be empty.
pub fn command(words: &[&str]) -> Command {
    let mut command = Command::new(format!("/usr/bin/{}", words[0]));
    command.args(&words[1..]).env_clear().env("PATH", "/usr/bin");
    if std::process::id() == 1 {
        command.env("DM_DISABLE_UDEV", "1");
        // SAFETY: the function only makes system calls.
        unsafe { command.pre_exec(enter_slot) };
    }
    command
}

/// Makes the slot the root of a new mount namespace. `/sys` is read-only, so that networkd does not wait for udev,
/// and so is `/proc/sys`, so that its settings do not outlast it.
fn enter_slot() -> io::Result<()> {
    const MOUNTS: [(&CStr, &CStr, bool); 6] = [
        (c"/dev", c"/sysroot/dev", false),
        (c"/proc", c"/sysroot/proc", false),
        (c"/proc/sys", c"/sysroot/proc/sys", true),
        (c"/sys", c"/sysroot/sys", true),
        (c"/run/proa/early", c"/sysroot/run", false),
        (c"/run/proa/early/machine-id", c"/sysroot/etc/machine-id", true),
    ];
    let check = |result| if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) };
    // SAFETY: all pointers are null, or refer to constants with a terminating zero.
    unsafe {
        check(libc::unshare(libc::CLONE_NEWNS))?;
        for (source, target, is_read_only) in MOUNTS {
            let mount = |flags| {
                check(libc::mount(
                    source.as_ptr(),
                    target.as_ptr(),
                    std::ptr::null(),
                    flags,
                    std::ptr::null(),
                ))
            };
            mount(libc::MS_BIND)?;
            if is_read_only {
                mount(libc::MS_BIND | libc::MS_REMOUNT | libc::MS_RDONLY)?;
            }
        }
        check(libc::chroot(c"/sysroot".as_ptr()))?;
        check(libc::chdir(c"/".as_ptr()))
    }
}

/// The output of a program that must succeed within [`TIMEOUT_S`].
pub fn run(words: &[&str], input: &str) -> Result<String> {
    run_within(TIMEOUT_S, words, input)
}

pub fn run_within(timeout_s: u32, words: &[&str], input: &str) -> Result<String> {
    const TIMED_OUT: i32 = 124;
    let (program, timeout) = (words[0], timeout_s.to_string());
    let mut command = command(&[&["timeout", "--kill-after=5", &timeout], words].concat());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().about(format!("cannot run {program}"))?;
    // The exit status explains a closed pipe.
    let _ = child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
    let output = child.wait_with_output().about(program)?;
    let errors = String::from_utf8_lossy(&output.stderr);
    match (output.status.code(), errors.lines().map(str::trim).rfind(|line| !line.is_empty())) {
        (Some(0), _) => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        (Some(TIMED_OUT), _) => Err(format!("{program} timed out")),
        (_, Some(line)) => Err(format!("{program}: {}", line.trim_end_matches(['.', '!']))),
        (_, None) => Err(format!("{program} failed ({})", output.status)),
    }
}

/// A key in memory, with a path that only root can open.
pub struct KeyFile {
    pub path: String,
    _file: File,
}

impl KeyFile {
    pub fn new(key: &str) -> Result<Self> {
        let mut file = sys::memory_file("key").about("cannot create a key file")?;
        file.write_all(key.as_bytes()).about("cannot write a key file")?;
        Ok(Self { path: format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()), _file: file })
    }
}
