//! The identities that outlast a rotation of the cluster key.
//!
//! Whoever knows the old key can sign any certificate with it, so machines stop trusting its CA. They accept single
//! certificates by their fingerprints instead. Those clients still trust only the old CA, so machines add a chain of
//! cross-signed CA certificates to their own.
//!
//! Both are entries of the revocation list, which every daemon follows and caches. Each names the key for which it was
//! written, and so ends with that key.

use std::collections::BTreeMap;

use data_encoding::BASE64;

use crate::{Authority, ClusterKey, ShutOut};

/// The start of all of these entries' names. `KEY:identity:FINGERPRINT` or `KEY:ca:SIGNER:CERTIFICATE` follows.
pub const PREFIX: &str = "kept:";
/// The rotations that an identity can outlast. rustls follows at most six intermediate certificates.
pub const MAX_ROTATIONS: usize = 6;

/// A CA certificate that the CA of an earlier key has signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CrossSigned {
    /// The name of that key.
    pub signer: String,
    /// The certificate, in DER.
    pub certificate: Vec<u8>,
}

/// Whether a certificate is accepted for as long as `key` is.
pub fn has(list: &ShutOut, key: &str, fingerprint: &str) -> bool {
    list.0.contains_key(&format!("{PREFIX}{key}:identity:{fingerprint}"))
}

/// The certificates that lead from the CA of `key` to those of earlier keys, newest first.
pub fn chain(list: &ShutOut, key: &str) -> Vec<CrossSigned> {
    let prefix = format!("{PREFIX}{key}:ca:");
    let entry = |(name, position): (&String, &u64)| {
        let (signer, text) = name.strip_prefix(&prefix)?.split_once(':')?;
        Some((
            *position,
            CrossSigned { signer: signer.to_owned(), certificate: BASE64.decode(text.as_bytes()).ok()? },
        ))
    };
    BTreeMap::from_iter(list.0.iter().filter_map(entry)).into_values().collect()
}

/// The chain for `new` after a rotation from `old`, as far as the keys that `is_needed` selects.
pub fn extend_chain(
    list: &ShutOut,
    (old, new): (&ClusterKey, &ClusterKey),
    is_needed: impl Fn(&str) -> bool,
) -> Vec<CrossSigned> {
    let first = CrossSigned { signer: old.cluster(), certificate: Authority::new(old).cross_sign(new) };
    let mut all = Vec::from_iter([first].into_iter().chain(chain(list, &old.cluster())).take(MAX_ROTATIONS));
    all.truncate(all.iter().rposition(|it| is_needed(&it.signer)).map_or(0, |last| last + 1));
    all
}

/// The entries for `key`.
pub fn entries<'a>(
    key: &str,
    chain: &[CrossSigned],
    fingerprints: impl Iterator<Item = &'a String>,
) -> ShutOut {
    let authorities = chain.iter().zip(0..).map(|(CrossSigned { signer, certificate }, position)| {
        (format!("{PREFIX}{key}:ca:{signer}:{}", BASE64.encode(certificate)), position)
    });
    ShutOut(fingerprints.map(|it| (format!("{PREFIX}{key}:identity:{it}"), 0)).chain(authorities).collect())
}

/// The key for which an entry was written, if it is one of these.
pub fn key_of(name: &str) -> Option<&str> {
    name.strip_prefix(PREFIX)?.split(':').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_grows_to_its_limit_and_shrinks_to_the_keys_in_use() {
        let keys = Vec::from_iter((0..10).map(|byte| ClusterKey::from_random([byte; 16])));
        let (mut list, fingerprint) = (ShutOut::default(), "ab".to_owned());
        for pair in keys.windows(2) {
            let next = extend_chain(&list, (&pair[0], &pair[1]), |_| true);
            list = ShutOut::parse(&entries(&pair[1].cluster(), &next, [&fingerprint].into_iter()).render());
            assert_eq!(chain(&list, &pair[1].cluster()), next);
            assert!(has(&list, &pair[1].cluster(), "ab") && !has(&list, &pair[0].cluster(), "ab"));
        }
        let signers = |all: Vec<CrossSigned>| Vec::from_iter(all.into_iter().map(|it| it.signer));
        let newest = Vec::from_iter(keys[3..9].iter().rev().map(ClusterKey::cluster));
        assert_eq!(signers(chain(&list, &keys[9].cluster())), newest);
        let shorter = extend_chain(&list, (&keys[9], &keys[0]), |it| it == keys[8].cluster());
        assert_eq!(signers(shorter), [keys[9].cluster(), keys[8].cluster()]);
        assert_eq!(list.users().count(), 0);
    }
}
