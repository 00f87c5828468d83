//! restic's commands for the repositories at one target.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use proa_admin_client::{About, Result, random_id};
use proa_admin_model::restic::history::{self, Snapshot};
use proa_admin_model::restic::target::{Access, Location};
use proa_base::secret::SecretBytes;
use proa_etcd_api::etcdserverpb::StatusRequest;
use proa_volume_executor::{lower_priority, snapshot::check_reserve};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::process::Command;

use super::WORK_DIRECTORY;
use super::process::{self, Finished, INCOMPLETE, LOCKED, NO_REPOSITORY};
use crate::daemon::Daemon;
use crate::system::{self, machine_id};
use crate::volumes::execute;

/// The credentials of running sessions, in memory.
pub const RUNTIME_DIRECTORY: &str = "/run/proa/restic";
/// The start of the host name in Proa's locks and keys, and the host of its snapshots.
pub const HOST: &str = "proa-backup";
/// Go collects garbage more often as its heap nears this. restic's other memory is about 40 MiB.
const MEMORY_LIMIT: &str = "150MiB";

/// The files that restic needs for a target. They are deleted when it is dropped.
pub struct Session {
    pub access: Access,
    directory: PathBuf,
    host: String,
}

/// One repository of a session.
#[derive(Clone, Copy)]
pub struct Repository<'a> {
    session: &'a Session,
    name: &'a str,
    password: &'a SecretBytes,
}

/// The files of a new snapshot.
pub struct Content<'a> {
    /// The directory whose entries are saved.
    pub directory: &'a Path,
    /// A path to read in place of its entry `data`, and the patterns to leave out of that.
    pub live: Option<(&'a Path, Vec<String>)>,
    pub run: u64,
    pub time_unix_s: u64,
    /// The other repositories of the run.
    pub with: Vec<String>,
}

/// A new snapshot.
pub struct Saved {
    pub run: u64,
    pub time_unix_s: u64,
    pub size_bytes: u64,
    pub added_bytes: u64,
}

impl Session {
    /// A session that takes no locks.
    pub fn reading(access: Access) -> Result<Self> {
        access.target.check()?;
        let session =
            Self { access, directory: Path::new(RUNTIME_DIRECTORY).join(random_id()?), host: HOST.into() };
        let credentials = &session.access.target.credentials;
        session.write("ca", &credentials.ca.0)?;
        session.write("key", &credentials.ssh_key.0)?;
        session.write("known_hosts", credentials.known_hosts.as_bytes())?;
        Ok(session)
    }

    /// A session whose locks have the store's ID. A restored copy of the cluster has another one, and so leaves the
    /// locks of the original alone.
    pub async fn writing(daemon: &Daemon, access: Access) -> Result<Self> {
        let header = daemon.client()?.status(StatusRequest {}).await?.header.unwrap_or_default();
        let mut session = Self::reading(access)?;
        session.host = format!("{HOST}-{:x}", header.cluster_id);
        Ok(session)
    }

    pub fn write(&self, name: &str, content: &[u8]) -> Result<PathBuf> {
        proa_volume_executor::files::create_private_directory(&self.directory)?;
        let path = self.directory.join(name);
        proa_base::file::replace_secret(&path, content).about(path.display()).map(|()| path)
    }

    /// The SSH server's keys, including one that was accepted at the first connection.
    pub fn known_hosts(&self) -> String {
        system::read(self.directory.join("known_hosts"))
    }

    pub fn repository<'a>(&'a self, name: &'a str) -> Repository<'a> {
        Repository { session: self, name, password: &self.access.password }
    }

