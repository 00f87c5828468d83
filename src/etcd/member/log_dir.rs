//! Where the log of a member is: in its data dir, or where `--wal-dir` says.
//!
//! Elsewhere means that the data dir has a symbolic link: whoever opens it finds the log without being told, and nobody
//! begins an empty one because a flag is missing.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf, absolute};

/// What the log is called in the data dir, and in the folder of `--wal-dir`.
const NAME: &str = "log";

/// Why a log is not where it is to be. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum LogDirError {
    /// It is in another place than `--wal-dir` says.
    #[error(
        "--wal-dir: the log of {} is stored in {}; move it with mv {} {}, or restore the \
         previous --wal-dir",
        data_dir.display(), is.display(), is.display(), wanted.display()
    )]
    Elsewhere {
        /// Whose.
        data_dir: PathBuf,
        /// Where it is.
        is: PathBuf,
        /// Where it is to be.
        wanted: PathBuf,
    },
    /// It is nowhere.
    #[error(
        "{} contains a member whose log is missing from {}; mount the disk that holds the log, \
         or specify its directory with --wal-dir",
        data_dir.display(), wanted.display()
    )]
    Missing {
        /// Whose.
        data_dir: PathBuf,
        /// Where it was expected.
        wanted: PathBuf,
    },
    /// The place is taken.
    #[error(
        "--wal-dir: {} contains the log of a member with a different data directory; specify \
         that --data-dir or another --wal-dir, or delete the log if that member no longer exists",
        wanted.display()
    )]
    Taken {
        /// The log that is there.
        wanted: PathBuf,
    },
    /// The system refused.
    #[error("--wal-dir: cannot prepare {}: {source}", path.display())]
    Io {
        /// What was to be made.
        path: PathBuf,
        /// The system's word.
        source: io::Error,
    },
}

/// What a data dir has in the place of its log.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Here {
    Nothing,
    Folder,
    /// To this place, where there is a log or is none.
    Link {
        to: PathBuf,
        is_whole: bool,
    },
}

/// Where a log of its own is kept for the member in `data_dir`; `None` for the data dir itself, and for the place that
/// is etcd's own default. Below the data dir it is relative to that, which may still get another name.
pub fn elsewhere(data_dir: &Path, wal_dir: &Path) -> Option<PathBuf> {
    let (data, wal) = (absolute(data_dir).ok()?, absolute(wal_dir).ok()?);
    match wal.strip_prefix(&data) {
        Ok(below) if below == Path::new("") || below == Path::new("member/wal") => None,
        Ok(below) => Some(below.to_owned()),
        Err(_) => Some(wal),
    }
}

/// Makes the data dir's log that in `wal_dir`, as [`elsewhere`] gives it; without one the log stays where it is.
///
/// # Errors
/// [`LogDirError`]: a log is somewhere else, and what to do.
pub fn settle(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), LogDirError> {
    let here = data_dir.join(NAME);
    let found = match fs::read_link(&here) {
        Ok(to) => {
            let to = data_dir.join(to);
            Here::Link { is_whole: has_files(&to), to }
        }
        Err(_) if has_files(&here) => Here::Folder,
        Err(_) => Here::Nothing,
    };
    let wanted = wal_dir.map(|folder| folder.join(NAME));
    let wanted_at = wanted.as_ref().map(|wanted| data_dir.join(wanted));
    let is_there = wanted_at.as_deref().is_some_and(has_files);
    let is_member = crate::node::is_member(data_dir);
    if !must_link(data_dir, is_member, &found, wanted_at.as_deref(), is_there)? {
        return Ok(());
    }
    let (Some(wanted), Some(at)) = (wanted, wanted_at) else { return Ok(()) };
    let made =
        make(&at).and_then(|()| fs::create_dir_all(data_dir)).and_then(|()| link(data_dir, &wanted, &here));
    made.map_err(|source| LogDirError::Io { path: at, source })
}

/// Whether the data dir needs another link. A member never gets an empty log, and nobody gets the log of another one.
fn must_link(
    data_dir: &Path,
    is_member: bool,
    here: &Here,
    wanted: Option<&Path>,
    is_there: bool,
) -> Result<bool, LogDirError> {
    let data_dir = data_dir.to_owned();
    match (wanted, here) {
        (None, Here::Link { to, is_whole: false }) if is_member => {
            Err(LogDirError::Missing { data_dir, wanted: to.clone() })
        }
        (None, _) => Ok(false),
        // Without a member, what is there is of a start that was cut off.
        (Some(wanted), Here::Link { to, is_whole }) if to == wanted && (*is_whole || !is_member) => Ok(false),
        (Some(wanted), Here::Folder) if is_member => {
            let is = data_dir.join(NAME);
            Err(LogDirError::Elsewhere { data_dir, is, wanted: wanted.to_owned() })
        }
        (Some(wanted), Here::Link { to, is_whole: true }) if is_member => {
            Err(LogDirError::Elsewhere { data_dir, is: to.clone(), wanted: wanted.to_owned() })
        }
        (Some(wanted), _) if is_member && !is_there => {
            Err(LogDirError::Missing { data_dir, wanted: wanted.to_owned() })
        }
        (Some(wanted), _) if !is_member && is_there => Err(LogDirError::Taken { wanted: wanted.to_owned() }),
        (Some(_), _) => Ok(true),
    }
}

fn has_files(folder: &Path) -> bool {
    fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_some())
}

