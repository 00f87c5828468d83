//! Whether a request comes from one of the cluster's machines, when the store requires
//! authentication. Only those machines take part in a rollout.
//!
//! A machine signs its request, together with a [`Challenge`] from the server, with its machine
//! certificate. Mutual TLS would not do: omahad may run on an operator's computer, which has no server certificate.
//!
//! The challenge is a store revision, so replays are detected without a clock or server state.

use std::{fmt, str::FromStr};

use super::UnixSeconds;

/// The request header with the challenge that was signed. Any other value asks for a challenge;
/// servers that need no signature ignore it.
pub const CHALLENGE_HEADER: &str = "proa-challenge";

/// Lifetime of a challenge: servers' clocks may differ by a minute, and a request may take another.
const CHALLENGE_LIFETIME_S: u64 = 120;

/// The server's part of a signed request, which prevents replay. Machines have no reliable clock,
/// and servers keep no state outside the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Challenge {
    /// The store's revision when it was issued.
    pub revision: i64,
    /// The server's time when it was issued.
    pub unix_s: UnixSeconds,
}

impl Challenge {
    /// Whether a request with this challenge is new. Accepting a request writes the machine's record,
    /// so no challenge is accepted twice; the lifetime covers a record that was deleted since.
    pub fn is_fresh(self, record_revision: i64, now: Self) -> bool {
        (record_revision..=now.revision).contains(&self.revision)
            && now.unix_s.abs_diff(self.unix_s) <= CHALLENGE_LIFETIME_S
    }

    /// The response that delivers it, in place of an Omaha response.
    pub fn render(self) -> String {
        format!("<challenge>{self}</challenge>")
    }

    /// The challenge in a response, if that is one.
    pub fn of_response(body: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(body).ok()?;
        text.strip_prefix("<challenge>")?.strip_suffix("</challenge>")?.parse().ok()
    }

    /// The message that a machine signs to send `document`.
    pub fn message(self, document: &[u8]) -> Vec<u8> {
        [format!("omaha {self}\n").as_bytes(), document].concat()
    }
}

impl fmt::Display for Challenge {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{}", self.revision, self.unix_s)
    }
}

impl FromStr for Challenge {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (revision, unix_s) = text.split_once('.').ok_or(())?;
        Ok(Self { revision: revision.parse().map_err(drop)?, unix_s: unix_s.parse().map_err(drop)? })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_challenge_is_accepted_once_and_expires() {
        let challenge: Challenge = "10.1000".parse().unwrap();
        #[rustfmt::skip]
        let cases = [
            ("new machine",               0,  10, 1000, true),
            ("last request before it",    10, 15, 1100, true),
            ("replayed",                  11, 11, 1000, false),
            ("replayed after a forget",   0,  20, 1121, false),
            ("from a future revision",    0,  9,  1000, false),
        ];
        for (name, record_revision, revision, unix_s, want) in cases {
            assert_eq!(challenge.is_fresh(record_revision, Challenge { revision, unix_s }), want, "{name}");
        }
    }
}
