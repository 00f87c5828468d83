//! Authenticated encryption of secrets with AES-256-GCM.

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use crate::ClusterKey;

/// A key that encrypts a secret, or the key of a secret.
#[derive(Clone, PartialEq, Eq)]
pub struct CipherKey(pub [u8; 32]);

impl ClusterKey {
    /// The key that encrypts the keys of this cluster's secrets.
    pub fn wrapping_key(&self) -> CipherKey {
        CipherKey(self.derive("secrets", b""))
    }
}

impl CipherKey {
    /// The nonce, the ciphertext and the tag. `context` is authenticated but not included.
    pub fn encrypt(&self, random: [u8; NONCE_LEN], context: &str, plaintext: &[u8]) -> Vec<u8> {
        let mut sealed = plaintext.to_vec();
        self.aead()
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(random), Aad::from(context), &mut sealed)
            .expect("a secret is far below GCM's limit of 64 GiB");
        [&random[..], &sealed].concat()
    }

    /// The plaintext, or `None` if the key, the context or any byte differs.
    pub fn decrypt(&self, context: &str, message: &[u8]) -> Option<Vec<u8>> {
        let (nonce, sealed) = message.split_first_chunk::<NONCE_LEN>()?;
        let (nonce, mut buffer) = (Nonce::assume_unique_for_key(*nonce), sealed.to_vec());
        let length = self.aead().open_in_place(nonce, Aad::from(context), &mut buffer).ok()?.len();
        buffer.truncate(length);
        Some(buffer)
    }

    fn aead(&self) -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &self.0).expect("the key has 256 bits"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_key_context_and_bytes_decrypt() {
        let [key, other] = [1, 2].map(|byte| ClusterKey::from_random([byte; 16]).wrapping_key());
        let message = key.encrypt([3; NONCE_LEN], "a", b"password");
        assert_eq!(key.decrypt("a", &message), Some(b"password".to_vec()));
        assert_eq!((other.decrypt("a", &message), key.decrypt("b", &message)), (None, None));
        for at in 0..message.len() {
            let mut changed = message.clone();
            changed[at] ^= 1;
            assert_eq!((key.decrypt("a", &changed), key.decrypt("a", &message[..at])), (None, None));
        }
    }
}
