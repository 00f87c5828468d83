//! What the console said before the machine last went down, if its memory kept it.
//!
//! On a panic or a reboot, the kernel saves the end of its log in a piece of memory that a restart does not
//! touch (ramoops) and shows it after the next start. It is the only word of a
//! kernel that panicked, or of an `/init` that did not come as far as the disk.

use crate::{console, sys};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

const PSTORE: &str = "/sys/fs/pstore";

/// How the names of the files begin. A number follows, for clocks may stand still.
const PREFIX: &str = "pstore-";

/// Bytes kept of each: the end, where the trouble is. The kernel keeps no more.
const MOST_BYTES: usize = 64 * 1024;

/// How many are kept: a boot that fails and falls back leaves one or two.
const MOST_LOGS: usize = 4;

/// Moves what the kernel kept into `folder`; the name of the file, if there was anything.
/// A machine boots without it, too. After a kernel switch, `handed_over` replaces it.
pub fn keep(folder: &Path, handed_over: Option<String>) -> Option<String> {
    let kept = fs::create_dir_all(folder).and_then(|()| take(mount()?, folder, handed_over));
    kept.unwrap_or_else(|error| {
        console::say(format_args!("cannot save the previous boot's log: {error}"));
        None
    })
}

/// The previous boot's log, without removing it. Empty if it cannot be read.
pub fn peek() -> String {
    let (_, text) = mount().and_then(read).unwrap_or_default();
    // `keep` mounts it again if the kernel switch fails.
    let _ = sys::unmount(Path::new(PSTORE));
    String::from_utf8_lossy(&text).into_owned()
}

fn mount() -> io::Result<&'static Path> {
    let flags = libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;
    sys::mount(Path::new("pstore"), Path::new(PSTORE), "pstore", flags, "").map(|()| Path::new(PSTORE))
}

/// The records and their text.
fn read(pstore: &Path) -> io::Result<(Vec<PathBuf>, Vec<u8>)> {
    let mut found: Vec<PathBuf> = fs::read_dir(pstore)?.flatten().map(|entry| entry.path()).collect();
    // The parts of a dump are numbered from its end.
    found.sort_by(|a, b| b.cmp(a));
    // Only the kernel of an older boot partition records its console, and a dump is never older than that.
    found.sort_by_key(|path| {
        path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"dmesg"))
    });
    let texts: io::Result<Vec<_>> = found.iter().map(fs::read).collect();
    Ok((found, texts?.concat()))
}

fn take(pstore: &Path, folder: &Path, handed_over: Option<String>) -> io::Result<Option<String>> {
    let (found, text) = read(pstore)?;
    let name = save(&handed_over.map_or(text, String::into_bytes), folder)?;
    // What is taken away here makes room in that memory.
    found.iter().try_for_each(fs::remove_file)?;
    Ok(name)
}

fn save(text: &[u8], folder: &Path) -> io::Result<Option<String>> {
    if text.is_empty() {
        return Ok(None);
    }
    let name = format!("{PREFIX}{:013}.txt", make_room(folder)? + 1);
    let end = &text[text.len().saturating_sub(MOST_BYTES)..];
    proa_base::file::replace(&folder.join(&name), end)?;
    Ok(Some(name))
}

/// Removes the oldest logs, so that one more may come; the number of the newest.
fn make_room(folder: &Path) -> io::Result<u64> {
    let entries = fs::read_dir(folder)?.flatten().map(|entry| entry.path());
    let number =
        |path: &Path| path.file_name()?.to_str()?.strip_prefix(PREFIX)?.strip_suffix(".txt")?.parse().ok();
    let mut logs: Vec<(u64, PathBuf)> = entries.filter_map(|path| Some((number(&path)?, path))).collect();
    logs.sort();
    let old = (logs.len() + 1).saturating_sub(MOST_LOGS);
    logs[..old].iter().try_for_each(|(_, path)| fs::remove_file(path))?;
    Ok(logs.last().map_or(0, |(number, _)| *number))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_ends_are_kept_whatever_the_clock_says() {
        let (pstore, folder) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        // One that was named by the time of day.
        fs::write(folder.path().join("pstore-1734480000000.txt"), "old").unwrap();
        let mut newest = None;
        for boot in 1..=6 {
            fs::write(pstore.path().join("console-ramoops-0"), "x".repeat(MOST_BYTES) + &boot.to_string())
                .unwrap();
            newest = take(pstore.path(), folder.path(), None).unwrap();
            let text = fs::read_to_string(folder.path().join(newest.as_ref().unwrap())).unwrap();
            assert_eq!((text.len(), text.ends_with(&boot.to_string())), (MOST_BYTES, true));
            assert_eq!(fs::read_dir(pstore.path()).unwrap().count(), 0);
        }
        assert_eq!(take(pstore.path(), folder.path(), None).unwrap(), None, "nothing was said");
        let mut kept: Vec<_> =
            fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        kept.sort();
        assert_eq!(kept.len(), MOST_LOGS);
        assert_eq!(kept.last().unwrap().to_str(), newest.as_deref());
    }
}
