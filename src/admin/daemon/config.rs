//! Applies a configuration change, and reverts it unless the client confirms it in time.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proa_admin_model::config::{
    self, Apply, Change, Current, File, FileType, MAX_FILES_BYTES, MAX_TIMEOUT_S, Plan, TrialState,
    TrialStatus,
};
use proa_base::settings::Source;
use proa_boot::config_trial::{ACTIVE_MARKER, Files, Trial, check_boot, write_files};
use proa_machine_api::{About, Code, Error, Result, status::NEEDS_REBOOT};
use proa_machine_host::system::{self, blocking, read, systemctl};
use proa_provision_agent::live;

use crate::{daemon::Daemon, effective, encryption, status};

/// The paths of the files that changes have written.
pub const MANAGED_FILES: &str = "/var/lib/proa/config/files.json";
const PARAMETERS_FILE: &str = "/boot/cmdline.txt";
/// The longest wait for the reboot that activates a change: the default limit for holding the reboot lock.
const STAGED_TIMEOUT: Duration = Duration::from_secs(3600);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A validated change.
pub struct Prepared {
    pub plan: Plan,
    old: Files,
    new: Files,
}

fn root() -> &'static Path {
    Path::new("/")
}

pub fn private_file(content: impl Into<Vec<u8>>) -> File {
    File::new(content, 0o600)
}

fn read_files(files: &Files) -> Result<Files> {
    let mut total_bytes = 0;
    let files = files.iter().map(|(path, new)| {
        let metadata = match std::fs::symlink_metadata(path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok((path.clone(), None)),
            result => result.about(path)?,
        };
        total_bytes += metadata.len();
        let keeps_directory =
            metadata.is_dir() && new.as_ref().is_some_and(|it| it.file_type == FileType::Directory);
        if !(metadata.is_file() || metadata.is_symlink() || keeps_directory)
            || total_bytes > 2 * MAX_FILES_BYTES as u64
        {
            return Err(Error::new(
                Code::Invalid,
                format!("cannot replace {path}: expected a regular file of at most {MAX_FILES_BYTES} bytes"),
            ));
        }
        let (file_type, content) = match std::fs::read_link(path) {
            Ok(target) => (FileType::Symlink, target.into_os_string().into_encoded_bytes()),
            Err(_) if metadata.is_dir() => (FileType::Directory, Vec::new()),
            Err(_) => (FileType::Regular, std::fs::read(path).about(path)?),
        };
        let owner = Some((metadata.uid(), metadata.gid()));
        Ok((path.clone(), Some(File { file_type, owner, ..File::new(content, metadata.mode() & 0o7777) })))
    });
    files.collect()
}

/// The parameters and files that have been configured, as a change that gives them to another machine. It leaves out
/// what a change cannot contain, such as the cluster key, the member's identity and the disk's encryption.
pub async fn export(daemon: &Daemon) -> Result<Change> {
    let programs = daemon.programs;
    blocking(move || {
        let (record, mut all) = (proa_provision_agent::record::Record::load(), Change::default());
        let is_portable =
            |key: &str| !key.starts_with("etcd.") && !proa_admin_model::encryption::PARAMETERS.contains(&key);
        let words = config::words(&read(PARAMETERS_FILE)).into_iter().filter(|it| is_portable(&it.key));
        all.set = words.map(|it| config::render(&it).replace('"', "")).collect();
        all.set.retain(|it| Change { set: vec![it.clone()], ..Change::default() }.validate(programs).is_ok());
        let directory = File { file_type: FileType::Directory, ..private_file("") };
        for path in system::load::<Vec<String>>(MANAGED_FILES).into_iter().flatten().chain(record.files) {
            let found = read_files(&[(path.clone(), Some(directory.clone()))].into());
            all.files.extend(found.into_iter().flatten().filter(|(_, file)| file.is_some()));
            if all.validate(programs).is_err() {
                all.files.remove(&path);
            }
        }
        Ok(all)
    })
    .await
}

