//! The backup of the store and the machines' settings, and the cluster key's access to it.

use std::path::{Path, PathBuf};

use proa_admin_client::{About, Result, observe};
use proa_admin_model::restic::records::{Catalog, Record};
use proa_admin_model::restic::{
    CATALOG_FILE, CLUSTER, FORMAT, IMAGES_DIRECTORY, PASSWORD_FILE, STORE_FILE, api::Origin, plan,
    settings_file,
};
use proa_admin_model::{config::Change, inventory::Machine, route::Route};
use proa_base::secret::SecretBytes;
use proa_fleet_model::cluster::Cluster;
use proa_key::ClusterKey;
use proa_net::tls::read_keys;
use proa_volume_executor::files;
use serde_json::Value;

use super::repository::{Content, HOST, Repository, Session};
use super::{Cause, Job, WORK_DIRECTORY, locks, now_unix_s, records};
use crate::daemon::{Daemon, connect_locally};
use crate::system::save;
use crate::volumes::execute;
use crate::{backups, images, keys};
use proa_fleet_container::images::blobs::Scratch;

/// The password that a cluster key is: the first line of its file.
pub fn password(key: &ClusterKey) -> SecretBytes {
    SecretBytes(key.reveal().into_bytes())
}

/// The value for [`Record::content`].
pub fn content(daemon: &Daemon, cluster: &Cluster, groups: &[plan::Group]) -> Result<(String, String)> {
    Ok((read_keys(&daemon.key_file)?.own.cluster(), plan::fingerprint(cluster, groups)))
}

pub fn directory() -> PathBuf {
    Path::new(WORK_DIRECTORY).join(CLUSTER)
}

impl Job<'_> {
    pub async fn back_up_cluster(&self, cause: Cause) -> Result {
        let work = async {
            let registry = self.daemon.fleet()?.registry.read_cluster().await?.0;
            let content = content(self.daemon, &registry, &plan::groups(&registry))?;
            let record = self.records.update(CLUSTER, |it| it.every_s = self.settings.every_s).await?;
            if cause == Cause::Schedule && record.due_unix_s(Some(&content), now_unix_s()) > now_unix_s() {
                return Ok(());
            }
            self.attempt(&[CLUSTER], |run, _| self.save_cluster(run, &record, content)).await
        };
        let result = locks::holding(self.daemon, CLUSTER, work).await;
        result.and(execute(|| files::remove(&directory())).await)
    }

    async fn save_cluster(&self, run: u64, previous: &Record, content: (String, String)) -> Result {
        let (session, directory, key) =
            (self.session().await?, directory(), read_keys(&self.daemon.key_file)?.own);
        let repository = session.repository(CLUSTER);
        if previous.content.as_ref().is_none_or(|(name, _)| *name != key.cluster()) {
            replace_key(&session, &key).await.about("cannot add the cluster key to the backups")?;
        }
        let path = directory.clone();
        execute(move || files::remove(&path).and_then(|()| files::create_private_directory(&path))).await?;
        let time_unix_s = now_unix_s();
        backups::download(self.daemon, &directory.join(STORE_FILE)).await?;
        backups::verify(directory.join(STORE_FILE)).await.about("the store's snapshot is invalid")?;
        let catalog = Catalog {
            format: FORMAT,
            settings: self.settings.clone(),
            password: session.access.password.clone(),
            wrapping_keys: keys::wrapping_keys(self.daemon)?,
            records: records::overview(self.daemon).await?.records,
            machines: save_settings(repository, &directory).await?,
            has_images: images::upkeep::link_all(self.daemon, directory.join(IMAGES_DIRECTORY)).await?,
        };
        save(directory.join(CATALOG_FILE), &catalog).await?;
        tokio::fs::write(directory.join(PASSWORD_FILE), [&catalog.password.0[..], b"\n"].concat()).await?;
        let files = Content { directory: &directory, live: None, run, time_unix_s, with: Vec::new() };
        let (saved, content) = (repository.save(&files).await?, (key.cluster(), content.1));
        self.succeed(CLUSTER, &saved, |it| it.content = Some(content.clone())).await
    }
}

/// Copies the images of a snapshot to this machine.
pub async fn restore_images(origin: Origin) -> Result {
    let (session, scratch) =
        (Session::reading(origin.access)?, images::transfer::execute(Scratch::new).await?);
    let (include, target) =
        (format!("--include=/{IMAGES_DIRECTORY}"), format!("--target={}", scratch.0.display()));
    session.repository(CLUSTER).read(&["restore", &include, &target, &origin.snapshot.id]).await?;
    images::upkeep::adopt_all(scratch.0.join(IMAGES_DIRECTORY)).await
}

/// Writes each machine's settings, and returns the machines. One that is down keeps those of the previous backup.
async fn save_settings(repository: Repository<'_>, directory: &Path) -> Result<Vec<Machine>> {
    let cluster = connect_locally().await?;
    let (machines, mut saved) = (cluster.machines().await?, Vec::new());
    let requests = machines.iter().map(|it| cluster.on(it).get::<Change>(Route::ExportConfig, ""));
    for (machine, result) in machines.iter().zip(observe::gather(requests.collect()).await) {
        let file = settings_file(&machine.id);
        let result = match result {
            Err(error) if error.status != 404 => {
                repository.read_json(&["dump", "latest", &file]).await.or(Err(error))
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

/// Makes `key` the only cluster key that opens the backups. Passwords that users have added stay.
async fn replace_key(session: &Session, key: &ClusterKey) -> Result {
    let (repository, user) = (session.repository(CLUSTER), format!("cluster-key-{}", key.cluster()));
    let mut own: Vec<Value> = repository.read_json(&["key", "list", "--json"]).await?;
    own.retain(|it| {
        it["current"] == false && it["hostName"].as_str().is_some_and(|host| host.starts_with(HOST))
    });
    if own.iter().all(|it| it["userName"] != user.as_str()) {
        add_password(repository, session, &user, &password(key)).await?;
    }
    for old in own.iter().filter(|it| it["userName"] != user.as_str()) {
        repository.run(&["key", "remove", old["id"].as_str().unwrap_or_default()]).await?;
    }
    Ok(())
}

pub async fn add_password(
    repository: Repository<'_>,
    session: &Session,
    user: &str,
    password: &SecretBytes,
) -> Result {
    let file = session.write("new-password", &password.0)?;
    repository.run(&["key", "add", "--user", user, "--new-password-file", &file.to_string_lossy()]).await
}
