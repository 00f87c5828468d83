//! Test writes to the file systems that units need.
//!
//! Mount flags do not tell enough: an ext4 that aborted after an I/O error is still listed as `rw`.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Write as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::Path,
};

use proa_base::disk;
use proa_fleet_model::health::{Fault, FreeSpace};

/// Directories to probe if they exist, each with the name that users know its file system by.
/// The second one matters only if it is a mount of its own.
const DISKS: [(&str, &str); 2] = [("/var/lib/proa", "/var"), ("/var/lib/containers", "/var/lib/containers")];

/// Writes to each file system and returns their free space. Blocks for as long as one of them hangs;
/// `announce` is told each name before that file system is touched.
///
/// # Errors
/// The first fault found.
pub fn probe(units_directory: &Path, announce: impl Fn(&str)) -> Result<Vec<FreeSpace>, Fault> {
    announce("the units directory");
    write_block(units_directory).map_err(|error| Fault::UnitsDirectory(error.to_string()))?;
    let mut free = Vec::new();
    let mut devices = Vec::new();
    for (directory, name) in DISKS {
        announce(name);
        let directory = Path::new(directory);
        let device = match fs::metadata(directory) {
            Ok(metadata) => metadata.dev(),
            // Not a machine of the image: its disks are none of fleetd's business.
            Err(error) if is_not_ours(&error) => break,
            Err(error) => return Err(fault(name, &error)),
        };
        if !devices.contains(&device) {
            devices.push(device);
            free.push(probe_disk(directory, name)?);
        }
    }
    Ok(free)
}

fn probe_disk(directory: &Path, name: &str) -> Result<FreeSpace, Fault> {
    let usage = disk::usage(directory).map_err(|error| fault(name, &error))?;
    let written = write_block(directory).and_then(|file| file.map_or(Ok(()), |file| file.sync_data()));
    match written {
        Err(_) if usage.free_inodes == Some(0) => Err(Fault::NoInodes(name.to_owned())),
        Err(error) => Err(fault(name, &error)),
        Ok(()) => {
            Ok(FreeSpace { path: name.to_owned(), bytes: usage.available_bytes, inodes: usage.free_inodes })
        }
    }
}

/// Writes to a file without a name, so nothing is left behind. `None` where that cannot be tried.
fn write_block(directory: &Path) -> io::Result<Option<File>> {
    let mut file = match File::options().write(true).custom_flags(libc::O_TMPFILE).mode(0o600).open(directory)
    {
        Err(error) if is_not_ours(&error) || error.raw_os_error() == Some(libc::EOPNOTSUPP) => {
            return Ok(None);
        }
        opened => opened?,
    };
    file.write_all(&[1; 4096])?;
    Ok(Some(file))
}

fn is_not_ours(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied)
}

fn fault(name: &str, error: &io::Error) -> Fault {
    match error.raw_os_error() {
        Some(libc::EROFS) => Fault::ReadOnly(name.to_owned()),
        Some(libc::ENOSPC | libc::EDQUOT) => Fault::Full(name.to_owned()),
        _ => Fault::Unwritable(name.to_owned(), error.to_string()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_measures_and_leaves_no_file() {
        let directory = tempfile::tempdir().unwrap();
        assert!(probe_disk(directory.path(), "/var").unwrap().bytes > 0);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn errors_are_named_for_users() {
        let cases = [
            (libc::EROFS, "/var is read-only"),
            (libc::ENOSPC, "/var is full"),
            (libc::EIO, "/var is not writable: Input/output error (os error 5)"),
        ];
        for (code, want) in cases {
            assert_eq!(fault("/var", &io::Error::from_raw_os_error(code)).to_string(), want);
        }
    }
}