pub async fn plan(daemon: &Daemon, change: &Change) -> Result<Prepared> {
    let Some(file) = change.user_data.clone() else { return prepare(daemon, change).await };
    if !(change.set.is_empty() && change.unset.is_empty() && change.files.is_empty()) {
        return Err(Error::new(
            Code::Invalid,
            "a change cannot have both a provisioning file and other parts",
        ));
    }
    let programs = daemon.programs;
    let (change, warnings) =
        blocking(move || live::change(&file, programs).map_err(|it| Error::new(Code::Invalid, it))).await?;
    let prepared = prepare(daemon, &change).await?;
    Ok(Prepared { plan: Plan { warnings, ..prepared.plan }, ..prepared })
}

async fn prepare(daemon: &Daemon, change: &Change) -> Result<Prepared> {
    let invalid = |message: String| Error::new(Code::Invalid, message);
    change.validate(daemon.programs).map_err(invalid)?;
    check_overrides(daemon, change).await?;
    let (parameters, loader) = (read(PARAMETERS_FILE), config::words(&read(proa_boot::LOADER_FILE)));
    let current = Current { parameters: &parameters, loader: &loader, files: &read_files(&change.files)? };
    let (plan, text) = change.plan(&current).map_err(invalid)?;
    encryption::check(change, &text).map_err(invalid)?;
    let mut new = change.files.clone();
    if config::words(&text) != config::words(&parameters) {
        proa_boot::check_words(
            &config::words(&text).iter().map(config::render).collect::<Vec<_>>().join(" "),
        )
        .map_err(invalid)?;
        crate::exposure::check_change(daemon, &parameters, &text, &loader).await?;
        new.insert(PARAMETERS_FILE.into(), Some(private_file(text)));
    }
    let mut managed: BTreeSet<String> = system::load(MANAGED_FILES).unwrap_or_default();
    managed.extend(change.files.keys().cloned());
    managed.retain(|path| change.files.get(path) != Some(&None));
    new.insert(MANAGED_FILES.into(), Some(private_file(serde_json::to_vec(&managed)?)));
    // A bad setting would be blamed on the new release, and halt its rollout.
    if plan.reboot && status::update(daemon).await.state == NEEDS_REBOOT {
        return Err(Error::new(
            Code::Conflict,
            "an OS update is waiting for a reboot; run proactl reboot first",
        ));
    }
    Ok(Prepared { plan, old: read_files(&new)?, new })
}

async fn check_overrides(daemon: &Daemon, change: &Change) -> Result {
    for word in change.words() {
        let (namespace, name) = word.key.split_once('.').unwrap_or_default();
        if let Some(program) = daemon.programs.iter().find(|program| program.cmdline == namespace)
            && effective::overrides(program).await.is_some_and(|unit| unit.source(name) != Source::Default)
        {
            return Err(Error::new(
                Code::Conflict,
                format!("{} is set in the unit of {}, which takes precedence", word.key, program.name),
            ));
        }
    }
    Ok(())
}

/// Writes a change. If it needs a reboot, the client requests that.
pub async fn apply(daemon: &Daemon, Apply { id, change, timeout_s }: Apply) -> Result<Plan> {
    let _changing = daemon.changing.lock().await;
    if trial_status().is_some_and(|trial| trial.state != TrialState::Reverted) {
        return Err(Error::new(
            Code::Conflict,
            "another change is in progress; run proactl config confirm or proactl config revert",
        ));
    }
    let Prepared { plan, old, new } = plan(daemon, &change).await?;
    let state = TrialState::Staged;
    let mut trial =
        Trial { id, state, timeout_s: timeout_s.min(MAX_TIMEOUT_S), plan: plan.clone(), previous: old };
    blocking(move || {
        trial.enter(root(), state)?;
        let mut result = write_files(root(), &new);
        if !trial.plan.reboot {
            result = result.and_then(|()| trial.enter(root(), TrialState::Active));
        }
        Ok(result.inspect_err(|_| drop(trial.revert(root())))?)
    })
    .await?;
    encryption::save_network().await?;
    if !plan.reboot {
        restart(&plan).await?;
    }
    Ok(plan)
}

