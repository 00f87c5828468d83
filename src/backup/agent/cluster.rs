//! The backup of the store and the machines' settings.

use std::path::{Path, PathBuf};

use proa_backup_model::api::Origin;
use proa_backup_model::records::{Catalog, Record};
use proa_backup_model::{
    CATALOG_FILE, CLUSTER, FORMAT, GENERATIONS, IMAGES_DIRECTORY, PASSWORD_FILE, STORE_FILE, plan, routes,
    settings_file,
};
use proa_config::change::Change;
use proa_fleet_model::cluster::Cluster;
use proa_fleet_registry::features;
use proa_image_store::blobs::Scratch;
use proa_machine_api::{About, Code, Result, inventory::Machine};
use proa_machine_client::observe;
use proa_machine_host::{Host, peers::connect_locally, system::save};
use proa_transport::tls::read_keys;
use proa_volume_executor::files;
use proa_volume_operations_agent::execute;

use super::repository::{Content, Session};
use super::{Cause, Job, WORK_DIRECTORY, keys, locks, now_unix_s, ownership, records};
use crate::snapshots;

/// The error of an attempt that a key rotation has overtaken. The next one uses the new key.
const KEY_CHANGED: &str = "the cluster key has changed during the backup";

/// The value for [`Record::content`].
pub fn content(host: &Host, cluster: &Cluster, groups: &[plan::Group]) -> Result<(String, String)> {
    Ok((read_keys(&host.key_file)?.own.cluster(), plan::fingerprint(cluster, groups)))
}

pub fn directory() -> PathBuf {
    Path::new(WORK_DIRECTORY).join(CLUSTER)
}

impl Job<'_> {
    pub async fn back_up_cluster(&self, cause: Cause) -> Result {
        let work = async {
            let (registry, groups) = self.groups().await?;
            let content = content(self.host, &registry, &groups)?;
            let record = self.records.update(CLUSTER, |it| it.every_s = self.settings.every_s).await?;
            let is_needed = match cause {
                Cause::Schedule => record.due_unix_s(Some(&content), now_unix_s()) <= now_unix_s(),
                Cause::Change => record.content.as_ref() != Some(&content),
                Cause::Request => true,
            };
            if !is_needed {
                return Ok(());
            }
            self.attempt(&[CLUSTER], |run| self.save_cluster(run, &record, content)).await
        };
        let result = locks::holding(self.host, CLUSTER, work).await;
        result.and(execute(|| files::remove(&directory())).await)
    }

    async fn save_cluster(&self, run: u64, previous: &Record, content: (String, String)) -> Result {
        loop {
            match self.save_with_own_key(run, previous, content.clone()).await {
                Err(error) if error.message == KEY_CHANGED => {}
                result => return result,
            }
        }
    }

    async fn save_with_own_key(&self, run: u64, previous: &Record, content: (String, String)) -> Result {
        let (mut session, directory, key) =
            (self.reading().await?, directory(), read_keys(&self.host.key_file)?.own);
        let (verdict, opened) =
            tokio::try_join!(ownership::read(self.host, &session), keys::count_opened(&session, &key))?;
        verdict.check()?;
        if opened == Some(0) {
            session
                .current(CLUSTER)
                .read(&["cat", "config"])
                .await
                .about(super::volumes::lost_content(&session))?;
        }
        verdict.claim(self.host, &session).await?;
        if opened.is_none() {
            features::require(&self.host.fleet()?.registry, GENERATIONS).await??;
            let generation = keys::begin_generation(&session, &key).await;
            session.access.extend(generation.about("cannot create the repositories for the cluster key")?);
            records::write_secret(Some(&session.access)).await?;
        }
        let path = directory.clone();
        execute(move || files::remove(&path).and_then(|()| files::create_private_directory(&path))).await?;
        let time_unix_s = now_unix_s();
        snapshots::download(self.host, &directory.join(STORE_FILE)).await?;
        snapshots::verify(directory.join(STORE_FILE)).await.about("the store's snapshot is invalid")?;
        // Whoever has this key opens the repository, so the key that a rotation brings must stay out of it.
        let mut wrapping_keys = self.host.retired_keys();
        wrapping_keys.extend([proa_machine_host::wrapping_key(&key)]);
        if read_keys(&self.host.key_file)?.own != key {
            return Err(KEY_CHANGED.into());
        }
        let catalog = Catalog {
            format: FORMAT,
            settings: self.settings.clone(),
            password: session.access.password.clone(),
            generations: session.access.generations.clone(),
            wrapping_keys,
            records: records::overview(self.host).await?.records,
            machines: save_settings(&session, &directory).await?,
            has_images: proa_image_agent::upkeep::link_all(self.host, directory.join(IMAGES_DIRECTORY))
                .await?,
        };
        save(directory.join(CATALOG_FILE), &catalog).await?;
        let password = session.access.all().pop().expect("there is a first generation").password;
        tokio::fs::write(directory.join(PASSWORD_FILE), [&password.0[..], b"\n"].concat()).await?;
        let files =
            Content { directory: &directory, live: None, run, time_unix_s, with: Vec::new(), data_id: None };
        let (saved, content) = (session.current(CLUSTER).save(&files).await?, (key.cluster(), content.1));
        if opened.is_none() || previous.content.as_ref().is_none_or(|(name, _)| *name != content.0) {
            keys::count_opened(&session, &key)
                .await?
                .filter(|count| *count > 0)
                .ok_or("the cluster key does not open the new backup")?;
            keys::retire_earlier(&session)
                .await
                .about("cannot remove the previous cluster key from the backups")?;
        }
        self.succeed(CLUSTER, &saved, |it| it.content = Some(content.clone())).await
    }
}