    /// Adds the SSH client's message to a failure. restic may exit before it has relayed that.
    fn explain(&self, mut finished: Finished) -> Finished {
        let log = self.directory.join("ssh-log");
        if let (Err(error), Some(line)) = (&mut finished.result, system::read(&log).lines().last()) {
            error.message = format!("{}; {}", line.trim().trim_end_matches('.'), error.message);
        }
        if let (Err(error), Location::Machine { machine, .. }) =
            (&mut finished.result, &self.access.target.location)
            && error.message.contains("unable to start the sftp session")
        {
            let cause = error.message.split("; ").next().unwrap_or_default().trim_start_matches("restic: ");
            error.message =
                format!("cannot open the backups on machine {machine:.8}, which may be down: {cause}");
        }
        // It exists only for an SFTP server.
        let _ = std::fs::remove_file(log);
        finished
    }

    /// restic's option for the connection to an SFTP server or a machine.
    fn transport(&self) -> Option<String> {
        let (target, files) = (&self.access.target, self.directory.display());
        let checking = if target.credentials.known_hosts.is_empty() { "accept-new" } else { "yes" };
        match &target.location {
            Location::S3(_) => None,
            Location::Sftp(_) => Some(format!(
                "sftp.args=-F /dev/null -E {files}/ssh-log -i {files}/key -oIdentitiesOnly=yes -oBatchMode=yes -oLogLevel=error \
                 -oUserKnownHostsFile={files}/known_hosts -oGlobalKnownHostsFile=/dev/null -oUpdateHostKeys=no \
                 -oStrictHostKeyChecking={checking} -oConnectTimeout=15 -oServerAliveInterval=10"
            )),
            Location::Machine { machine, directory } => {
                let remote = if *machine == machine_id() {
                    String::new()
                } else {
                    format!("proactl exec -m {machine} ")
                };
                Some(format!("sftp.command=env -i {remote}fleet-container serve-backups {directory}"))
            }
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}

impl<'a> Repository<'a> {
    pub fn with_password(self, password: &'a SecretBytes) -> Self {
        Self { password, ..self }
    }

    /// A command with restic's `arguments`. It has no other environment, and so finds no other credentials.
    fn command(self, arguments: &[&str], bind: Option<(&Path, &Path)>) -> Result<Command> {
        let (target, work) = (&self.session.access.target, Path::new(WORK_DIRECTORY));
        let (credentials, mut command) = (&target.credentials, system::command(&["restic", "--quiet"]));
        proa_volume_executor::files::create_private_directory(&work.join("tmp"))?;
        command.envs([
            ("RESTIC_REPOSITORY", target.location.url(self.name).as_ref()),
            ("RESTIC_PASSWORD", OsStr::from_bytes(&self.password.0)),
            ("RESTIC_CACHE_DIR", work.join("cache").as_os_str()),
            ("TMPDIR", work.join("tmp").as_os_str()),
            ("AWS_ACCESS_KEY_ID", credentials.access_key_id.as_ref()),
            ("AWS_SECRET_ACCESS_KEY", OsStr::from_bytes(&credentials.secret_access_key.0)),
            ("AWS_DEFAULT_REGION", credentials.region.as_ref()),
        ]);
        command.envs([("GOMAXPROCS", "2"), ("GOMEMLIMIT", MEMORY_LIMIT), ("TZ", "UTC")]);
        if !credentials.ca.0.is_empty() {
            command.env("RESTIC_CACERT", self.session.directory.join("ca"));
        }
        command.args(self.session.transport().map(|it| format!("--option={it}"))).args(arguments);
        process::isolate(&mut command, &self.session.host, bind)?;
        lower_priority(command.as_std_mut());
        Ok(command)
    }

    /// Runs a command, and ends it if `check` fails meanwhile.
    pub async fn supervise<F: Future<Output = Result>>(
        self,
        mut command: Command,
        check: impl Fn() -> F,
    ) -> Result<Finished> {
        process::supervise(command.spawn().about("restic")?, check).await.map(|it| self.session.explain(it))
    }

    async fn finish(self, command: Command) -> Result<Finished> {
        self.supervise(command, || execute(|| check_reserve(WORK_DIRECTORY.as_ref(), 0))).await
    }

    /// A command that needs no lock and no disk space, so that it also works if either end is full.
    pub fn read_command(self, arguments: &[&str]) -> Result<Command> {
        self.command(&[&["--no-lock", "--no-cache"], arguments].concat(), None)
    }

    pub async fn read(self, arguments: &[&str]) -> Result<Vec<u8>> {
        let Finished { output, result } =
            self.supervise(self.read_command(arguments)?, || async { Ok(()) }).await?;
        result.map(|()| output)
    }

    pub async fn read_json<T: DeserializeOwned>(self, arguments: &[&str]) -> Result<T> {
        // serde's message could quote a key.
        serde_json::from_slice(&self.read(arguments).await?)
            .map_err(|it| format!("{}: unexpected content at column {}", self.name, it.column()).into())
    }

    /// Runs a command, again if a stale lock is in its way. The caller must hold the repository's lease.
    async fn run_unlocking(self, command: impl Fn() -> Result<Command>) -> Result<Finished> {
        let finished = self.finish(command()?).await?;
        if finished.result.as_ref().is_err_and(|it| it.status == LOCKED) {
            self.unlock().await?;
            return self.finish(command()?).await;
        }
        Ok(finished)
    }

    pub async fn run(self, arguments: &[&str]) -> Result {
        self.run_unlocking(|| self.command(arguments, None)).await?.result
    }

    /// Removes this cluster's locks. If there is another, it removes only those that are 30 minutes old.
    async fn unlock(self) -> Result {
        let mut are_own = true;
        for id in String::from_utf8_lossy(&self.read(&["list", "locks"]).await?).lines() {
            let lock = self.read_json::<Value>(&["cat", "lock", id]).await;
            are_own &= lock.is_ok_and(|it| it["hostname"] == self.session.host.as_str());
        }
        let arguments = if are_own { &["unlock", "--remove-all"][..] } else { &["unlock"] };
        self.finish(self.command(arguments, None)?).await?.result
    }

    /// The snapshots, oldest first. A repository that does not exist has none.
    pub async fn snapshots(self) -> Result<Vec<Snapshot>> {
        match self.read_json(&["snapshots", "--json"]).await {
            Err(error) if error.status == NO_REPOSITORY => Ok(Vec::new()),
            result => Ok(history::parse(&result?)),
        }
    }

    pub async fn save(self, content: &Content<'_>) -> Result<Saved> {
        let (data, time) = (content.directory.join("data"), proa_base::utc::utc(content.time_unix_s));
        let command = || {
            let bind = content.live.as_ref().map(|(path, _)| (*path, data.as_path()));
            let mut command =
                self.command(&["backup", "--json", "--cleanup-cache", "--time", &time], bind)?;
            // The directory has another name each time. The files of a copy are always new, so it needs no parent.
            command.args(["--host", HOST, "--group-by", "host"]).args(bind.is_none().then_some("--force"));
            command
                .args(history::tags(content.run, content.with.iter()).iter().map(|it| format!("--tag={it}")));
            let patterns = content.live.iter().flat_map(|(_, patterns)| patterns);
            let top = proa_volume_model::backup::literal_pattern(&data.to_string_lossy());
            command
                .args(patterns.map(|it| format!("--exclude={top}{it}")))
                .arg(".")
                .current_dir(content.directory);
            Ok(command)
        };
        let Finished { output, result } = self.run_unlocking(command).await?;
        let last_line = output.trim_ascii().rsplit(|it| *it == b'\n').next().unwrap_or_default();
        let summary: Value = serde_json::from_slice(last_line).unwrap_or_default();
        // A restore must never choose a snapshot that lacks files.
        if let (Err(error), Some(id)) = (&result, summary["snapshot_id"].as_str())
            && error.status == INCOMPLETE
        {
            self.run(&["forget", id]).await.about(error)?;
        }
        let bytes = |name| summary[name].as_u64().unwrap_or(0);
        let (size_bytes, added_bytes) = (bytes("total_bytes_processed"), bytes("data_added_packed"));
        result.map(|()| Saved { run: content.run, time_unix_s: content.time_unix_s, size_bytes, added_bytes })
    }
}
