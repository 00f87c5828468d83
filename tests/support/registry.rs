//! An empty container registry (Debian's `docker-registry`) on the network of namespace machines.

use std::fs::{self, File};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use crate::etcd::wait_for;

/// A port of [`crate::namespaces::GATEWAY`], without TLS.
pub const ADDRESS: &str = "10.99.0.254:5000";
pub const USER: &str = "alice";
pub const PASSWORD: &str = "s3cret-word";
const PASSWORD_BCRYPT: &str = "$2y$04$abcdefghijklmnopqrstuuzQDw2v3CQSMowG.sq3X.nH1lfmlmQMW";

/// A running registry; dropping it stops it.
pub struct Registry {
    process: Child,
    _dir: tempfile::TempDir,
}

impl Registry {
    /// Starts a registry that lets anyone push and pull.
    pub fn start() -> Self {
        Self::spawn("")
    }

    /// Starts a registry that requires [`USER`] and [`PASSWORD`].
    pub fn start_with_password() -> Self {
        Self::spawn("auth: {htpasswd: {realm: test, path: htpasswd}}")
    }

    fn spawn(auth: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = format!(
            "version: 0.1\nlog: {{level: error}}\nhttp: {{addr: \"{ADDRESS}\"}}\n\
             storage: {{filesystem: {{rootdirectory: \"{}\"}}}}\n{auth}\n",
            dir.path().display()
        );
        fs::write(dir.path().join("config.yml"), config).unwrap();
        fs::write(dir.path().join("htpasswd"), format!("{USER}:{PASSWORD_BCRYPT}\n")).unwrap();
        let log = File::create(dir.path().join("log")).unwrap();
        let mut command = Command::new("docker-registry");
        command.args(["serve", "config.yml"]).current_dir(dir.path());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let process = proa_qemu::spawn::spawn(command, None).expect("docker-registry is installed");
        let registry = Self { process, _dir: dir };
        wait_for("the registry", || TcpStream::connect(ADDRESS).ok());
        registry
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
