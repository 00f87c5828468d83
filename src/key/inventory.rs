//! The inventory of identities: which ones were issued, and which ones were seen in use.
//!
//! Identities are issued offline, so the inventory cannot be complete. It informs operators, who choose from it
//! what a key rotation keeps, and is never consulted for authentication.

use crate::Role;

/// Followed by `ISSUED-EXPIRES-ROLE/NAME`, with times in seconds since 1970. The value is a [`Sighting`].
pub const IDENTITIES_PREFIX: &str = "/proa/identities/";

/// The public facts of one identity file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityRecord {
    /// The user's name.
    pub name: String,
    /// The user's role.
    pub role: Role,
    /// Time of issue, in seconds since 1970.
    pub issued_unix_s: u64,
    /// Last second of validity, since 1970.
    pub expires_unix_s: u64,
}

/// How the cluster knows of an identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sighting {
    /// It was recorded when it was issued.
    Issued,
    /// A version 0.2 daemon accepted a connection with it.
    Seen,
    /// A daemon accepted a connection with this certificate.
    Presented {
        /// The name of the cluster key that has signed it.
        key: String,
        /// Its [`crate::certificate_fingerprint`].
        fingerprint: String,
    },
}

impl Sighting {
    /// The value in the store.
    pub fn render(&self) -> String {
        match self {
            Self::Issued => "issued".to_owned(),
            Self::Seen => "seen".to_owned(),
            Self::Presented { key, fingerprint } => format!("seen {key} {fingerprint}"),
        }
    }

    /// The inverse of [`Self::render`].
    pub fn parse(value: &[u8]) -> Self {
        match String::from_utf8_lossy(value).split(' ').collect::<Vec<_>>()[..] {
            ["seen", key, fingerprint] => {
                Self::Presented { key: key.into(), fingerprint: fingerprint.into() }
            }
            ["seen"] => Self::Seen,
            _ => Self::Issued,
        }
    }
}

impl IdentityRecord {
    /// The record's key in the store.
    pub fn key(&self) -> String {
        let Self { name, role, issued_unix_s, expires_unix_s } = self;
        format!("{IDENTITIES_PREFIX}{issued_unix_s}-{expires_unix_s}-{role}/{name}")
    }

    /// The record with this key; `None` if the key is malformed.
    pub fn from_key(key: &[u8]) -> Option<Self> {
        let (facts, name) =
            std::str::from_utf8(key).ok()?.strip_prefix(IDENTITIES_PREFIX)?.split_once('/')?;
        check_name(name).ok()?;
        let mut facts = facts.splitn(3, '-');
        let (issued_unix_s, expires_unix_s) = (facts.next()?.parse().ok()?, facts.next()?.parse().ok()?);
        Some(Self { name: name.to_owned(), role: facts.next()?.parse().ok()?, issued_unix_s, expires_unix_s })
    }
}

/// A name that no identity can have.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid name {0:?}: expected a user name on one line, without control characters")]
pub struct BadName(String);

/// Checks the name of an identity.
///
/// # Errors
/// [`BadName`] if it is blank or has control characters.
pub fn check_name(name: &str) -> Result<(), BadName> {
    match name.trim().is_empty() || name.chars().any(char::is_control) {
        true => Err(BadName(name.to_owned())),
        false => Ok(()),
    }
}

/// The warning for an operator who revokes `name`, if it may not be the name that was meant.
/// `valid` are the names of known identities that remain valid; `is_known` says whether `name` is in
/// the inventory.
pub fn revocation_warning(name: &str, is_known: bool, valid: &[&str]) -> Option<String> {
    let fold = |name: &str| {
        let file = name.trim().rsplit('/').next().unwrap_or_default().to_lowercase();
        file.trim_end_matches(".key").trim_end_matches(".pem").to_owned()
    };
    let mut similar: Vec<String> = valid
        .iter()
        .filter(|other| **other != name && fold(other) == fold(name))
        .map(|other| format!("{other:?}"))
        .collect();
    similar.sort();
    similar.dedup();
    let unknown = format!("no identity named {name:?} is known to this cluster");
    let still_valid = format!("names must match exactly, so {} is NOT revoked", similar.join(", "));
    match (is_known, similar.is_empty()) {
        (true, true) => None,
        (true, false) => Some(still_valid),
        (false, true) => Some(format!("{unknown}; check the spelling with `proactl identity list`")),
        (false, false) => Some(format!("{unknown}; {still_valid}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_read_from_its_key() {
        let record =
            IdentityRecord { name: "a/b-c d".into(), role: Role::App, issued_unix_s: 1, expires_unix_s: 2 };
        assert_eq!(IdentityRecord::from_key(record.key().as_bytes()), Some(record));
        for rest in ["", "1-2-app/", "1-2-king/a", "1-app/a", "1-2-app/a\n"] {
            assert_eq!(
                IdentityRecord::from_key(format!("{IDENTITIES_PREFIX}{rest}").as_bytes()),
                None,
                "{rest}"
            );
        }
    }

    #[test]
    fn a_revocation_that_may_miss_its_target_warns() {
        #[rustfmt::skip]
        let rows = [
            ("bob",          true,  None),
            ("anna",         true,  Some("\"Anna\" is NOT revoked")),
            ("ANNA ",        false, Some("\"Anna\" is NOT revoked")),
            ("keys/bob.key", false, Some("\"bob\" is NOT revoked")),
            ("carl",         false, Some("identity list")),
        ];
        for (name, is_known, want) in rows {
            let warning = revocation_warning(name, is_known, &["Anna", "bob"]);
            assert_eq!(warning.is_some(), want.is_some(), "{name}");
            assert!(warning.unwrap_or_default().contains(want.unwrap_or_default()), "{name}");
        }
    }
}
