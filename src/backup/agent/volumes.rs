//! The backup of one group of volumes, and the download of a volume's backup.

use std::path::Path;
use std::process::Command;

use proa_backup_model::history::{self, History};
use proa_backup_model::plan::{Group, Item};
use proa_backup_model::records::{Description, Record};
use proa_backup_model::{FORMAT, VOLUME_FILE, api::Origin, dump};
use proa_fleet_model::service::container::{CONFIDENTIAL_FILE, Confidential, SECRETS_DIRECTORY};
use proa_machine_api::{Code, Result};
use proa_machine_host::system::{load, save};
use proa_volume_executor::snapshot::{self, Snapshot};
use proa_volume_executor::{Error, archive, scratch};
use proa_volume_operations_agent::execute;

use super::repository::{Content, Saved, Session};
use super::{Cause, Job, keys, locks, now_unix_s, ownership};

/// The command that prints a replica's dump.
fn dump_command(unit: &str) -> proa_volume_executor::Result<Command> {
    let confidential: Option<Confidential> =
        load(Path::new(SECRETS_DIRECTORY).join(unit).join(CONFIDENTIAL_FILE));
    let missing =
        || Error::Invalid(format!("{unit} is not running with a dump command; see fleetctl list-services"));
    let mut command = Command::new("fleetctl");
    // Without a home directory, root's own contexts do not apply.
    command.env_clear().args(["exec", "-T", unit, "--"]);
    command.args(dump::strict(confidential.and_then(|it| it.dump_command).ok_or_else(missing)?));
    Ok(command)
}

/// Returns the snapshots, the length of the freeze, and its time.
fn capture(group: &Group) -> proa_volume_executor::Result<(Vec<Snapshot>, u64, u64)> {
    let mut snapshots = Vec::new();
    for item in &group.items {
        let mut snapshot = Snapshot::begin(item.selection.clone())?;
        item.dumps.iter().try_for_each(|(unit, path)| snapshot.dump(dump_command(unit)?, path))?;
        snapshots.push(snapshot);
    }
    let pause = snapshot::capture(&mut snapshots, group.max_pause_s)?;
    Ok((snapshots, pause.as_millis() as u64, now_unix_s()))
}

impl Job<'_> {
    /// Records what the cluster says about a group's volumes, and returns their records.
    pub async fn register(&self, group: &Group) -> Result<Vec<Record>> {
        let (name, mut all) = (proa_machine_host::system::read("/proc/sys/kernel/hostname"), Vec::new());
        for item in &group.items {
            let describe = |record: &mut Record| {
                group.describe(item, &self.settings, now_unix_s(), record);
                name.trim().clone_into(&mut record.machine_name);
            };
            all.push(self.records.update(&item.repository, describe).await?);
        }
        Ok(all)
    }

    pub async fn back_up_volumes(&self, group: &Group) -> Result {
        let repositories: Vec<&str> = group.items.iter().map(|it| it.repository.as_str()).collect();
        let result = self.attempt(&repositories, |run| self.save_group(group, run)).await;
        result.and(execute(scratch::sweep).await)
    }

    /// A session for a target that this cluster owns, and at which its key opens a backup of the cluster. Without that,
    /// nothing would have the password of the volumes.
    async fn proven_session(&self) -> Result<Session> {
        let (session, key) =
            (self.reading().await?, proa_transport::tls::read_keys(&self.host.key_file)?.own);
        let (verdict, opened) =
            tokio::try_join!(ownership::read(self.host, &session), keys::count_opened(&session, &key))?;
        verdict.check()?;
        if opened > Some(0) {
            return Ok(session);
        }
        Box::pin(self.back_up_cluster(Cause::Request)).await?;
        self.reading().await
    }

    async fn save_group(&self, group: &Group, run: u64) -> Result {
        let machines = proa_machine_host::peers::machines(self.host).await?;
        let machine = proa_machine_api::inventory::find(&machines, &group.machine.to_string())?;
        let owned = group.clone();
        let capture = execute(move || scratch::sweep().and_then(|()| capture(&owned)));
        let (session, captured) = tokio::join!(self.proven_session(), capture);
        let (session, (snapshots, pause_ms, time_unix_s), mut all) = (session?, captured?, Vec::new());
        for (item, snapshot) in group.items.iter().zip(&snapshots) {
            let description = Description {
                format: FORMAT,
                volume: (&item.volume).into(),
                machine: machine.clone(),
                method: item.selection.method,
                markers: snapshot.markers.clone(),
            };
            save(snapshot.directory.join(VOLUME_FILE), &description).await?;
            let others =
                group.items.iter().map(|it| it.repository.clone()).filter(|it| *it != item.repository);
            let live = snapshot.live_path().map(|path| (path, snapshot.exclusions()));
            let (directory, data_id) =
                (&snapshot.directory, item.volume.data_id.clone().filter(|id| !id.is_empty()));
            let content = Content { directory, live, run, time_unix_s, with: others.collect(), data_id };
            all.push(locks::holding(self.host, &item.repository, upload(&session, item, &content)).await?);
        }
        let mut history = History::new();
        for (Item { repository, .. }, saved) in group.items.iter().zip(&all) {
            history.insert(repository.clone(), session.with_earlier(repository, saved.listed.clone()).await?);
        }
        for (item, saved) in group.items.iter().zip(&all) {
            let complete = history::complete(&history, &item.repository);
            let describe = |record: &mut Record| {
                record.pause_ms = pause_ms;
                record.observe(&complete);
            };
            self.succeed(&item.repository, saved, describe).await?;
        }
        Ok(())
    }
}

