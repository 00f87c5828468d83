//! Keeps secrets readable through a rotation of the cluster key.
//!
//! A machine whose keys change adds them to every envelope, and removes the keys that no live machine has any
//! more. It keeps its previous wrapping keys in a file until that is done, so no order or speed of
//! `proa-key set` loses a secret.

use std::{collections::BTreeSet, fs, path::PathBuf, time::Duration};

use proa_fleet_model::{
    registry::{Entry, PREFIX, machines_prefix},
    txn::{Guard, Op, Txn},
};

use super::{
    Error, Vault,
    keyring::{Envelope, Keyring},
};

/// The file next to the cluster key with the wrapping keys in use: a JSON object of byte arrays, by name.
pub const KEYRING_FILE: &str = "secret-keys";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Follows the key file until the task is dropped. `saved` is the file of the wrapping keys in use.
pub async fn run(vault: Vault, saved: PathBuf) {
    let read = fs::read(&saved).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
    let mut known: Keyring = read.unwrap_or_default();
    // The store may have been restored from a snapshot, so the first pass is unconditional.
    let mut synced = None;
    loop {
        if let Some(current) = Keyring::of(&vault.config).ok().filter(|it| synced.as_ref() != Some(it)) {
            let all = known.union(&current);
            let result = rewrap_all(&vault, &all, &current).await;
            let is_done = result.inspect_err(|error| tracing::debug!("cannot re-encrypt secrets: {error}"));
            synced = is_done.unwrap_or(false).then_some(current);
            let needed = synced.clone().unwrap_or(all);
            if known != needed {
                known = needed;
                save(&known, saved.clone()).await;
            }
        }
        tokio::time::sleep(proa_base::tick::until_next(POLL_INTERVAL)).await;
    }
}

async fn save(keyring: &Keyring, path: PathBuf) {
    let bytes = serde_json::to_vec(keyring).expect("a keyring has only string keys");
    let write = move || {
        let written = proa_base::file::replace_secret(&path, &bytes);
        written.inspect_err(|error| tracing::warn!("cannot write {}: {error}", path.display()))
    };
    // A hung disk must not block the runtime.
    let _ = tokio::task::spawn_blocking(write).await;
}

/// Returns `false` if another machine changed an envelope meanwhile.
async fn rewrap_all(vault: &Vault, known: &Keyring, current: &Keyring) -> Result<bool, Error> {
    // Published before the others are read, so the last machine to drop a key sees that all have.
    let key = format!("{PREFIX}keyrings/{}", vault.config.machine_id);
    let value = serde_json::to_vec(&current.names()).expect("names are strings");
    vault
        .contents
        .commit(&Txn { guards: Vec::new(), ops: vec![Op::Put { key, value, lease: None }] })
        .await?;
    let envelopes = vault.registry.read(&format!("{PREFIX}envelopes/")).await?.entries;
    if envelopes.is_empty() {
        return Ok(true);
    }
    let mut in_use = keys_in_use(vault).await?;
    in_use.extend(current.names());
    let mut is_complete = true;
    for entry in envelopes {
        match rewrap(&entry, known, current, &in_use) {
            Ok(Some(txn)) => is_complete &= vault.registry.commit(&txn).await?.is_some(),
            Ok(None) => {}
            Err(error) => tracing::warn!("cannot re-encrypt {}: {error}", entry.key),
        }
    }
    Ok(is_complete)
}

async fn keys_in_use(vault: &Vault) -> Result<BTreeSet<String>, Error> {
    let alive = vault.registry.keys(&machines_prefix()).await?;
    let prefix = format!("{PREFIX}keyrings/");
    let keyrings = vault.contents.read(&prefix).await?.entries.into_iter();
    let keyrings =
        keyrings.filter(|entry| alive.contains(&entry.key.replacen(&prefix, &machines_prefix(), 1)));
    Ok(keyrings
        .flat_map(|entry| serde_json::from_slice::<Vec<String>>(&entry.value).unwrap_or_default())
        .collect())
}

fn rewrap(
    entry: &Entry,
    known: &Keyring,
    current: &Keyring,
    in_use: &BTreeSet<String>,
) -> Result<Option<Txn>, Error> {
    let id = entry.key.rsplit('/').next().and_then(|id| id.parse().ok()).ok_or(Error::Corrupt)?;
    let old: Envelope = serde_json::from_slice(&entry.value).map_err(|_| Error::Corrupt)?;
    let mut new = old.clone();
    // Accepting machines without a key must not expose what is already encrypted.
    new.wrap(&id, &old.unwrap_key(&id, known)?, &current.without_public())?;
    new.keys.retain(|name, _| in_use.contains(name));
    let guards = vec![Guard::ModRevision(entry.key.clone(), entry.mod_revision)];
    Ok((new != old).then(|| Txn { guards, ops: vec![new.put(&id)] }))
}