/// Copies the images of a snapshot to this machine.
pub async fn restore_images(origin: Origin) -> Result {
    let (session, scratch) =
        (Session::new(origin.access)?, proa_image_agent::transfer::execute(Scratch::new).await?);
    let (include, repository) =
        (format!("--include=/{IMAGES_DIRECTORY}"), session.holding(CLUSTER, &origin.snapshot)?);
    repository.restore(&origin.snapshot, &[&include], &scratch.0, || async { Ok(()) }).await?;
    proa_image_agent::upkeep::adopt_all(scratch.0.join(IMAGES_DIRECTORY)).await
}

/// Writes each machine's settings, and returns the machines. One that is down keeps those of the previous backup.
async fn save_settings(session: &Session, directory: &Path) -> Result<Vec<Machine>> {
    let cluster = connect_locally().await?;
    let (machines, mut saved) = (cluster.machines().await?, Vec::new());
    let requests = machines.iter().map(|it| cluster.on(it).get(routes::EXPORT_CONFIG, ""));
    for (machine, result) in machines.iter().zip(observe::gather(requests.collect()).await) {
        let file = settings_file(&machine.id);
        let result = match result {
            Err(error) if error.code != Code::NotFound => {
                previous_settings(session, machine).await?.ok_or(error)
            }
            result => result,
        };
        match result {
            Ok(change) => save(directory.join(file), &change).await.map(|()| saved.push(machine.clone()))?,
            Err(error) => tracing::warn!("the backup lacks the settings of {error}"),
        }
    }
    Ok(saved)
}

/// A machine's settings in the newest backup, if that has them.
async fn previous_settings(session: &Session, machine: &Machine) -> Result<Option<Change>> {
    let Some(newest) = session.snapshots(CLUSTER).await?.pop() else { return Ok(None) };
    let repository = session.holding(CLUSTER, &newest)?;
    let catalog: Catalog = repository.read_json(&["dump", &newest.id, CATALOG_FILE]).await?;
    match catalog.machines.iter().any(|it| it.id == machine.id) {
        true => repository.read_json(&["dump", &newest.id, &settings_file(&machine.id)]).await.map(Some),
        false => Ok(None),
    }
}