fn link(data_dir: &Path, to: &Path, here: &Path) -> io::Result<()> {
    let new = data_dir.join("log.part");
    remove(&new)?;
    symlink(to, &new)?;
    // A link takes the place of another one at once, but not that of a folder.
    if fs::read_link(here).is_err() {
        remove(here)?;
    }
    fs::rename(&new, here)?;
    File::open(data_dir)?.sync_all()
}

/// Empties the place of the log in `data_dir`, wherever that is.
///
/// # Errors
/// The system's.
pub fn clear(data_dir: &Path) -> io::Result<()> {
    let here = data_dir.join(NAME);
    match fs::read_link(&here) {
        Ok(to) => remove(&data_dir.join(&to)).and_then(|()| make(&data_dir.join(to))),
        Err(_) => remove(&here),
    }
}

/// Gives a log outside of the data dir another name in its folder, which a new member may want.
///
/// # Errors
/// The system's.
pub fn set_aside(data_dir: &Path, name: &str) -> io::Result<()> {
    let here = data_dir.join(NAME);
    let Some(log) = fs::read_link(&here).ok().filter(|to| to.is_absolute()) else { return Ok(()) };
    let aside = log.with_file_name(name);
    // In this order a start that is cut off between them finds the log where it was.
    link(data_dir, &aside, &here)?;
    fs::rename(log, aside)
}

/// Makes a folder and those above it, to be there after a power cut: the log syncs what is in its folder alone.
fn make(folder: &Path) -> io::Result<()> {
    let folder = absolute(folder)?;
    let new: Vec<&Path> = folder.ancestors().take_while(|path| !path.exists()).collect();
    fs::create_dir_all(&folder)?;
    new.iter().filter_map(|path| path.parent()).try_for_each(|parent| File::open(parent)?.sync_all())
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn etcds_default_place_is_the_data_dir() {
        #[rustfmt::skip]
        let rows = [
            ("/d",            None),
            ("/d/member/wal", None),
            ("/d/wal/",       Some("wal")),
            ("/disk/wal",     Some("/disk/wal")),
        ];
        for (wal_dir, want) in rows {
            assert_eq!(elsewhere(Path::new("/d"), Path::new(wal_dir)), want.map(PathBuf::from), "{wal_dir}");
        }
    }

    #[test]
    fn a_log_that_was_set_aside_leaves_its_place_to_another() {
        let folder = tempfile::tempdir().unwrap();
        let (data_dir, wal) = (folder.path().join("data"), folder.path().join("wal"));
        let begin = |data_dir: &Path| {
            settle(data_dir, Some(&wal)).unwrap();
            fs::write(data_dir.join("log/segment"), "x").unwrap();
        };
        begin(&data_dir);
        let other = folder.path().join("other");
        assert!(matches!(settle(&other, Some(&wal)), Err(LogDirError::Taken { .. })));
        set_aside(&data_dir, "copied").unwrap();
        assert_eq!(fs::read_to_string(data_dir.join("log/segment")).unwrap(), "x");
        begin(&other);
        clear(&other).unwrap();
        assert!(data_dir.join("log/segment").exists() && !wal.join("log/segment").exists());
    }

    #[test]
    fn a_member_never_begins_an_empty_log() {
        let link = |to: &str, is_whole| Here::Link { to: to.into(), is_whole };
        let (link_there, link_gone, link_other) =
            (link("/w/log", true), link("/w/log", false), link("/x/log", true));
        let moved = link("/x/log", false);
        let nothing = Here::Nothing;
        let folder = Here::Folder;
        #[rustfmt::skip]
        let rows = [
            // name                     member  here         --wal-dir      has a log  want
            ("as ever",                 true,  &folder,     None,           false, "stays"),
            ("flag left out",           true,  &link_there, None,           false, "stays"),
            ("disk not mounted",        true,  &link_gone,  None,           false, "missing"),
            ("disk not mounted, flag",  true,  &link_gone,  Some("/w/log"), false, "missing"),
            ("again",                   true,  &link_there, Some("/w/log"), true,  "stays"),
            ("flag is new",             true,  &folder,     Some("/w/log"), false, "elsewhere"),
            ("flag changed",            true,  &link_other, Some("/w/log"), false, "elsewhere"),
            ("log moved",               true,  &moved,      Some("/w/log"), true,  "linked"),
            ("log moved from data dir", true,  &nothing,    Some("/w/log"), true,  "linked"),
            ("log lost",                true,  &nothing,    Some("/w/log"), false, "missing"),
            ("first start",             false, &nothing,    Some("/w/log"), false, "linked"),
            ("first start cut off",     false, &link_there, Some("/w/log"), true,  "stays"),
            ("log of somebody else",    false, &nothing,    Some("/w/log"), true,  "taken"),
        ];
        for (name, is_member, here, wanted, is_there, want) in rows {
            let outcome = must_link(Path::new("/d"), is_member, here, wanted.map(Path::new), is_there);
            let outcome = match outcome {
                Ok(true) => "linked",
                Ok(false) => "stays",
                Err(LogDirError::Elsewhere { .. }) => "elsewhere",
                Err(LogDirError::Missing { .. }) => "missing",
                Err(LogDirError::Taken { .. }) => "taken",
                Err(LogDirError::Io { .. }) => "io",
            };
            assert_eq!(outcome, want, "{name}");
        }
    }
}
