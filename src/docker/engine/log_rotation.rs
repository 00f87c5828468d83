//! Keeps the previous log files of a container.
//!
//! When the log is full, conmon renames an empty file over it. A watcher process gives each such file a
//! second name, a numbered segment in the container's directory, and removes the oldest segments. It holds
//! a shared lock on that directory for as long as conmon writes.

use std::{
    ffi::CString,
    fs::{self, File},
    io::{self, Read},
    os::{
        fd::{AsRawFd, FromRawFd, IntoRawFd},
        unix::{
            ffi::OsStrExt,
            fs::{MetadataExt, OpenOptionsExt},
            process::CommandExt,
        },
    },
    path::{Path, PathBuf},
    process::Stdio,
};

use proa_podman_executor::podman;

use crate::{hook, sys};

/// The segments of one container's log. The last one is the current file.
#[derive(Clone)]
pub struct Segments(PathBuf);

impl Segments {
    /// Those of the container with this ID.
    pub fn of(id: &str) -> Self {
        Self(podman::directory(id).join("proa-logs"))
    }

    /// Their numbers, the oldest first.
    pub fn list(&self) -> Vec<u64> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        let mut numbers: Vec<u64> =
            entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
        numbers.sort_unstable();
        numbers
    }

    /// The file of one segment.
    pub fn path(&self, number: u64) -> PathBuf {
        self.0.join(number.to_string())
    }

    /// Makes followers wait for more output until the result is closed.
    pub fn keep_live(&self) -> io::Result<File> {
        File::open(&self.0).and_then(|directory| directory.lock_shared().map(|()| directory))
    }

    /// Whether more output may arrive.
    pub fn is_live(&self) -> bool {
        File::open(&self.0).is_ok_and(|directory| directory.try_lock().is_err())
    }

    /// Whether `log` is the last segment.
    pub fn ends_with(&self, log: &Path) -> bool {
        let inode = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.ino());
        self.list().last().is_some_and(|last| inode(&self.path(*last)) == inode(log))
    }

    /// Makes `log` the last of at most `files` segments.
    fn update(&self, log: &Path, files: usize) -> io::Result<()> {
        if self.ends_with(log) {
            return Ok(());
        }
        let numbers = self.list();
        fs::hard_link(log, self.path(numbers.last().map_or(1, |last| last + 1)))?;
        numbers
            .iter()
            .rev()
            .skip(files.saturating_sub(1))
            .try_for_each(|old| fs::remove_file(self.path(*old)))
    }
}

/// Starts the watcher. The calling process must become conmon.
pub fn start(id: &str, log: &Path, files: usize) -> io::Result<()> {
    let segments = Segments::of(id);
    fs::create_dir_all(&segments.0)?;
    File::options().append(true).create(true).mode(0o600).open(log)?;
    segments.update(log, files)?;
    let lock = segments.keep_live()?;
    let (reader, writer) = io::pipe()?;
    let mut watcher = hook::command("rotate");
    watcher.arg(id).arg(log).arg(files.to_string()).current_dir("/").process_group(0);
    watcher.stdin(reader).stdout(lock).stderr(Stdio::null()).spawn()?;
    // SAFETY: an open descriptor. conmon inherits it, and closes it after the container's last output.
    sys::check(unsafe { libc::fcntl(writer.into_raw_fd(), libc::F_SETFD, 0) }).map(drop)
}

/// The watcher. It exits when its standard input is closed.
pub fn watch(id: &str, log: &Path, files: usize) -> io::Result<()> {
    let directory = CString::new(log.parent().unwrap_or(log).as_os_str().as_bytes())?;
    // SAFETY: nothing in this process uses the inherited descriptors, which are podman's pipes and the
    // published ports. The new descriptor has no other owner.
    let events = unsafe {
        libc::syscall(libc::SYS_close_range, 3, u32::MAX, 0);
        sys::check(libc::inotify_init1(libc::IN_NONBLOCK)).and_then(|fd| {
            let events = File::from_raw_fd(fd);
            sys::check(libc::inotify_add_watch(fd, directory.as_ptr(), libc::IN_MOVED_TO)).map(|_| events)
        })
    };
    // The number of inotify instances is limited. Polling does the same, a little later.
    let (descriptor, timeout_ms) = events.as_ref().map_or((-1, 100), |events| (events.as_raw_fd(), -1));
    let segments = Segments::of(id);
    loop {
        // On a full disk, the next rotation tries again.
        let _ = segments.update(log, files);
        if sys::poll([0, descriptor], timeout_ms)[0] != 0 {
            return segments.update(log, files);
        }
        if let Ok(mut events) = events.as_ref() {
            let _ = events.read(&mut [0; 4096]);
        }
    }
}
