//! Encrypted values in the store, and their delivery to units.
//!
//! Each value has a random key of its own. The registry holds that key in an envelope, wrapped under every
//! cluster key in use. The ciphertext is outside the registry, which the engine keeps in memory.
//!
//! Secrets have random IDs. The API detects a change by decrypting, because a hash would let viewers guess
//! passwords, and a keyed one would change with the cluster key.

pub mod delivery;
pub mod keyring;
pub mod rotation;

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use proa_base::random::random;
use proa_fleet_model::registry::{Key, PREFIX};
use proa_fleet_model::service::records::{CatalogKey, SecretId};
use proa_fleet_model::txn::{MAX_TXN_OPS, Op, Txn};
use proa_key::CipherKey;
use proa_transport::tls::TlsError;

use crate::{config::Config, store::Store};
use keyring::Envelope;
pub use keyring::Keyring;

/// The ciphertexts' prefix in the store. The registry's own prefix follows it.
const VAULT_PREFIX: &str = "/proa/secrets";
/// The store accepts requests of 1.5 MiB.
const CHUNK_BYTES: usize = 1 << 20;
/// A ciphertext is written before its envelope, so it is garbage only if it has had none for this long.
const COLLECTION_INTERVAL: Duration = Duration::from_secs(600);

/// The reason why a value cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The store has failed.
    #[error(transparent)]
    Store(#[from] proa_etcd_client::Error),
    /// The cluster key cannot be read.
    #[error(transparent)]
    Key(#[from] TlsError),
    /// A local operation has failed.
    #[error(transparent)]
    System(#[from] io::Error),
    /// The ciphertext is missing or does not decrypt.
    #[error("its value is missing from the store or corrupt")]
    Corrupt,
    /// The machine has none of the keys with these names.
    #[error(
        "it is encrypted under the cluster key {0}, which this machine lacks; add that key with proa-key set"
    )]
    UnknownKey(String),
}

/// Access to the encrypted values of one cluster.
#[derive(Clone)]
pub struct Vault {
    registry: Store,
    /// Holds `values/<id>/<chunk>` and `keyrings/<machine>`.
    contents: Store,
    config: Arc<Config>,
}

impl Vault {
    /// The values of a registry, with the keys of this machine.
    pub fn new(registry: Store, config: Arc<Config>) -> Self {
        Self { contents: registry.under(VAULT_PREFIX), registry, config }
    }

    /// Whether a new value can be read only with the cluster key.
    pub fn encrypts(&self) -> Result<bool, Error> {
        Ok(Keyring::of(&self.config)?.is_secret())
    }

    /// Stores a value. The caller must commit the returned envelope together with a reference to the ID.
    pub async fn seal(&self, value: &[u8]) -> Result<(SecretId, Op), Error> {
        let id: SecretId =
            format!("{:032x}", u128::from_be_bytes(random()?)).parse().expect("hex is a valid name");
        let key = CipherKey(random()?);
        let mut envelope = Envelope::default();
        envelope.wrap(&id, &key, &Keyring::of(&self.config)?)?;
        for (index, chunk) in key.encrypt(random()?, id.as_str(), value).chunks(CHUNK_BYTES).enumerate() {
            let put = Op::Put { key: chunk_key(&id, index), value: chunk.to_vec(), lease: None };
            self.contents.commit(&Txn { guards: Vec::new(), ops: vec![put] }).await?;
            envelope.chunks += 1;
        }
        let put = envelope.put(&id);
        Ok((id, put))
    }

    /// Reads and decrypts a value.
    pub async fn open(&self, id: &SecretId) -> Result<Vec<u8>, Error> {
        let entry = self.registry.get(&envelope_key(id)).await?.ok_or(Error::Corrupt)?;
        let envelope: Envelope = serde_json::from_slice(&entry.value).map_err(|_| Error::Corrupt)?;
        let key = envelope.unwrap_key(id, &Keyring::of(&self.config)?)?;
        let mut message = Vec::new();
        for index in 0..envelope.chunks {
            let chunk = self.contents.read(&chunk_key(id, index)).await?.entries.pop();
            message.extend(chunk.ok_or(Error::Corrupt)?.value);
        }
        key.decrypt(id.as_str(), &message).ok_or(Error::Corrupt)
    }

    /// Deletes ciphertexts without an envelope, which nobody can decrypt, until the task is dropped. Several
    /// machines may do this at the same time.
    pub async fn collect_garbage(&self) {
        let mut suspects = BTreeSet::new();
        loop {
            tokio::time::sleep(COLLECTION_INTERVAL).await;
            if let Err(error) = self.sweep(&mut suspects).await {
                tracing::debug!("cannot delete unused secret values: {error}");
            }
        }
    }

    /// Deletes the `suspects` that still have no envelope, and replaces them with all such ciphertexts.
    pub async fn sweep(&self, suspects: &mut BTreeSet<String>) -> Result<(), Error> {
        let mut orphans = self.contents.keys(&format!("{PREFIX}values/")).await?;
        let envelopes = self.registry.keys(&format!("{PREFIX}envelopes/")).await?;
        let id = |chunk: &str| chunk.rsplit('/').nth(1)?.parse().ok();
        orphans
            .retain(|chunk| id(chunk).is_some_and(|id| !envelopes.contains(&envelope_key(&id).to_string())));
        let deletes: Vec<Op> =
            orphans.intersection(suspects).map(|key| Op::Delete { key: key.clone() }).collect();
        for ops in deletes.chunks(MAX_TXN_OPS) {
            self.contents.commit(&Txn { guards: Vec::new(), ops: ops.to_vec() }).await?;
        }
        *suspects = orphans;
        Ok(())
    }
}

fn envelope_key(id: &SecretId) -> Key {
    CatalogKey::Envelope(id.clone()).into()
}

fn chunk_key(id: &SecretId, index: usize) -> String {
    format!("{PREFIX}values/{id}/{index:04}")
}
