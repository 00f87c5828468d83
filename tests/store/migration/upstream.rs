//! Debian's etcd as a process, and the files that it leaves.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;

use proa_test_support::etcd::{Member, debian, wait_for};

use super::api::Api;

static PROGRAMS: LazyLock<[PathBuf; 2]> = LazyLock::new(|| ["3.4", "3.5"].map(debian));

/// The path of a program of etcd `3.4` or `3.5`.
pub fn program(version: &str, name: &str) -> PathBuf {
    PROGRAMS[usize::from(version == "3.5")].join(name)
}

/// A running upstream etcd; killed when dropped.
pub struct Upstream {
    child: Child,
    log: PathBuf,
    pub url: String,
}

impl Upstream {
    /// Starts etcd with the flags and the data directory of `member`.
    pub fn start(version: &str, member: &Member, flags: &[&str]) -> Self {
        Self::start_in_zone(version, member, flags, 0)
    }

    /// Starts it on a host whose time zone is `offset_minutes` ahead of UTC.
    pub fn start_in_zone(version: &str, member: &Member, flags: &[&str], offset_minutes: i32) -> Self {
        // A TZif file (RFC 8536) with a single offset, so that no time zone database is needed.
        let counts = [0_u32, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
        let zone =
            [&b"TZif"[..], &[0; 16], &counts, &(offset_minutes * 60).to_be_bytes(), b"\0\0LOC\0"].concat();
        let [zone_file, log] = ["zone", "upstream.log"].map(|suffix| member.data_dir.with_extension(suffix));
        fs::write(&zone_file, zone).unwrap();
        let mut command = Command::new(program(version, "etcd"));
        command.env_clear().env("TZ", zone_file).args(member.args());
        command.args(["--enable-v2", "--log-outputs=stderr"]).args(flags);
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&log).unwrap());
        Self { child: child.spawn().unwrap(), log, url: member.client_url.clone() }
    }

    /// Waits until it leads a cluster of this version.
    pub fn ready(&mut self, version: &str) -> Api {
        let api = Api::new(&self.url);
        wait_for("upstream etcd", || {
            assert!(!self.has_exited(), "upstream etcd has exited");
            api.is_ready(version).then_some(())
        });
        api
    }

    pub fn has_exited(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some()
    }

    /// Sends `-TERM` or `-KILL` and waits for the exit.
    pub fn end(&mut self, signal: &str) {
        let status = Command::new("kill").args([signal, &self.child.id().to_string()]).status().unwrap();
        assert!(status.success());
        self.child.wait().unwrap();
    }
}

impl Drop for Upstream {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            let lines: Vec<String> = log.lines().map(|line| format!("{line:.300}")).collect();
            eprintln!("--- upstream etcd:\n{}", lines[lines.len().saturating_sub(30)..].join("\n"));
        }
    }
}

/// Length and content of every file below `folder`, by relative path; directories have neither.
/// The content ends at the first block of zeros, because etcd preallocates 64 MB per WAL file.
pub fn files(folder: &Path) -> BTreeMap<PathBuf, (u64, Vec<u8>)> {
    const BLOCK: usize = 1 << 20;
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
        let (name, mut length, mut content) = (PathBuf::from(entry.file_name()), 0, Vec::new());
        if entry.path().is_dir() {
            found.extend(files(&entry.path()).into_iter().map(|(path, file)| (name.join(path), file)));
        } else {
            let (file, mut block) = (File::open(entry.path()).unwrap(), vec![0; BLOCK]);
            length = file.metadata().unwrap().len();
            while let read @ 1.. = file.read_at(&mut block, content.len() as u64).unwrap() {
                content.extend_from_slice(&block[..read]);
                if block == vec![0; BLOCK] {
                    break;
                }
            }
        }
        found.insert(name, (length, content));
    }
    found
}

/// Copies a directory without its modification times.
pub fn copy(from: &Path, to: &Path) {
    let status = Command::new("cp").args(["-r", "--sparse=always"]).args([from, to]).status().unwrap();
    assert!(status.success());
}
