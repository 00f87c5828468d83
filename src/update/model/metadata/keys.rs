//! The keys that sign releases, and how one set of them hands over to the next.
//!
//! Release keys are in daily use. A set with root keys, which stay offline, is replaced only with the signature
//! of one of those. A set without any, as Proa 0.2 made them, is replaced by its release keys.
//!
//! Proa 0.2 ignores the root keys and the payload key, and drops them from the set that it stores.

use super::{Envelope, KEYS_MAX, Refusal, at_most, bad, parse_signed};
use crate::hash::{Sha256, hex, unhex};
use crate::payload::rsa::PublicKey;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use ring::signature::{ED25519, UnparsedPublicKey};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt};

/// What a key set says it is.
const TYPE: &str = "proa-keys";

/// An Ed25519 public key. Its text form is base64.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ReleaseKey(pub [u8; 32]);

impl ReleaseKey {
    /// The short name that signatures give it.
    pub fn id(&self) -> KeyId {
        let mut id = [0; 8];
        id.copy_from_slice(&Sha256::of(&self.0).0[..8]);
        KeyId(id)
    }

    fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        UnparsedPublicKey::new(&ED25519, &self.0).verify(message, signature).is_ok()
    }
}

impl TryFrom<String> for ReleaseKey {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let bytes = STANDARD.decode(text).ok().and_then(|bytes| bytes.try_into().ok());
        bytes.map(Self).ok_or("a key must be 32 bytes in base64")
    }
}

impl From<ReleaseKey> for String {
    fn from(key: ReleaseKey) -> Self {
        STANDARD.encode(key.0)
    }
}

impl fmt::Debug for ReleaseKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "key {}", hex(&self.id().0))
    }
}

/// The first 8 bytes of the SHA-256 of a key: says which key to try, proves nothing.
/// Its text form is 16 lower-case hex digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct KeyId(pub [u8; 8]);

impl TryFrom<String> for KeyId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let bytes = unhex(&text).and_then(|bytes| bytes.try_into().ok());
        bytes.map(Self).ok_or("a key ID must be 16 lowercase hexadecimal digits")
    }
}

impl From<KeyId> for String {
    fn from(id: KeyId) -> Self {
        hex(&id.0)
    }
}

/// The keys of one epoch, of which `threshold` have to agree.
///
/// A machine starts with the set in its image, which nothing signs but the image,
/// and keeps the newest that it accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename = "proa-keys")]
pub struct KeySet {
    /// Counts the sets; each is followed by the next number.
    pub epoch: u64,
    /// How many keys have to sign, 1..=the number of keys.
    pub threshold: usize,
    /// The keys, all different, 1..=[`KEYS_MAX`].
    pub keys: Vec<ReleaseKey>,
    /// The keys of which any one can sign the next set. They sign nothing else.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub root_keys: Vec<ReleaseKey>,
    /// The RSA key of payloads, as DER in base64. It takes the place of the one in the image, so that a lost
    /// key can be replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload_key: Option<String>,
}

impl KeySet {
    /// Reads a set: the content of `/usr/share/proa/keys.json`, or what a link of
    /// the chain signs.
    ///
    /// # Errors
    /// [`Refusal::BadForm`] when it is none or could never be satisfied.
    pub fn parse(bytes: &[u8]) -> Result<Self, Refusal> {
        at_most("key set size in bytes", bytes.len(), super::ENVELOPE_BYTES_MAX)?;
        let set: Self = parse_signed(bytes, "key set", TYPE)?;
        at_most("keys", set.keys.len(), KEYS_MAX)?;
        let ids: BTreeSet<KeyId> = set.keys.iter().map(ReleaseKey::id).collect();
        if ids.len() != set.keys.len() {
            return Err(bad("key set")("it contains a duplicate key".to_owned()));
        }
        if !(1..=ids.len()).contains(&set.threshold) {
            return Err(bad("key set")(format!(
                "invalid threshold of {} for {} keys",
                set.threshold,
                ids.len()
            )));
        }
        at_most("root keys", set.root_keys.len(), KEYS_MAX)?;
        if set.root_keys.iter().any(|root| set.keys.contains(root)) {
            return Err(bad("key set")("a root key is also a release key".to_owned()));
        }
        set.payload_key()?;
        Ok(set)
    }

