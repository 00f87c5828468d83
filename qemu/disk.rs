//! A machine's own copy of the image's disk.

use crate::error::{Error, doing};
use std::{
    ffi::CString,
    fs::{File, OpenOptions},
    io::{self, BufReader, Read, Seek, SeekFrom, Write},
    os::{fd::AsRawFd, unix::ffi::OsStrExt},
    path::Path,
};

/// What a disk takes on the host in the first hour, in MiB: 200 for the system, and as much
/// again for what units download and write.
pub const USUAL_MIB: u64 = 400;

/// How far back a packed disk may refer: `image.sh` packs with 256 MiB.
const WINDOW_LOG: u32 = 28;

/// What is written or left out as one when a disk is unpacked.
const BLOCK_BYTES: usize = 64 << 10;

/// Says so if `dir` lacks the room for this many disks.
///
/// # Errors
/// [`Error::NoRoom`], or [`Error::Io`] when there is no such folder.
pub fn check_room(dir: &Path, disks: u64) -> Result<(), Error> {
    let what = || doing(format!("checking the free space in {}", dir.display()));
    let path = CString::new(dir.as_os_str().as_bytes()).map_err(|error| what()(error.into()))?;
    // SAFETY: the path ends with a zero, and the answer is a plain record of numbers.
    let (answer, room) = unsafe {
        let mut room: libc::statvfs = std::mem::zeroed();
        (libc::statvfs(path.as_ptr(), &mut room), room)
    };
    if answer != 0 {
        return Err(what()(io::Error::last_os_error()));
    }
    let (free_mib, needed_mib) = ((room.f_bavail * room.f_frsize) >> 20, disks * USUAL_MIB);
    match free_mib < needed_mib {
        true => Err(Error::NoRoom { dir: dir.to_owned(), free_mib, needed_mib }),
        false => Ok(()),
    }
}

/// Unpacks the disk `from`, as it is downloaded, to `to`, without filling holes.
///
/// # Errors
/// [`Error::Io`] with both paths.
pub fn unpack(from: &Path, to: &Path) -> Result<(), Error> {
    let what = format!("unpacking {} to {}", from.display(), to.display());
    unpack_data(from, to).map_err(doing(what))
}

fn unpack_data(from: &Path, to: &Path) -> io::Result<()> {
    let mut source = zstd::Decoder::new(File::open(from)?)?;
    source.window_log_max(WINDOW_LOG)?;
    let mut source = BufReader::with_capacity(BLOCK_BYTES, source);
    let mut target = OpenOptions::new().write(true).create_new(true).open(to)?;
    let (mut block, mut at) = (Vec::with_capacity(BLOCK_BYTES), 0);
    while Read::by_ref(&mut source).take(BLOCK_BYTES as u64).read_to_end(&mut block)? > 0 {
        if block.iter().any(|byte| *byte != 0) {
            target.seek(SeekFrom::Start(at))?;
            target.write_all(&block)?;
        }
        at += block.len() as u64;
        block.clear();
    }
    target.set_len(at)
}

/// Copies `from` to `to`, a disk of so many bytes or as large as `from`, without filling
/// holes: a disk of a gigabyte with thirty megabytes in it takes thirty.
///
/// # Errors
/// [`Error::Io`] with both paths.
pub fn copy(from: &Path, to: &Path, bytes: u64) -> Result<(), Error> {
    let what = format!("copying {} to {}", from.display(), to.display());
    copy_data(from, to, bytes).map_err(doing(what))
}

fn copy_data(from: &Path, to: &Path, bytes: u64) -> io::Result<()> {
    let mut source = File::open(from)?;
    let mut target = OpenOptions::new().write(true).create_new(true).open(to)?;
    let size = source.metadata()?.len();
    target.set_len(size.max(bytes))?;
    let mut at = 0;
    while let Some(start) = seek(&source, at, libc::SEEK_DATA)? {
        // There is always a hole at the end, so this is found.
        let end = seek(&source, start, libc::SEEK_HOLE)?.unwrap_or(size);
        source.seek(SeekFrom::Start(start))?;
        target.seek(SeekFrom::Start(start))?;
        io::copy(&mut Read::by_ref(&mut source).take(end - start), &mut target)?;
        at = end;
    }
    target.flush()
}

/// The next data or hole from `at` on; `None` behind the last.
///
/// Source: lseek(2); a file system without holes reports one piece of data.
fn seek(file: &File, at: u64, whence: libc::c_int) -> io::Result<Option<u64>> {
    let at = i64::try_from(at).map_err(io::Error::other)?;
    // SAFETY: the descriptor is open for as long as `file` lives.
    let found = unsafe { libc::lseek(file.as_raw_fd(), at, whence) };
    match u64::try_from(found) {
        Ok(found) => Ok(Some(found)),
        Err(_) => match io::Error::last_os_error() {
            error if error.raw_os_error() == Some(libc::ENXIO) => Ok(None),
            error => Err(error),
        },
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::{fs, os::unix::fs::MetadataExt};

    #[test]
    fn holes_stay_holes_and_data_is_the_same() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("a"), dir.path().join("b"));
        let mut file = File::create(&from).unwrap();
        file.set_len(64 << 20).unwrap();
        for at in [0, 20 << 20, (64 << 20) - 5] {
            file.seek(SeekFrom::Start(at)).unwrap();
            file.write_all(b"hello").unwrap();
        }
        copy(&from, &to, 65 << 20).unwrap();
        let (old, new) = (fs::read(&from).unwrap(), fs::read(&to).unwrap());
        assert!(new.starts_with(&old) && new.len() == 65 << 20, "the copy differs");
        assert!(fs::metadata(&to).unwrap().blocks() * 512 < 1 << 20, "the holes were filled");
    }

    #[test]
    fn an_existing_disk_is_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("a"), dir.path().join("b"));
        fs::write(&from, "new").unwrap();
        fs::write(&to, "old").unwrap();
        assert!(copy(&from, &to, 0).is_err());
        assert_eq!(fs::read(&to).unwrap(), b"old");
    }
}
