//! The machine's side of a backup target that is one of its directories.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use proa_volume_model::source;

use crate::scratch::check_reserve;
use crate::{Error, Result, child, mounts};

const SERVER: &str = "/usr/lib/openssh/sftp-server";
/// The largest file on a disk that has reached its reserve. That suffices for the locks and the index with which
/// restic deletes old backups.
const SMALL_FILE_BYTES: u64 = 1 << 20;

/// Serves SFTP on the standard streams, without filling the disk of a directory.
///
/// # Errors
/// The directory's disk is not mounted, or has reached its reserve.
pub fn serve(directory: &str) -> Result {
    if !directory.starts_with('/') {
        return Err(Error::Invalid(format!("invalid directory {directory:?}: expected an absolute path")));
    }
    source::check(directory).map_err(Error::Invalid)?;
    mounts::check(vec![directory.into()])?;
    let existing = Path::new(directory).ancestors().find(|it| it.exists()).unwrap_or("/".as_ref());
    let (mut command, is_full) = (Command::new(SERVER), check_reserve(existing, 0, 0).is_err());
    if is_full {
        eprintln!("the disk of {directory} is almost full");
        let limit = libc::rlimit { rlim_cur: SMALL_FILE_BYTES, rlim_max: SMALL_FILE_BYTES };
        // SAFETY: the closure makes only async-signal-safe calls, with a pointer to its own value.
        unsafe {
            command.pre_exec(move || {
                libc::signal(libc::SIGXFSZ, libc::SIG_IGN);
                libc::setrlimit(libc::RLIMIT_FSIZE, &raw const limit);
                Ok(())
            });
        }
    }
    let full = |_| Error::Invalid(format!("the disk of {directory} is almost full"));
    let check = || if is_full { Ok(()) } else { check_reserve(existing, 0, 0).map_err(full) };
    child::supervise(command, check)?.map_or(Ok(()), |(_, error)| Err(error))
}