/// The error for a target without the cluster's repository. An empty directory in place of its disk must not pass for
/// a new target.
pub fn lost_content(session: &Session) -> String {
    let location = &session.access.target.location;
    format!(
        "{location} has no backup of the cluster; if its content was lost, run proactl backup target set {location}"
    )
}

async fn upload(session: &Session, item: &Item, content: &Content<'_>) -> Result<Saved> {
    let repository = session.current(&item.repository);
    match repository.save(content).await {
        Err(error) if error.code == Code::NotFound => {
            repository.run(&["init"]).await?;
            repository.save(content).await
        }
        result => result,
    }
}

/// The part of a snapshot that a restore takes.
#[derive(Clone, Copy)]
pub enum Extent {
    All,
    TopDirectory,
}

/// Downloads a snapshot's data for one item of a job.
pub async fn stage(origin: Origin, extent: Extent, id: u64, index: usize) -> Result {
    let (session, root) =
        (Session::new(origin.access)?, execute(move || archive::create_root(id, index)).await?);
    let check = || {
        let root = root.clone();
        execute(move || archive::check_root(id, &root))
    };
    let filters = match extent {
        Extent::All => &["--include=/data"][..],
        Extent::TopDirectory => &["--exclude=/data/*", "--exclude=/*.json"],
    };
    session
        .holding(&origin.repository, &origin.snapshot)?
        .restore(&origin.snapshot, filters, &root, check)
        .await
}

/// Puts one relative path of a snapshot back into a volume. Returns the new name of what was there.
pub async fn restore_path(origin: Origin, source: String, path: String) -> Result<Option<String>> {
    if path.is_empty() || !proa_volume_model::source::stays_inside(path.as_ref()) {
        return Err(format!("invalid path {path:?}: expected one inside the volume").into());
    }
    let (_running, session, volume) =
        (super::RUNNING.lock().await, Session::new(origin.access)?, source.clone());
    let restore = async {
        let directory = execute(move || scratch::create_near(&volume)).await?;
        let check = || {
            let directory = directory.clone();
            execute(move || scratch::check_reserve(&directory, 0, 0))
        };
        let include = format!("--include=/data/{}", proa_volume_model::backup::literal_pattern(&path));
        let repository = session.holding(&origin.repository, &origin.snapshot)?;
        repository.restore(&origin.snapshot, &[&include], &directory, check).await?;
        execute(move || scratch::put_back(&directory, &source, &path)).await
    };
    let result = restore.await;
    execute(scratch::sweep).await.and(result)
}