    /// The key that signs payloads, if the set names one.
    ///
    /// # Errors
    /// [`Refusal::BadForm`] if it is not an RSA key.
    pub fn payload_key(&self) -> Result<Option<PublicKey>, Refusal> {
        let wrong = |error: &dyn fmt::Display| bad("payload key")(error.to_string());
        let Some(text) = &self.payload_key else { return Ok(None) };
        let der = STANDARD.decode(text).map_err(|error| wrong(&error))?;
        PublicKey::from_der(&der).map(Some).map_err(|error| wrong(&error))
    }

    /// The hash of the whole set, which an operator compares with the publisher's.
    pub fn fingerprint(&self) -> Sha256 {
        Sha256::of(&self.render())
    }

    /// The set to trust, given this one from the image and the one that was last accepted.
    ///
    /// A stored set without root keys never replaces one with them: Proa 0.2 has stored it.
    #[must_use]
    pub fn or_newer(self, stored: Option<&Self>) -> Self {
        let keeps_root = |stored: &Self| self.root_keys.is_empty() || !stored.root_keys.is_empty();
        stored.filter(|it| it.epoch > self.epoch && keeps_root(it)).cloned().unwrap_or(self)
    }

    /// The bytes to sign, or to put into an image.
    pub fn render(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("text and numbers always have a JSON form")
    }

    /// Checks that enough different keys of this set signed `envelope`.
    ///
    /// Signatures by unknown keys do not count and do no harm: a set of the chain
    /// is signed by the keys of two sets.
    ///
    /// # Errors
    /// [`Refusal::WrongKey`], [`Refusal::NotEnoughSignatures`].
    pub fn check(&self, envelope: &Envelope) -> Result<(), Refusal> {
        let of_signature = |id| self.keys.iter().find(|key| key.id() == id);
        let (mut known, mut valid) = (false, BTreeSet::new());
        for signature in envelope.signatures.iter().take(KEYS_MAX) {
            let Some(key) = of_signature(signature.key) else { continue };
            known = true;
            if key.verifies(&envelope.signed, &signature.signature) {
                valid.insert(key);
            }
        }
        match (known, valid.len() >= self.threshold) {
            (_, true) => Ok(()),
            (false, false) => Err(Refusal::WrongKey),
            (true, false) => Err(Refusal::NotEnoughSignatures { valid: valid.len(), needed: self.threshold }),
        }
    }

    fn is_signed_by_root(&self, envelope: &Envelope) -> bool {
        let root = Self { threshold: 1, keys: self.root_keys.clone(), ..self.clone() };
        root.check(envelope).is_ok()
    }

    /// Checks that `envelope`, which holds the set `next`, is signed by the keys that may replace this set.
    fn check_successor(&self, next: &Self, envelope: &Envelope) -> Result<(), Refusal> {
        if self.root_keys.is_empty() {
            self.check(envelope)?;
        } else if !self.is_signed_by_root(envelope) {
            self.check(envelope)?;
            return Err(Refusal::NotSignedByRoot { epoch: next.epoch });
        } else if next.root_keys.is_empty() {
            return Err(bad("key set")("it has no root key, although its predecessor has one".to_owned()));
        }
        if !next.root_keys.is_empty() && !next.is_signed_by_root(envelope) {
            return Err(bad("key set")("none of its own root keys has signed it".to_owned()));
        }
        next.check(envelope)
    }

    /// The set at the end of `chain`, which this one leads to.
    ///
    /// Links of this epoch and earlier ones are passed over: the chain is the same
    /// for all machines. Each further one must be of the next epoch, signed by a root
    /// key of the set before it (without one, by enough of its release keys), and by
    /// its own keys, which shows that those keys are there.
    ///
    /// # Errors
    /// [`Refusal`] of the first link that does not follow.
    pub fn advance(&self, chain: &[Envelope]) -> Result<Self, Refusal> {
        let mut trusted = self.clone();
        for envelope in chain {
            let next = Self::parse(&envelope.signed)?;
            // Proa 0.2 has stored this very set without its root keys.
            let is_restored = !next.root_keys.is_empty()
                && trusted == Self { root_keys: Vec::new(), payload_key: None, ..next.clone() };
            if next.epoch <= trusted.epoch && !is_restored {
                continue;
            }
            if next.epoch - trusted.epoch > 1 {
                return Err(Refusal::KeyGap { epoch: next.epoch, trusted: trusted.epoch });
            }
            trusted.check_successor(&next, envelope)?;
            trusted = next;
        }
        Ok(trusted)
    }
}
