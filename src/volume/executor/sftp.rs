//! The machine's side of a backup target that is one of its directories.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::{ffi::OsStrExt, process::CommandExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use proa_volume_model::source;

use crate::scratch::check_reserve;
use crate::{Error, Result, child, mounts};

const SERVER: &str = "/usr/lib/openssh/sftp-server";
/// The largest file on a disk that has reached its reserve. That suffices for the locks and the index with which
/// restic deletes old backups.
const SMALL_FILE_BYTES: u64 = 1 << 20;
/// The types of some requests. Source: draft-ietf-secsh-filexfer-02.
const REMOVE: u8 = 13;
const RENAME: u8 = 18;
const EXTENDED: u8 = 200;
/// The limit of OpenSSH's server.
const MAX_PACKET_BYTES: u32 = 256 << 10;

/// Splits a string with its length from the rest of a packet.
fn split_string(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_be_bytes(*length) as usize)
}

/// The old and the new path, if a packet is a request to rename a file.
fn renamed(packet: &[u8]) -> Option<[&Path; 2]> {
    let arguments = match (*packet.first()?, packet.get(5..)?) {
        (RENAME, rest) => rest,
        (EXTENDED, rest) => split_string(rest).filter(|it| it.0 == b"posix-rename@openssh.com")?.1,
        _ => return None,
    };
    let (old, rest) = split_string(arguments)?;
    Some([old, split_string(rest)?.0].map(|it| OsStr::from_bytes(it).as_ref()))
}

/// Passes requests to the server, and syncs what they depend on, which restic never asks for.
///
/// restic writes each file under a temporary name, and ends a command by removing its lock. So a file is synced before
/// it is renamed, and the new names before anything is removed or a snapshot refers to them.
fn relay(
    mut client: impl Read,
    mut server: impl Write,
    sync: impl Fn(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let (mut length, mut packet, mut directories) = ([0; 4], Vec::new(), BTreeSet::<PathBuf>::new());
    while client.read_exact(&mut length).is_ok() && u32::from_be_bytes(length) <= MAX_PACKET_BYTES {
        packet.resize(u32::from_be_bytes(length) as usize, 0);
        client.read_exact(&mut packet)?;
        let paths = renamed(&packet);
        // The data files have many directories, and nothing refers to them until an index does.
        let is_data = |path: &Path| path.ancestors().nth(2).is_some_and(|it| it.ends_with("data"));
        if packet.first() == Some(&REMOVE) || paths.is_some_and(|[_, new]| !is_data(new)) {
            std::mem::take(&mut directories).iter().try_for_each(|it| sync(it))?;
        }
        if let Some([old, new]) = paths {
            sync(old)?;
            directories.extend(new.parent().map(Path::to_owned));
        }
        server.write_all(&length).and_then(|()| server.write_all(&packet))?;
    }
    directories.iter().try_for_each(|it| sync(it))
}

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
    let (requests, server) = io::pipe().map_err(Error::io("create a pipe"))?;
    command.stdin(requests);
    std::thread::spawn(move || {
        // The server reports a missing file. After any other error it gets no more requests, so restic fails.
        let sync = |path: &Path| match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            file => file?.sync_all(),
        };
        relay(io::stdin().lock(), server, sync).inspect_err(|it| eprintln!("cannot write the backup: {it}"))
    });
    let full = |_| Error::Invalid(format!("the disk of {directory} is almost full"));
    let check = || if is_full { Ok(()) } else { check_reserve(existing, 0, 0).map_err(full) };
    child::supervise(command, check)?.map_or(Ok(()), |(_, error)| Err(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(kind: u8, strings: &[&str]) -> Vec<u8> {
        let with_length = |bytes: &[u8]| [&(bytes.len() as u32).to_be_bytes(), bytes].concat();
        let arguments = strings.iter().flat_map(|it| with_length(it.as_bytes()));
        with_length(&Vec::from_iter([kind, 0, 0, 0, 1].into_iter().chain(arguments)))
    }

    fn backup() -> Vec<u8> {
        let rename = |old, new| request(EXTENDED, &["posix-rename@openssh.com", old, new]);
        let data =
            [rename("/r/data/0a/t", "/r/data/0a/1"), request(RENAME, &["/r/data/0b/t", "/r/data/0b/2"])];
        [data.concat(), rename("/r/snapshots/t", "/r/snapshots/3"), request(REMOVE, &["/r/locks/4"])].concat()
    }

    #[test]
    fn a_snapshot_and_its_data_are_on_the_disk_before_its_lock_is_removed() {
        let (synced, mut received) = (std::cell::RefCell::new(String::new()), Vec::new());
        let sync = |path: &Path| {
            *synced.borrow_mut() += &format!("{} ", path.display());
            Ok(())
        };
        assert!(relay(&backup()[..], &mut received, sync).is_ok() && received == backup());
        assert_eq!(
            synced.take(),
            "/r/data/0a/t /r/data/0b/t /r/data/0a /r/data/0b /r/snapshots/t /r/snapshots "
        );
        received.clear();
        assert!(relay(&backup()[..], &mut received, |_| Err(io::ErrorKind::StorageFull.into())).is_err());
        assert!(received.is_empty());
    }

    #[test]
    fn damaged_requests_are_passed_on_unchanged_or_not_at_all() {
        proa_test_mutation::check_bytes(2000, &[backup()], |bytes| {
            let mut received = Vec::new();
            let _ = relay(bytes, &mut received, |_| Ok(()));
            assert!(bytes.starts_with(&received));
            received == bytes
        });
    }
}
