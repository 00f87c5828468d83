//! Computers on one network, and what runs on them with a key or without one.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use proa_key::{Authority, Keys, Person, Role};

use crate::etcd::{proa, wait_for};
use crate::namespaces::Network;

/// A process of a machine; killed when dropped.
pub struct Process(Child);

impl Process {
    /// Stops it in the middle of whatever it does; its ports stay open.
    pub fn hang(&self) {
        let asked = Command::new("kill").args(["-STOP", &self.0.id().to_string()]).status().unwrap();
        assert!(asked.success());
    }

    /// Ends it as a unit is stopped: a member answers first whom it has heard.
    pub fn stop(mut self) {
        let asked = Command::new("kill").arg(self.0.id().to_string()).status().unwrap();
        assert!(asked.success());
        self.0.wait().unwrap();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Computers, the folder with their files, and the keys in it.
pub struct Place {
    pub network: Network,
    folder: tempfile::TempDir,
}

impl Place {
    pub fn new(computers: usize) -> Self {
        Self { network: Network::new(computers), folder: tempfile::tempdir().unwrap() }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// A new key, also in a file of this name.
    pub fn new_key(&self, name: &str) -> String {
        let made = Command::new(proa()).args(["proa-key", "new"]).output().unwrap();
        fs::write(self.path(name), &made.stdout).unwrap();
        String::from_utf8(made.stdout).unwrap().trim().to_owned()
    }

    /// A person's file, made on a machine with this key.
    pub fn person(&self, key: &str, name: &str, role: &str, days: &str) -> PathBuf {
        let words = ["proa-key", "person", "--name", name, "--role", role, "--days", days];
        let made = Command::new(proa()).args(words).env("PROA_KEY_FILE", self.path(key)).output().unwrap();
        assert!(made.status.success(), "{made:?}");
        let file = self.path(&format!("{name}.{role}.{key}"));
        fs::write(&file, &made.stdout).unwrap();
        file
    }

    /// An operator's file whose time has ended, which `proa-key` does not make.
    pub fn file_of_yesterday(&self, key: &str, name: &str) -> PathBuf {
        let keys: Keys = fs::read_to_string(self.path(key)).unwrap().parse().unwrap();
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        let (made_unix_s, until_unix_s) = (now_s - 2 * 86_400, now_s - 86_400);
        let (name, role, random) = (name.to_owned(), Role::Operator, [1; 24]);
        let person = Person { name, role, made_unix_s, until_unix_s, random };
        let file = self.path(&format!("{}.yesterday.{key}", person.name));
        fs::write(&file, Authority::new(&keys.own).person(&person).pem).unwrap();
        file
    }

    /// A command of the binary on a computer whose key is in the file of this name, if it has one.
    pub fn command(&self, computer: usize, key: Option<&str>, words: &[&str]) -> Command {
        let mut command = self.network.command(computer, &proa());
        let file = self.path(key.unwrap_or("no key"));
        command.args(words).env("PROA_KEY_FILE", file).stdin(Stdio::null());
        command
    }

    pub fn ask(&self, computer: usize, key: Option<&str>, words: &[&str]) -> Output {
        self.command(computer, key, words).output().unwrap()
    }

    pub fn start(&self, computer: usize, key: Option<&str>, words: &[&str]) -> Process {
        self.spawn(&mut self.command(computer, key, words), words[0])
    }

    /// Starts it on the computer of somebody who has this file.
    pub fn start_as(&self, computer: usize, file: &Path, words: &[&str]) -> Process {
        self.spawn(self.command(computer, None, words).env("PROA_IDENTITY", file), words[0])
    }

    pub fn spawn(&self, command: &mut Command, name: &str) -> Process {
        let log = File::options().create(true).append(true).open(self.path(&format!("{name}.log"))).unwrap();
        Process(command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap())
    }
}

/// What a command said, good or bad.
pub fn said(output: &Output) -> String {
    String::from_utf8_lossy(&[output.stdout.as_slice(), &output.stderr].concat()).into_owned()
}

pub fn text(path: &Path) -> String {
    path.display().to_string()
}

/// Ends who writes, also where the test fails.
pub struct Enough<'a>(pub &'a AtomicBool);

impl Drop for Enough<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Writes again and again while something changes, each time by a program that does not try twice, and
/// some more afterwards. Fails if one write does.
pub fn write_meanwhile(put: impl Fn() -> Output + Sync, change: impl FnOnce()) {
    let (is_over, written) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                let output = put();
                assert!(output.status.success(), "{}", said(&output));
                written.fetch_add(1, Ordering::Relaxed);
            }
        });
        let _enough = Enough(&is_over);
        change();
        let before = written.load(Ordering::Relaxed);
        wait_for("writes after the change", || {
            (writer.is_finished() || written.load(Ordering::Relaxed) > before + 3).then_some(())
        });
    });
}