async fn restart(plan: &Plan) -> Result {
    proa_boot::reload_words()?;
    // This daemon waits for the end of the change before it exits.
    for unit in plan.restart.iter().filter(|unit| *unit != "proad").chain(plan.restart.get("proad")) {
        let verb = if ["systemd-resolved", "sshd-keys"].contains(&unit.as_str()) {
            "restart"
        } else {
            "try-restart"
        };
        if let Err(error) = systemctl(&format!("--no-block {verb} {unit}")).await {
            tracing::warn!("cannot restart {unit}: {error}");
        }
    }
    Ok(())
}

fn active_since_s() -> Option<u64> {
    read(ACTIVE_MARKER).parse().ok()
}

pub fn trial_status() -> Option<TrialStatus> {
    let Trial { id, state, .. } = Trial::load(root())?;
    let is_pending = state == TrialState::Reverted && active_since_s().is_some();
    Some(TrialStatus { id, state: if is_pending { TrialState::Reverting } else { state } })
}

fn find(id: &str) -> Result<Trial> {
    Trial::load(root())
        .filter(|trial| trial.id == id)
        .ok_or_else(|| Error::new(Code::NotFound, "there is no such unconfirmed change"))
}

pub async fn confirm(daemon: &Daemon, id: &str) -> Result {
    let (_changing, trial) = (daemon.changing.lock().await, find(id)?);
    match trial.state {
        TrialState::Active => blocking(|| Ok(trial.confirm(root())?)).await,
        TrialState::Staged => {
            Err(Error::new(Code::Conflict, "the change is not in effect yet; run proactl reboot first"))
        }
        TrialState::Reverting | TrialState::Reverted => {
            Err(Error::new(Code::Conflict, "the change was reverted"))
        }
    }
}

pub async fn revert(daemon: &Daemon, id: &str) -> Result {
    let (_changing, mut trial) = (daemon.changing.lock().await, find(id)?);
    let plan = trial.plan.clone();
    if trial.state != TrialState::Reverted {
        tracing::warn!("reverting an unconfirmed configuration change");
        blocking(move || Ok(trial.revert(root())?)).await?;
    }
    match active_since_s() {
        None => Ok(()),
        Some(_) if plan.reboot => system::reboot().await,
        Some(_) => restart(&plan).await.and(system::remove(ACTIVE_MARKER).await),
    }
}

/// Reverts a change at its deadline, and resumes an interrupted revert.
pub async fn supervise(daemon: Arc<Daemon>) {
    match blocking(|| Ok(check_boot(root())?)).await {
        Ok(false) => {}
        Ok(true) => drop(system::reboot().await),
        Err(error) => tracing::error!("unconfirmed settings: {error}"),
    }
    let mut first_seen = (String::new(), Instant::now());
    loop {
        tokio::time::sleep(proa_base::tick::until_next(POLL_INTERVAL)).await;
        let Some(trial) = Trial::load(root()) else { continue };
        if first_seen.0 != trial.id {
            first_seen = (trial.id.clone(), Instant::now());
        }
        let is_due = match (trial.state, active_since_s()) {
            (TrialState::Staged | TrialState::Active, Some(since_s)) => {
                proa_base::machine::uptime_s() >= since_s + trial.timeout_s
            }
            (TrialState::Staged, None) => first_seen.1.elapsed() >= STAGED_TIMEOUT,
            (TrialState::Reverted, since_s) => since_s.is_some(),
            (TrialState::Active | TrialState::Reverting, _) => true,
        };
        if is_due && let Err(error) = revert(&daemon, &trial.id).await {
            tracing::error!("cannot revert the configuration change: {error}");
        }
    }
}
