//! Whether a request comes from one of the cluster's machines, when the store requires
//! authentication. Only those machines take part in a rollout.
//!
//! A machine signs its request, together with a [`Challenge`] from the server, with its machine
//! certificate. Earlier releases cannot sign; they are recognized by their id and address in
//! fleet's registry.

use std::{fmt, net::IpAddr, str::FromStr};

use super::{Instance, UnixSeconds};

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

/// A machine's entry in fleet's registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    /// Its primary address.
    pub address: Option<IpAddr>,
    /// The mark of its current boot.
    pub boot: String,
}

/// Whether an unsigned request comes from the machine whose id it claims.
///
/// `sources` are the addresses of the host that sent it. A machine that has signed a request in its
/// current boot always signs, so its containers, which share its address, cannot pose as it.
pub fn is_recognized(
    sources: &[IpAddr],
    registration: Option<&Registration>,
    instance: Option<&Instance>,
) -> bool {
    let is_at_known_address = instance.is_some_and(|instance| {
        instance.is_known_by_address
            && instance.address.parse().is_ok_and(|address| sources.contains(&address))
    });
    // After a rollback a machine reports the failure before its fleetd has registered again.
    let Some(Registration { address, boot }) = registration else { return is_at_known_address };
    let signs = instance.is_some_and(|instance| !boot.is_empty() && instance.signed_in_boot == *boot);
    !signs && address.is_some_and(|address| sources.contains(&address))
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

    #[test]
    fn an_unsigned_request_is_recognized_by_id_and_address() {
        let registered = Registration { address: "10.0.0.1".parse().ok(), boot: "now".into() };
        let record = |is_known_by_address, boot: &str| {
            Some(Instance {
                address: "10.0.0.1".into(),
                is_known_by_address,
                signed_in_boot: boot.into(),
                ..Instance::default()
            })
        };
        #[rustfmt::skip]
        let cases = [
            ("registered",               "10.0.0.1", Some(&registered), None,                    true),
            ("another address",          "10.0.0.2", Some(&registered), record(true, ""),        false),
            ("unknown id",               "10.0.0.1", None,              None,                    false),
            ("fleetd is still starting", "10.0.0.1", None,              record(true, ""),        true),
            ("the same, from elsewhere", "10.0.0.2", None,              record(true, ""),        false),
            ("never recognized",         "10.0.0.1", None,              record(false, ""),       false),
            ("signs in this boot",       "10.0.0.1", Some(&registered), record(true, "now"),     false),
            ("rolled back",              "10.0.0.1", Some(&registered), record(true, "earlier"), true),
        ];
        for (name, source, registration, instance, want) in cases {
            assert_eq!(
                is_recognized(&[source.parse().unwrap()], registration, instance.as_ref()),
                want,
                "{name}"
            );
        }
    }
}
