//! The recovery keys of encrypted disks, and their transport to a locked machine.
//!
//! A locked machine cannot read its cluster key, so it cannot use TLS. It generates a key pair for each boot, and
//! shows the fingerprint on its console. The recovery key is encrypted to that pair with ECIES: ephemeral ECDH on
//! P-256, HKDF-SHA256 and AES-256-GCM.
//!
//! Recovery keys derive from the secrets' wrapping key, which machines keep after a rotation.

use data_encoding::{BASE32_NOPAD, HEXLOWER};
use rcgen::PublicKeyData as _;
use ring::{digest, hkdf};

use crate::{CipherKey, ClusterKey, pair::Pair};

fn derive(salt: &str, secret: &[u8], info: &[&[u8]]) -> [u8; 32] {
    let mut output = [0; 32];
    hkdf::Salt::new(hkdf::HKDF_SHA256, salt.as_bytes())
        .extract(secret)
        .expand(info, hkdf::HKDF_SHA256)
        .and_then(|it| it.fill(&mut output))
        .expect("the output is as long as the hash");
    output
}

/// Lower-case base32 in groups of `length` characters.
fn groups(bytes: &[u8], length: usize) -> String {
    let text = BASE32_NOPAD.encode(bytes).to_lowercase();
    Vec::from_iter(text.as_bytes().chunks(length).map(String::from_utf8_lossy)).join("-")
}

impl CipherKey {
    /// The LUKS passphrase of one disk, with 160 bits. It reveals nothing about other disks or the cluster key.
    ///
    /// It derives from [`ClusterKey::wrapping_key`], which machines keep after a rotation. The cluster can
    /// therefore still unlock a machine that has missed one. Disks depend on this value: it must never change.
    pub fn recovery_key(&self, uuid: &str) -> String {
        groups(&derive("proa disk recovery key 1", &self.0, &[uuid.to_lowercase().as_bytes()])[..20], 8)
    }
}

/// The key pair of a locked machine.
pub struct UnlockKey(Pair);

impl UnlockKey {
    /// The pair that these random bytes determine.
    pub fn from_random(random: [u8; 16]) -> Self {
        Self(Pair::derive(&ClusterKey::from_random(random), "unlock", b""))
    }

    /// The public key, in hexadecimal.
    pub fn public(&self) -> String {
        HEXLOWER.encode(self.0.der_bytes())
    }

    /// The recovery key in a message from [`seal_recovery_key`]; `None` if it is for another pair or disk.
    pub fn open(&self, uuid: &str, message: &str) -> Option<String> {
        let bytes = HEXLOWER.decode(message.as_bytes()).ok()?;
        let (sender, ciphertext) = bytes.split_at_checked(self.0.der_bytes().len())?;
        let key = message_key(&self.0.agree(sender)?, sender, self.0.der_bytes());
        String::from_utf8(key.decrypt(uuid, ciphertext)?).ok()
    }
}

fn message_key(shared: &[u8], sender: &[u8], recipient: &[u8]) -> CipherKey {
    CipherKey(derive("proa unlock 1", shared, &[sender, recipient]))
}

/// Encrypts a disk's recovery key to an [`UnlockKey::public`]; `None` if that is invalid.
pub fn seal_recovery_key(public: &str, uuid: &str, recovery_key: &str, random: [u8; 16]) -> Option<String> {
    let (UnlockKey(sender), recipient) =
        (UnlockKey::from_random(random), HEXLOWER.decode(public.as_bytes()).ok()?);
    let key = message_key(&sender.agree(&recipient)?, sender.der_bytes(), &recipient);
    // The key encrypts only this message, so the nonce may be constant.
    Some(
        HEXLOWER.encode(&[sender.der_bytes(), &key.encrypt([0; 12], uuid, recovery_key.as_bytes())].concat()),
    )
}

/// The 120 bits that an operator compares. They include the disk, so a machine cannot ask for another one's key.
pub fn fingerprint(public: &str, uuid: &str) -> String {
    groups(&digest::digest(&digest::SHA256, format!("{public} {uuid}").as_bytes()).as_ref()[..15], 4)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const UUID: &str = "0b6ee4f1-51a3-4c2d-9d60-7f1c2f6f2a11";

    #[test]
    fn a_recovery_key_is_stable_and_specific_to_its_disk_and_cluster() {
        let key = |byte, uuid: &str| ClusterKey::from_random([byte; 16]).wrapping_key().recovery_key(uuid);
        assert_eq!(key(1, UUID), "w3svyvvt-ak5x7oqh-ypv2y7vk-s5bfmppo");
        assert_eq!(key(1, &UUID.to_uppercase()), key(1, UUID));
        assert_ne!(key(2, UUID), key(1, UUID));
        assert_ne!(key(1, &UUID[1..]), key(1, UUID));
    }

    #[test]
    fn only_the_addressed_machine_reads_a_sealed_key() {
        let [machine, other] = [1, 2].map(|byte| UnlockKey::from_random([byte; 16]));
        let message = seal_recovery_key(&machine.public(), UUID, "secret", [3; 16]).unwrap();
        assert_eq!(machine.open(UUID, &message).as_deref(), Some("secret"));
        assert_eq!((other.open(UUID, &message), machine.open("other", &message)), (None, None));
        assert!((0..message.len()).all(|length| machine.open(UUID, &message[..length]).is_none()));
        assert_eq!(seal_recovery_key(&"04".repeat(65), UUID, "secret", [3; 16]), None);
        assert_ne!(fingerprint(&machine.public(), UUID), fingerprint(&other.public(), UUID));
        assert_ne!(fingerprint(&machine.public(), UUID), fingerprint(&machine.public(), "other"));
    }
}
