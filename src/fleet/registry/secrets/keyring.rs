//! A machine's wrapping keys, and the envelopes that they open.

use std::collections::{BTreeMap, BTreeSet};

use proa_base::random::random;
use proa_fleet_model::{service::container::SecretBytes, service::records::SecretId, txn::Op};
use proa_key::CipherKey;
use proa_transport::tls::read_keys;
use serde::{Deserialize, Serialize};

use super::{Error, envelope_key};
use crate::config::Config;

/// The public wrapping key of a cluster that has machines without a cluster key.
const NO_KEY: (&str, [u8; 32]) = ("none", [0; 32]);

/// Wrapping keys, by the names that `proa-key status` prints.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keyring(BTreeMap<String, [u8; 32]>);

impl Keyring {
    /// The keys that this machine trusts now.
    pub fn of(config: &Config) -> Result<Self, Error> {
        let keys = config.pass.as_ref().map(|pass| read_keys(pass.file())).transpose()?;
        let secret = keys.iter().flat_map(|keys| keys.all()).map(|key| (key.cluster(), key.wrapping_key().0));
        let public =
            keys.as_ref().is_none_or(|keys| keys.takes_open).then(|| (NO_KEY.0.to_owned(), NO_KEY.1));
        Ok(Self(secret.chain(public).collect()))
    }

    /// Whether all its keys are secret, as they are in an authenticated cluster.
    pub fn is_secret(&self) -> bool {
        !self.0.contains_key(NO_KEY.0)
    }

    /// A copy without the public stand-in for a key.
    pub fn without_public(&self) -> Self {
        Self(self.0.clone().into_iter().filter(|(name, _)| name != NO_KEY.0).collect())
    }

    /// Encrypts a local file, under a secret key if there is one.
    pub fn encrypt(&self, context: &str, plaintext: &[u8]) -> std::io::Result<Vec<u8>> {
        let key = self.without_public().0.into_values().next().unwrap_or(NO_KEY.1);
        Ok(CipherKey(key).encrypt(random()?, context, plaintext))
    }

    /// Decrypts a local file with any of the keys.
    pub fn decrypt(&self, context: &str, message: &[u8]) -> Option<Vec<u8>> {
        self.0.values().find_map(|key| CipherKey(*key).decrypt(context, message))
    }

    /// The names of its keys.
    pub fn names(&self) -> BTreeSet<String> {
        self.0.keys().cloned().collect()
    }

    /// The keys of both.
    pub fn union(&self, other: &Self) -> Self {
        Self(self.0.clone().into_iter().chain(other.0.clone()).collect())
    }
}

/// The registry record of one encrypted value.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The value's key, encrypted under each wrapping key.
    pub keys: BTreeMap<String, SecretBytes>,
    /// The number of pieces of the ciphertext.
    pub chunks: usize,
}

impl Envelope {
    /// Adds the keyring's keys that are missing.
    pub fn wrap(&mut self, id: &SecretId, key: &CipherKey, keyring: &Keyring) -> Result<(), Error> {
        for (name, wrapping) in &keyring.0 {
            let wrapped = CipherKey(*wrapping).encrypt(random()?, id.as_str(), &key.0);
            self.keys.entry(name.clone()).or_insert(SecretBytes(wrapped));
        }
        Ok(())
    }

    /// Decrypts the value's key. It fails if the keyring has none of the wrapping keys.
    pub fn unwrap_key(&self, id: &SecretId, keyring: &Keyring) -> Result<CipherKey, Error> {
        let mut candidates = keyring.0.iter().map(|(name, key)| (name.as_str(), *key)).chain([NO_KEY]);
        let key = candidates.find_map(|(name, wrapping)| {
            CipherKey(wrapping).decrypt(id.as_str(), &self.keys.get(name)?.0)?.try_into().ok()
        });
        let unknown = || Error::UnknownKey(self.keys.keys().cloned().collect::<Vec<_>>().join(" or "));
        key.map(CipherKey).ok_or_else(unknown)
    }

    /// The operation that stores this envelope.
    pub fn put(&self, id: &SecretId) -> Op {
        let value = serde_json::to_vec(self).expect("an envelope has only string keys");
        Op::Put { key: envelope_key(id).to_string(), value, lease: None }
    }
}
