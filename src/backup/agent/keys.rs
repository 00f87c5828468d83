//! The cluster key's access to the backups, and the generations of repositories.

use proa_backup_model::records::Catalog;
use proa_backup_model::restic::{Key, cluster_keys};
use proa_backup_model::target::Generation;
use proa_backup_model::{CATALOG_FILE, CLUSTER, FORMAT};
use proa_base::secret::SecretBytes;
use proa_key::ClusterKey;
use proa_machine_api::{Code, Error, Result};
use proa_machine_client::random_id;
use serde_json::Value;

use super::repository::{Repository, Session};

/// The password that a cluster key is: the first line of its file.
fn password(key: &ClusterKey) -> SecretBytes {
    SecretBytes(key.reveal().into_bytes())
}

pub fn new_password() -> Result<SecretBytes> {
    Ok(SecretBytes((random_id()? + &random_id()?).into_bytes()))
}

/// The number of the cluster's snapshots that `key` alone opens in the current generation; `None` if it opens nothing.
pub async fn count_opened(session: &Session, key: &ClusterKey) -> Result<Option<usize>> {
    match session.current(CLUSTER).with_password(password(key)).snapshots().await {
        Err(error) if error.code == Code::Unauthenticated => Ok(None),
        result => result.map(|all| Some(all.len())),
    }
}

/// Creates a generation's repository for the cluster. The key opens it from the start, so an interrupted attempt can be
/// repeated.
pub async fn initialize(session: &Session, generation: Generation, key: &ClusterKey) -> Result {
    let file = session.write("new-password", &generation.password.0)?;
    let repository = session.repository_of(generation, CLUSTER).with_password(password(key));
    if repository.read_if_exists::<Value>(&["cat", "config"]).await?.is_none() {
        repository.run(&["init"]).await?;
    }
    repository.run(&["key", "add", "--user", "proad", "--new-password-file", &file.to_string_lossy()]).await
}

async fn newest_catalog(repository: &Repository<'_>) -> Result<Option<Catalog>> {
    let Some(newest) = repository.snapshots().await?.pop() else { return Ok(None) };
    let catalog: Catalog = repository.read_json(&["dump", &newest.id, CATALOG_FILE]).await?;
    match catalog.format {
        FORMAT => Ok(Some(catalog)),
        other => {
            Err(format!("the backups have format {other}, expected {FORMAT}; update the machines").into())
        }
    }
}

/// The newest catalog that a key opens; `None` if the target has no backup.
pub async fn read_catalog(session: &Session, key: &ClusterKey) -> Result<Option<Catalog>> {
    for prefix in [Generation::prefix_of(&key.cluster()), String::new()] {
        match newest_catalog(&session.repository_of(Generation { prefix, password: password(key) }, CLUSTER))
            .await
        {
            Ok(None) => {}
            Err(error) if error.code == Code::Unauthenticated => {
                return Err(Error::from(format!(
                    "the cluster key {} does not open the backups at {}; pass the key of their cluster's last \
                     backup with --key-file FILE, or choose another path for new backups",
                    key.cluster(),
                    session.access.target.location
                )));
            }
            result => return result,
        }
    }
    Ok(None)
}

/// The newest catalog in a key's own generation.
///
/// # Errors
/// A later key has replaced it there. Whoever has that key knows the generation's password, so it cannot be continued.
pub async fn own_catalog(session: &Session, key: &ClusterKey) -> Result<Option<Catalog>> {
    let generation = Generation { prefix: Generation::prefix_of(&key.cluster()), password: password(key) };
    newest_catalog(&session.repository_of(generation, CLUSTER)).await.map_err(|error| match error.code {
        Code::Unauthenticated => {
            "another key has replaced this cluster's at the target; first run proactl key rotate".into()
        }
        _ => error,
    })
}

/// Creates the generation for a key, or finds those that the cluster has lost track of.
pub async fn begin_generation(session: &Session, key: &ClusterKey) -> Result<Vec<Generation>> {
    if let Some(catalog) = own_catalog(session, key).await? {
        return Ok(catalog.generations);
    }
    let generation = Generation { prefix: Generation::prefix_of(&key.cluster()), password: new_password()? };
    initialize(session, generation.clone(), key).await.map(|()| vec![generation])
}

/// Removes the earlier cluster keys, so that a restore with one fails instead of taking outdated backups for the newest.
pub async fn retire_earlier(session: &Session) -> Result {
    for repository in session.repositories(CLUSTER).iter().rev().skip(1) {
        let keys: Vec<Key> = repository.read_if_exists(&["key", "list", "--json"]).await?.unwrap_or_default();
        for id in cluster_keys(&keys) {
            repository.run(&["key", "remove", id]).await?;
        }
    }
    Ok(())
}
