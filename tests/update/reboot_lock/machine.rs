//! A machine of the cluster, as far as the reboot lock is concerned.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{etcd::proa, typed};

/// A program of ours; killed when dropped.
pub struct Running(Child, PathBuf);

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
        if std::thread::panicking() {
            eprintln!("--- {}:\n{}", self.1.display(), fs::read_to_string(&self.1).unwrap_or_default());
        }
    }
}

/// A cluster init without units: its cordon is whatever was put last. While it is `broken`, it
/// answers nothing but errors.
fn serve_cordon(socket: &Path, broken: Arc<AtomicBool>) {
    let listener = UnixListener::bind(socket).unwrap();
    std::thread::spawn(move || {
        let mut cordon: Option<String> = None;
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).unwrap() > 0 {}
            let head = head.to_lowercase();
            let length = head.split_once("content-length: ").map(|(_, rest)| rest.lines().next().unwrap());
            let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
            stream.read_exact(&mut body).unwrap();
            match head.split(' ').next().unwrap() {
                _ if broken.load(Ordering::Relaxed) => {}
                "put" => cordon = Some(String::from_utf8(body).unwrap()),
                "delete" => cordon = None,
                _ => {}
            }
            let (status, text) = match &cordon {
                _ if broken.load(Ordering::Relaxed) => (500, ""),
                Some(text) => (200, text.as_str()),
                None if head.starts_with("delete") => (200, "{}"),
                None => (404, ""),
            };
            let length = text.len();
            let answer =
                format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{text}");
            // Who asked may be gone.
            let _ = stream.get_mut().write_all(answer.as_bytes());
        }
    });
}

/// A machine of the cluster, as far as locksmith sees one: an id, a cluster init, and a
/// `systemctl` that only notes that it was called.
pub struct Machine {
    pub folder: PathBuf,
    id: String,
    endpoint: String,
    /// While it is, its cluster init answers nothing but errors.
    pub is_fleet_broken: Arc<AtomicBool>,
}

impl Machine {
    pub fn new(folder: &Path, id: &str, endpoint: &str) -> Self {
        let folder = folder.join(id);
        fs::create_dir(&folder).unwrap();
        let systemctl = folder.join("systemctl");
        fs::write(&systemctl, "#!/bin/sh\necho \"$@\" > \"${0%/*}/went-down\"\n").unwrap();
        fs::set_permissions(&systemctl, fs::Permissions::from_mode(0o755)).unwrap();
        let is_fleet_broken = Arc::default();
        serve_cordon(&folder.join("fleet.sock"), Arc::clone(&is_fleet_broken));
        Self { folder, id: id.to_owned(), endpoint: endpoint.to_owned(), is_fleet_broken }
    }

    /// What its programs are told beside their words.
    fn environment(&self) -> [(&'static str, String); 7] {
        let path = |name: &str| self.folder.join(name).display().to_string();
        [
            ("UPDATE_ENGINE_MACHINE_ID", self.id.clone()),
            ("UPDATE_ENGINE_ENDPOINTS", self.endpoint.clone()),
            ("LOCKSMITHCTL_ENDPOINT", self.endpoint.clone()),
            ("UPDATE_ENGINE_FLEET", path("fleet.sock")),
            ("UPDATE_ENGINE_BUS", path("no-bus.sock")),
            ("UPDATE_ENGINE_BOOT_RECORD", path("no-boot.json")),
            ("UPDATE_ENGINE_LOCK_INTERVAL", "200ms".to_owned()),
        ]
    }

    /// Starts a program of ours.
    pub fn spawn(&self, words: &[&str]) -> Running {
        let log = self.folder.join(format!("{}.log", words[0]));
        let child = Command::new(proa())
            .args(words)
            .env_clear()
            .env("PATH", format!("{}:/usr/bin:/bin", self.folder.display()))
            .envs(self.environment())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(fs::File::create(&log).unwrap())
            .spawn()
            .unwrap();
        Running(child, log)
    }

    /// Runs a script in its shell; what it printed.
    pub fn types(&self, script: &str) -> String {
        let environment = self.environment();
        let environment = environment.each_ref().map(|(name, value)| (*name, value.as_str()));
        typed::run(&self.folder, script, &environment)
    }

    pub fn locksmithd(&self, more: &[&str]) -> Running {
        self.spawn(&[&["locksmithd"], more].concat())
    }

    /// What this program has said.
    pub fn log(&self, program: &str) -> String {
        fs::read_to_string(self.folder.join(format!("{program}.log"))).unwrap_or_default()
    }

    /// What `systemctl` was told, if it was called.
    pub fn went_down(&self) -> Option<String> {
        // The file is there before the line is.
        fs::read_to_string(self.folder.join("went-down")).ok().filter(|told| told.ends_with('\n'))
    }
}
