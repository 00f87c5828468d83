//! restic's commands for the repositories at one target.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use proa_backup_model::history::{self, History, Snapshot};
use proa_backup_model::restic::{self, HOST, Summary, Vanished};
use proa_backup_model::target::{Access, Generation, Location};
use proa_base::secret::SecretBytes;
use proa_machine_api::{About, Code, Result};
use proa_machine_client::random_id;
use proa_machine_host::system::{self, machine_id};
use proa_volume_executor::{lower_priority, scratch::check_reserve};
use proa_volume_operations_agent::execute;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::process::Command;

use super::WORK_DIRECTORY;
use super::process::{self, Finished};

/// The credentials of running sessions, in memory.
pub const RUNTIME_DIRECTORY: &str = "/run/proa/restic";
/// Go collects garbage more often as its heap nears this. restic's other memory is about 40 MiB.
const MEMORY_LIMIT: &str = "150MiB";
const SFTP_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(600);

/// The files that restic needs for a target. They are deleted when it is dropped.
pub struct Session {
    pub access: Access,
    directory: PathBuf,
}

/// One repository of a session.
#[derive(Clone)]
pub struct Repository<'a> {
    session: &'a Session,
    name: String,
    generation: Generation,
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
    /// The identity of the volume's data.
    pub data_id: Option<String>,
}

/// A new snapshot.
pub struct Saved {
    /// The snapshot, as the target lists it.
    pub snapshot: Snapshot,
    pub added_bytes: u64,
    /// All snapshots of its repository.
    pub listed: Vec<Snapshot>,
}

impl Session {
    pub fn new(access: Access) -> Result<Self> {
        access.target.check()?;
        let session = Self { access, directory: Path::new(RUNTIME_DIRECTORY).join(random_id()?) };
        let credentials = &session.access.target.credentials;
        session.write("ca", &credentials.ca.0)?;
        session.write("key", &credentials.ssh_key.0)?;
        session.write("known_hosts", credentials.known_hosts.as_bytes())?;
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

    pub fn repository_of(&self, generation: Generation, name: &str) -> Repository<'_> {
        Repository { session: self, name: name.to_owned(), generation }
    }

    /// The repositories with a name, oldest first. They need not exist.
    pub fn repositories(&self, name: &str) -> Vec<Repository<'_>> {
        self.access.all().into_iter().map(|generation| self.repository_of(generation, name)).collect()
    }

    /// The repository of the first generation.
    pub fn first(&self, name: &str) -> Repository<'_> {
        self.repositories(name).swap_remove(0)
    }

    /// The repository for new backups.
    pub fn current(&self, name: &str) -> Repository<'_> {
        self.repositories(name).pop().expect("there is a first generation")
    }

    /// The repository that has a snapshot.
    pub fn holding(&self, name: &str, snapshot: &Snapshot) -> Result<Repository<'_>> {
        let found = self.repositories(name).into_iter().find(|it| it.holds(snapshot));
        found.ok_or_else(|| format!("the password of {}{name} is unknown", snapshot.generation).into())
    }

    /// The snapshots of all generations, oldest first.
    pub async fn snapshots(&self, name: &str) -> Result<Vec<Snapshot>> {
        self.with_earlier(name, self.current(name).snapshots().await?).await
    }

    /// Adds the snapshots of the earlier generations to those of the current one.
    pub async fn with_earlier(&self, name: &str, mut all: Vec<Snapshot>) -> Result<Vec<Snapshot>> {
        for repository in self.repositories(name).iter().rev().skip(1) {
            all.extend(repository.snapshots().await?);
        }
        all.sort_by_key(|it| it.run);
        Ok(all)
    }

    /// The snapshots of a repository, and of those that its newest run has included.
    pub async fn history(&self, name: &str) -> Result<History> {
        let own = self.snapshots(name).await?;
        let others = own.last().map(|it| it.with.clone()).unwrap_or_default();
        let mut history = History::from([(name.to_owned(), own)]);
        for other in others {
            history.insert(other.clone(), self.snapshots(&other).await?);
        }
        Ok(history)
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

    /// The options of the SSH client for an SFTP server.
    fn ssh_options(&self) -> String {
        let files = self.directory.display();
        let checking =
            if self.access.target.credentials.known_hosts.is_empty() { "accept-new" } else { "yes" };
        format!(
            "-F /dev/null -i {files}/key -oIdentitiesOnly=yes -oBatchMode=yes -oLogLevel=error \
             -oUserKnownHostsFile={files}/known_hosts -oGlobalKnownHostsFile=/dev/null -oUpdateHostKeys=no \
             -oStrictHostKeyChecking={checking} -oConnectTimeout=15 -oServerAliveInterval=10"
        )
    }

    /// restic's option for the connection to an SFTP server or a machine.
    fn transport(&self) -> Option<String> {
        match &self.access.target.location {
            Location::S3(_) => None,
            Location::Sftp(_) => {
                Some(format!("sftp.args=-E {}/ssh-log {}", self.directory.display(), self.ssh_options()))
            }
            Location::Machine { machine, directory } => {
                Some(format!("sftp.command={}", server(machine, directory)))
            }
        }
    }
}

