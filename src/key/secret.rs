//! The key itself: 128 random bits, and how people write them.

use std::fmt;
use std::str::FromStr;

use data_encoding::BASE32_NOPAD;
use ring::digest::{SHA256, digest};
use ring::hkdf;

const SECRET_BYTES: usize = 16;
/// Of the checksum behind the secret: a slip of the pen is found with all but one of 2^32.
const CHECK_BYTES: usize = 4;
/// Letters between two dashes.
const GROUP: usize = 4;

/// The secret that the machines of a cluster share. It shows itself to nobody who does
/// not ask by [`Self::reveal`].
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterKey([u8; SECRET_BYTES]);

/// A text that is no key. What it was is not said: it may be one with a letter missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid cluster key: expected 32 letters and digits, as printed by `proa-key generate`")]
pub struct BadKey;

impl ClusterKey {
    /// The key made of these random bytes.
    pub fn from_random(bytes: [u8; SECRET_BYTES]) -> Self {
        Self(bytes)
    }

    /// The key as people write it: eight groups of four letters and digits.
    pub fn reveal(&self) -> String {
        let text = BASE32_NOPAD.encode(&[&self.0[..], &self.check()].concat()).to_lowercase();
        let groups: Vec<&str> = (0..text.len()).step_by(GROUP).map(|at| &text[at..at + GROUP]).collect();
        groups.join("-")
    }

    /// What tells clusters from each other, and nothing of the key: eight hex digits.
    pub fn cluster(&self) -> String {
        let [a, b, c, d, ..] = self.derive("cluster", b"");
        format!("{:08x}", u32::from_be_bytes([a, b, c, d]))
    }

    /// A secret for one purpose. None says anything about another one, or about the key.
    ///
    /// Source: RFC 5869, HKDF with SHA-256.
    pub(crate) fn derive(&self, purpose: &str, of: &[u8]) -> [u8; 32] {
        let salt = hkdf::Salt::new(hkdf::HKDF_SHA256, b"proa cluster key 1");
        let info = [purpose.as_bytes(), &[0], of];
        let mut secret = [0; 32];
        salt.extract(&self.0)
            .expand(&info, hkdf::HKDF_SHA256)
            .and_then(|secrets| secrets.fill(&mut secret))
            .expect("it is as long as a hash, which HKDF gives at once");
        secret
    }

    fn check(&self) -> [u8; CHECK_BYTES] {
        let digest = digest(&SHA256, &[b"proa cluster key".as_slice(), &self.0].concat());
        digest.as_ref()[..CHECK_BYTES].try_into().expect("a hash has more bytes")
    }
}

impl FromStr for ClusterKey {
    type Err = BadKey;

    /// Dashes and blanks may stand anywhere, and letters may be capital ones.
    fn from_str(text: &str) -> Result<Self, BadKey> {
        let is_filler = |letter: &char| *letter == '-' || letter.is_whitespace();
        let letters: String = text.chars().filter(|letter| !is_filler(letter)).collect();
        let bytes = BASE32_NOPAD.decode(letters.to_uppercase().as_bytes()).map_err(|_| BadKey)?;
        let secret = bytes.get(..SECRET_BYTES).and_then(|secret| secret.try_into().ok());
        let key = secret.map(Self).ok_or(BadKey)?;
        if bytes[SECRET_BYTES..] == key.check() { Ok(key) } else { Err(BadKey) }
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterKey(of cluster {})", self.cluster())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_read_as_people_write_it() {
        let key = ClusterKey::from_random([7; 16]);
        let text = key.reveal();
        assert_eq!((text.len(), text.split('-').count()), (39, 8), "{text}");
        let bare = text.replace('-', "");
        for spelling in [text.clone(), bare.clone(), text.to_uppercase(), format!(" {bare}\n")] {
            assert_eq!(spelling.parse(), Ok(key.clone()), "{spelling:?}");
        }
    }

    #[test]
    fn a_slip_of_the_pen_is_found() {
        let text = ClusterKey::from_random([7; 16]).reveal();
        for at in (0..text.len()).filter(|at| &text[*at..=*at] != "-") {
            let other = if &text[at..=at] == "a" { "b" } else { "a" };
            let slip = format!("{}{other}{}", &text[..at], &text[at + 1..]);
            assert_eq!(slip.parse::<ClusterKey>(), Err(BadKey), "{slip}");
        }
        for odd in ["", "a", &text[..38], &format!("{text}a"), "0123456789abcdef0123456789abcdef"] {
            assert_eq!(odd.parse::<ClusterKey>(), Err(BadKey), "{odd:?}");
        }
    }

    #[test]
    fn nothing_shows_a_key_unasked() {
        let key = ClusterKey::from_random([7; 16]);
        let text = key.reveal();
        let shown = format!("{key:?} {:?} {}", BadKey, key.cluster());
        assert!(text.split('-').all(|group| !shown.contains(group)), "{shown}");
    }
}
