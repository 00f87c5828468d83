//! Backups on the machines, and backup directories on the operator's computer.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use proa_backup_model::manifest::{Archive, FORMAT, MANIFEST, Manifest};
use proa_backup_model::routes;
use proa_base::percent::component;
use proa_machine_api::inventory::{Machine, replicas};
use proa_machine_api::route::{Route, Stream};
use proa_machine_api::status::{Backup, Report, reachable};
use proa_machine_api::{About, Code, Error, Result};
use proa_machine_client::{Cluster, observe, say, wire};

use crate::export::{Consistency, Export};

/// Creates a backup on each machine that keeps them, and returns one.
///
/// # Errors
/// None of them succeeded.
pub async fn create(cluster: &Cluster) -> Result<(Machine, Backup)> {
    let (machines, mut last) = (cluster.machines().await?, Err(Error::from("no machine keeps backups")));
    for machine in replicas(&machines) {
        match cluster.on(machine).call(routes::CREATE_BACKUP, "", &()).await {
            Ok(backup) => {
                say(format!("{}: created and verified backup {}", machine.name, backup.name));
                last = Ok((machine.clone(), backup));
            }
            Err(error) if error.code == Code::Denied => return Err(error),
            Err(error) => {
                eprintln!("warning: {error}");
                last = last.or(Err("no machine could create a backup".into()));
            }
        }
    }
    last
}

/// The snapshot with this name, and its machine.
pub fn find(reports: &[Report], name: &str) -> Result<(Machine, Backup)> {
    let found = reachable(reports).find_map(|(it, status)| {
        Some((it.clone(), status.backups.iter().find(|it| it.name == name)?.clone()))
    });
    found.ok_or_else(|| format!("{name} is neither a file nor a backup in proactl backup list").into())
}

/// Saves a snapshot, by default a new one, and optionally all volumes.
///
/// # Errors
/// The directory is in use, or a download fails.
pub async fn save(
    cluster: &Cluster,
    path: &Path,
    name: Option<&str>,
    volumes: Option<Consistency>,
    consent: proa_machine_client::Consent,
) -> Result {
    let mut directory = Directory::create(path)?;
    let export = match volumes {
        Some(consistency) => Some(Export::plan_all(cluster, consistency).await?),
        None => None,
    };
    if let Some(export) = &export
        && !export.is_approved(cluster, consent)?
    {
        return Ok(());
    }
    let (machine, backup) = match name {
        Some(name) => find(&observe::all(cluster).await?, name)?,
        None => create(cluster).await?,
    };
    directory.manifest.store =
        Some(directory.download(cluster.on(&machine), routes::READ_BACKUP, &backup.name, "store.db").await?);
    directory.manifest.created_unix_s = Some(backup.created_unix_s);
    directory.manifest.key = backup.key;
    let images = directory.download_images(cluster.on(&machine)).await;
    let Some(export) = export else { return directory.finish().and(images) };
    let omitted = export.run(cluster, &mut directory).await;
    omitted
        .iter()
        .for_each(|(volume, error)| eprintln!("warning: {} is not in the backup: {error}", volume.name));
    directory.finish()?;
    // The copies of a global service on lost machines, and data that nothing uses, must not fail every backup.
    match omitted
        .iter()
        .filter(|(it, _)| !it.users.is_empty() && (!it.per_machine || (it.available && it.stack.is_some())))
        .count()
    {
        0 => images,
        count => Err(format!("the backup can be restored, but lacks {count} of the volumes in use").into()),
    }
}

/// A backup directory.
pub struct Directory {
    path: PathBuf,
    pub(crate) manifest: Manifest,
}

impl Directory {
    /// Marks a directory as unfinished, so that a later run may overwrite its files.
    pub const UNFINISHED: &str = "unfinished";

    pub(crate) fn create(path: &Path) -> Result<Self> {
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path).about(path.display())?;
        if path.read_dir()?.next().is_some() && !path.join(Self::UNFINISHED).exists() {
            return Err(format!("{} is not empty; specify a new directory", path.display()).into());
        }
        std::fs::write(path.join(Self::UNFINISHED), "").about(path.display())?;
        Ok(Self {
            path: std::path::absolute(path)?,
            manifest: Manifest { format: FORMAT, ..Manifest::default() },
        })
    }

    pub(crate) async fn download(
        &self,
        peer: proa_machine_client::Peer<'_>,
        route: Route<(), Stream>,
        object: &str,
        file: &str,
    ) -> Result<Archive> {
        let body = peer.open(route, &component(object)).await?.into_body();
        Ok(Archive { sha256: wire::save(body, &self.path.join(file), 0o600).await?, file: file.to_owned() })
    }

    /// Saves the images in use. One that is lost does not keep the others out.
    async fn download_images(&mut self, peer: proa_machine_client::Peer<'_>) -> Result {
        let listed = peer.get(routes::IMAGES, "").await?;
        let mut result = Ok(());
        for image in listed.iter().filter(|it| it.is_needed()) {
            let download = async {
                for digest in peer.call(routes::KEEP_IMAGE, image.id.as_str(), &()).await?.blobs() {
                    if self.manifest.images.iter().all(|it| it.sha256 != digest.as_str()) {
                        let archive = self
                            .download(peer, routes::READ_BLOB, digest.as_str(), &format!("image-{digest}"))
                            .await?;
                        if archive.sha256 != digest.as_str() {
                            return Err(Error::from(format!("the blob {digest:.12} is damaged")));
                        }
                        self.manifest.images.push(archive);
                    }
                }
                Ok(())
            };
            result = result.and(
                download.await.about(format!("the backup can be restored, but lacks image {:.12}", image.id)),
            );
        }
        result
    }

    /// Removes the exports after the first `count`.
    pub fn discard_volumes_after(&mut self, count: usize) {
        let archives = self.manifest.volumes.drain(count..).filter_map(|it| it.archive);
        archives.for_each(|it| drop(wire::Temporary(self.path.join(it.file))));
    }

    pub(crate) fn finish(self) -> Result {
        proa_base::file::replace_secret(
            &self.path.join(MANIFEST),
            &serde_json::to_vec_pretty(&self.manifest)?,
        )
        .about(self.path.display())?;
        std::fs::remove_file(self.path.join(Self::UNFINISHED))?;
        say(format!("Saved to {}", self.path.display()));
        Ok(())
    }

    /// Reads the manifest and verifies all files. Their names become full paths.
    pub fn read(path: &Path) -> Result<Manifest> {
        let file = path.join(MANIFEST);
        let bytes = std::fs::read(&file)
            .about(format!("{} is not a complete backup or export: {MANIFEST}", path.display()))?;
        let mut manifest: Manifest =
            serde_json::from_str(&proa_base::text::decode_any(&bytes)).about(file.display())?;
        if manifest.format != FORMAT {
            return Err(
                format!("{} has format {}, expected {FORMAT}", file.display(), manifest.format).into()
            );
        }
        for archive in manifest
            .volumes
            .iter_mut()
            .filter_map(|it| it.archive.as_mut())
            .chain(&mut manifest.store)
            .chain(&mut manifest.images)
        {
            archive.file = path.join(&archive.file).display().to_string();
            if wire::digest(archive.file.as_ref())? != archive.sha256 {
                return Err(format!(
                    "{} is damaged: its checksum differs from the one in {MANIFEST}",
                    archive.file
                )
                .into());
            }
        }
        Ok(manifest)
    }
}