/// The command line that serves a machine's directory by SFTP.
fn server(machine: &str, directory: &str) -> String {
    let remote = if machine == machine_id() { String::new() } else { format!("proactl exec -m {machine} ") };
    format!("env -i {remote}fleet-container serve-backups {directory}")
}

impl Drop for Session {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}

impl Repository<'_> {
    pub fn with_password(mut self, password: SecretBytes) -> Self {
        self.generation.password = password;
        self
    }

    pub fn holds(&self, snapshot: &Snapshot) -> bool {
        self.generation.prefix == snapshot.generation
    }

    fn path(&self) -> String {
        format!("{}{}", self.generation.prefix, self.name)
    }

    /// A command with restic's `arguments`. It has no other environment, and so finds no other credentials.
    fn command(&self, arguments: &[&str], bind: Option<(&Path, &Path)>) -> Result<Command> {
        if self.generation.password.0.is_empty() {
            return Err("the backups have several generations, which needs a newer proactl".into());
        }
        let (target, work) = (&self.session.access.target, Path::new(WORK_DIRECTORY));
        let (credentials, mut command) = (&target.credentials, system::command(&["restic", "--quiet"]));
        proa_volume_executor::files::create_private_directory(&work.join("tmp"))?;
        command.envs([
            ("RESTIC_REPOSITORY", target.location.url(&self.path()).as_ref()),
            ("RESTIC_PASSWORD", OsStr::from_bytes(&self.generation.password.0)),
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
        process::isolate(&mut command, bind)?;
        lower_priority(command.as_std_mut());
        Ok(command)
    }

    /// Runs a command, and ends it if `check` fails meanwhile.
    async fn supervise<F: Future<Output = Result>>(
        &self,
        mut command: Command,
        vanished: Vanished,
        check: impl Fn() -> F,
    ) -> Result<Finished> {
        process::supervise(command.spawn().about("restic")?, vanished, check)
            .await
            .map(|it| self.session.explain(it))
    }

    async fn finish(&self, command: Command, vanished: Vanished) -> Result<Finished> {
        self.supervise(command, vanished, || execute(|| check_reserve(WORK_DIRECTORY.as_ref(), 0, 0))).await
    }

    /// A command that needs no lock and no disk space, so that it also works if either end is full.
    pub fn read_command(&self, arguments: &[&str]) -> Result<Command> {
        self.command(&[&["--no-lock", "--no-cache"], arguments].concat(), None)
    }

    pub async fn read(&self, arguments: &[&str]) -> Result<Vec<u8>> {
        let Finished { output, result } =
            self.supervise(self.read_command(arguments)?, Vanished::Fail, || async { Ok(()) }).await?;
        result.map(|()| output)
    }

    pub async fn read_json<T: DeserializeOwned>(&self, arguments: &[&str]) -> Result<T> {
        // serde's message could quote a key.
        serde_json::from_slice(&self.read(arguments).await?)
            .map_err(|it| format!("{}: unexpected content at column {}", self.name, it.column()).into())
    }

    /// Like [`Self::read_json`]; `None` if the repository does not exist.
    pub async fn read_if_exists<T: DeserializeOwned>(&self, arguments: &[&str]) -> Result<Option<T>> {
        match self.read_json(arguments).await {
            Err(error) if error.code == Code::NotFound => Ok(None),
            result => result.map(Some),
        }
    }

    /// Runs a command, again if a stale lock is in its way. The caller must hold the repository's lease.
    async fn run_unlocking(
        &self,
        command: impl Fn() -> Result<Command>,
        vanished: Vanished,
    ) -> Result<Finished> {
        let finished = self.finish(command()?, vanished).await?;
        if finished.result.as_ref().is_err_and(|it| it.code == Code::Locked) {
            self.unlock().await?;
            return self.finish(command()?, vanished).await;
        }
        Ok(finished)
    }

    pub async fn run(&self, arguments: &[&str]) -> Result {
        self.run_unlocking(|| self.command(arguments, None), Vanished::Fail).await?.result
    }

    /// Removes the locks of this cluster and of earlier owners. If a user has one, it removes only those that are 30
    /// minutes old.
    async fn unlock(&self) -> Result {
        let mut are_own = true;
        for id in String::from_utf8_lossy(&self.read(&["list", "locks"]).await?).lines() {
            let lock = self.read_json::<Value>(&["cat", "lock", id]).await;
            are_own &=
                lock.is_ok_and(|it| it["hostname"].as_str().is_some_and(|host| host.starts_with(HOST)));
        }
        let arguments = if are_own { &["unlock", "--remove-all"][..] } else { &["unlock"] };
        self.finish(self.command(arguments, None)?, Vanished::Fail).await?.result
    }

    /// The snapshots, oldest first. A repository that does not exist has none.
    pub async fn snapshots(&self) -> Result<Vec<Snapshot>> {
        let listing: Vec<Value> = self.read_if_exists(&["snapshots", "--json"]).await?.unwrap_or_default();
        let mut all = history::parse(&listing, &self.generation.prefix)?;
        all.sort_by_key(|it| it.run);
        Ok(all)
    }

    /// Writes the part of a snapshot that `filters` select into a directory. restic verifies each block's hash.
    pub async fn restore<F: Future<Output = Result>>(
        &self,
        snapshot: &Snapshot,
        filters: &[&str],
        directory: &Path,
        check: impl Fn() -> F,
    ) -> Result {
        let target = format!("--target={}", directory.display());
        let command = self
            .read_command(&[&["restore", "--json", "--sparse", &target, &snapshot.id], filters].concat())?;
        let Finished { output, result } = self.supervise(command, Vanished::Fail, &check).await?;
        result?;
        // A filter that matches nothing is no error to restic.
        let summary: Value = restic::summary(&output).unwrap_or_default();
        match summary["files_restored"].as_u64() > Some(0) {
            true => check().await,
            false => Err(format!(
                "the backup {:.8} has no such files; a path starts at the top of its volume",
                snapshot.id
            )
            .into()),
        }
    }

    /// Deletes the uploads that were cut off, which restic never does. The caller must hold the repository's lease.
    pub async fn remove_partial_uploads(&self) -> Result {
        let (batch, mut command) = (self.session.directory.join("batch"), system::command(&["sftp", "-b"]));
        command.arg(batch);
        let directory = match &self.session.access.target.location {
            // An object appears only once it is complete.
            Location::S3(_) => return Ok(()),
            Location::Machine { machine, directory } => {
                command.args(["-D", &server(machine, directory)]);
                directory.clone()
            }
            Location::Sftp(url) => {
                let (server, directory) = proa_backup_model::target::split_sftp(url);
                command.args(self.session.ssh_options().split(' ')).arg(server);
                directory
            }
        };
        let path = format!("{directory}/{}", self.path()).replace(' ', "\\ ");
        // With the dash, a pattern that matches nothing is no error.
        let script = ["*", "data/*"].map(|parent| format!("-rm {path}/{parent}/*-restic-temp-*\n")).concat();
        self.session.write("batch", script.as_bytes())?;
        let output = tokio::time::timeout(SFTP_TIMEOUT, command.output()).await;
        match output.or(Err("the target does not respond"))?.about("sftp")?.status.success() {
            true => Ok(()),
            false => Err("cannot delete the partial uploads at the target".into()),
        }
    }

    /// Makes a snapshot, and returns it once the target lists it.
    pub async fn save(&self, content: &Content<'_>) -> Result<Saved> {
        let (data, time) = (content.directory.join("data"), proa_base::utc::utc(content.time_unix_s));
        let command = || {
            let bind = content.live.as_ref().map(|(path, _)| (*path, data.as_path()));
            let mut command =
                self.command(&["backup", "--json", "--cleanup-cache", "--time", &time], bind)?;
            // The directory has another name each time. The files of a copy are always new, so it needs no parent.
            command.args(["--host", HOST, "--group-by", "host"]).args(bind.is_none().then_some("--force"));
            command.args(
                history::tags(content.run, &content.with, content.data_id.as_deref())
                    .iter()
                    .map(|it| format!("--tag={it}")),
            );
            let patterns = content.live.iter().flat_map(|(_, patterns)| patterns);
            let top = proa_volume_model::backup::literal_pattern(&data.to_string_lossy());
            command
                .args(patterns.map(|it| format!("--exclude={top}{it}")))
                .arg(".")
                .current_dir(content.directory);
            Ok(command)
        };
        let vanished = if content.live.is_some() { Vanished::Accept } else { Vanished::Fail };
        let Finished { output, result } = self.run_unlocking(command, vanished).await?;
        let summary: Option<Summary> = restic::summary(&output);
        // A restore must never choose a snapshot that lacks files.
        if let (Err(error), Some(summary)) = (&result, &summary) {
            self.run(&["forget", &summary.snapshot_id]).await.about(error)?;
        }
        let summary = result.and(summary.ok_or("restic has not reported a snapshot".into()))?;
        let listed = self.snapshots().await?;
        let snapshot = listed.iter().find(|it| it.id == summary.snapshot_id).cloned();
        let snapshot = snapshot.ok_or("the target does not list the new snapshot")?;
        Ok(Saved { snapshot, added_bytes: summary.data_added_packed, listed })
    }
}
