//! The inventory of identities, and the decisions about issuing, renewing and keeping them.

use std::collections::{BTreeMap, BTreeSet};

use proa_base::projects::Projects;
use proa_key::{IdentityRecord, Role, ShutOut, Sighting, kept};
use proa_machine_api::context::EXPIRY_WARNING_S;
use serde::{Deserialize, Serialize};

/// Followed by a certificate's fingerprint. The value is an [`Issuance`].
pub const ISSUANCES_PREFIX: &str = "/proa/issuances/";
/// The parts of the store that make up the [`Inventory`].
pub const PREFIXES: [&str; 3] = [proa_key::IDENTITIES_PREFIX, ISSUANCES_PREFIX, proa_key::OUT_PREFIX];
/// How far a revocation may reach into the future. New identities of that name are refused until then.
const MAX_CLOCK_SKEW_S: u64 = 3600;
/// The length of a common name. Source: RFC 5280, `ub-common-name`.
const MAX_NAME_CHARACTERS: usize = 64;

/// The body of a request for a new identity.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Order {
    /// The holder's name.
    pub name: String,
    /// `operator`, `deployer`, `viewer` or `app`.
    pub role: String,
    /// The projects of a deployer, or of a viewer who has only some.
    pub projects: Option<Projects>,
    /// Its lifetime.
    pub lifetime_s: u64,
    /// Whether its holder can renew it.
    pub is_renewable: bool,
    /// The holder's [`proa_key::PublicKey`].
    pub public_key: String,
}

/// The record of an identity that the machine API has issued.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Issuance {
    /// The request.
    pub order: Order,
    /// The time of issue.
    pub issued_unix_s: u64,
    /// The name of the cluster key that has signed it.
    pub key: String,
    /// The operator who has issued it, or the first one of its line; `None` if that was issued with the cluster key.
    pub issuer: Option<String>,
}

/// The condition of an identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// The cluster accepts it.
    Valid,
    /// Its name was revoked after it was issued.
    Revoked,
    /// Its lifetime is over.
    Expired,
    /// The cluster key that has signed it was replaced.
    OldKey,
}

/// An identity, or a revoked name without a known one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The holder's name.
    pub name: String,
    /// The role, as in [`Order`].
    pub role: Option<String>,
    /// The projects to which that is limited.
    pub projects: Option<Projects>,
    /// The time of issue.
    pub issued_unix_s: Option<u64>,
    /// The last second of its lifetime.
    pub expires_unix_s: Option<u64>,
    /// See [`Issuance::issuer`].
    pub issuer: Option<String>,
    /// Whether it has connected.
    pub seen: bool,
    /// Its condition.
    pub state: State,
    /// The name of the cluster key that has signed it, and its fingerprint, if those are known.
    pub certificate: Option<(String, String)>,
    /// Whether its holder has had the chance to read a key that is still in use.
    pub knows_key: bool,
}

/// All identities.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Inventory {
    /// By name, oldest first.
    pub rows: Vec<Row>,
    /// The names of the cluster keys whose identities can outlast another rotation.
    pub keepable: BTreeSet<String>,
}

/// The body of the request that makes identities outlast a rotation.
#[derive(Clone, Serialize, Deserialize)]
pub struct Keep {
    /// The new cluster key.
    pub key: String,
    /// The certificates, as in [`Row::certificate`].
    pub certificates: BTreeSet<(String, String)>,
}

impl State {
    /// Its word in tables.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Valid => "valid",
            Self::Revoked => "revoked",
            Self::Expired => "expired",
            Self::OldKey => "old-key",
        }
    }
}

impl Order {
    /// The role for its certificate.
    ///
    /// # Errors
    /// The name is invalid, or the role and the projects do not go together.
    pub fn check(&self) -> Result<Role, String> {
        proa_key::check_name(&self.name).map_err(|it| it.to_string())?;
        // The revocation list has other entries with a colon.
        if self.name.contains(':')
            || self.name.chars().count() > MAX_NAME_CHARACTERS
            || self.name != self.name.trim()
        {
            return Err(format!(
                "invalid name: expected at most {MAX_NAME_CHARACTERS} characters, without ':' or outer spaces"
            ));
        }
        match (self.role.parse::<Role>().map_err(|it| it.to_string())?, &self.projects) {
            (Role::Viewer, Some(_)) => Ok(Role::ProjectViewer),
            (role, None) if role.has_projects() => {
                Err(format!("a {role} needs projects; specify --project NAME"))
            }
            (role, Some(_)) if !role.has_projects() => {
                Err(format!("--project applies to deployers and viewers, not to an {role}"))
            }
            (role, _) => Ok(role),
        }
    }
}

/// The request and the issuer for the successor of an identity. `issuance` is its record, if it has one.
///
/// # Errors
/// Whoever has issued it did not mean it to last longer.
pub fn renewal(
    record: &IdentityRecord,
    issuance: Option<Issuance>,
    public_key: String,
) -> Result<(Order, Option<String>), String> {
    match issuance {
        Some(Issuance { order, issuer, .. }) if order.is_renewable => {
            Ok((Order { public_key, ..order }, issuer))
        }
        None if record.role == Role::Operator => {
            let (name, role) = (record.name.clone(), record.role.to_string());
            let lifetime_s = record.expires_unix_s.saturating_sub(record.issued_unix_s);
            Ok((Order { name, role, projects: None, lifetime_s, is_renewable: true, public_key }, None))
        }
        Some(_) | None => {
            Err("this identity is not renewable; ask an operator for a new one, from proactl identity issue"
                .into())
        }
    }
}

impl Inventory {
    /// Joins the records below [`PREFIXES`]. `keys` has the names of the trusted cluster keys, if the reader knows them.
    pub fn of<'a>(
        entries: impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone,
        keys: Option<&[String]>,
        now_unix_s: u64,
    ) -> Self {
        let list = &ShutOut::from_entries(entries.clone());
        let mut known: BTreeMap<(String, u64, Option<String>), Row> = BTreeMap::new();
        for (key, value) in entries {
            let Some(new) = Row::parse(key, value) else { continue };
            let id =
                (new.name.clone(), new.issued_unix_s.unwrap_or(0), new.certificate.clone().map(|it| it.1));
            let (seen, row) = (new.seen, known.entry(id).or_insert_with(|| new.clone()));
            // An issuance has more facts than a sighting.
            *row = Row { seen: seen || row.seen, ..if seen { row.clone() } else { new } };
        }
        let mut rows = Vec::from_iter(known.into_values());
        for row in &mut rows {
            let is_trusted = row.certificate.as_ref().zip(keys).is_none_or(|((key, fingerprint), keys)| {
                keys.iter().any(|it| it == key || kept::has(list, it, fingerprint))
            });
            row.knows_key = is_trusted && row.role.as_deref() == Some(Role::Operator.as_str());
            row.state = match row.expires_unix_s {
                _ if list.has(&row.name, row.issued_unix_s.unwrap_or(0), now_unix_s) => State::Revoked,
                expiry if expiry < Some(now_unix_s) => State::Expired,
                _ if !is_trusted => State::OldKey,
                _ => State::Valid,
            };
        }
        let unknown = Vec::from_iter(
            list.users().filter(|name| rows.iter().all(|it| it.name != **name)).map(|it| Row::named(it)),
        );
        rows.extend(unknown);
        rows.sort_by(|one, other| one.name.cmp(&other.name));
        let earlier = |key: &String| {
            kept::chain(list, key).into_iter().take(kept::MAX_ROTATIONS - 1).map(|it| it.signer)
        };
        let keys = keys.unwrap_or_default();
        Self { rows, keepable: keys.iter().flat_map(earlier).chain(keys.iter().cloned()).collect() }
    }

    /// The identities that the cluster accepts.
    pub fn valid(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(|it| it.state == State::Valid)
    }

    /// Whether an identity with this name is known.
    pub fn has(&self, name: &str) -> bool {
        self.rows.iter().any(|it| it.name == name && it.role.is_some())
    }

    /// See [`proa_key::revocation_warning`].
    pub fn revocation_warning(&self, name: &str) -> Option<String> {
        proa_key::revocation_warning(
            name,
            self.has(name),
            &Vec::from_iter(self.valid().map(|it| it.name.as_str())),
        )
    }

    /// The time up to which a name is revoked. With a clock that is behind an issuer's, an identity would otherwise
    /// count as a newer one.
    pub fn revocation_time(&self, name: &str, now_unix_s: u64) -> u64 {
        let times = self.rows.iter().filter(|it| it.name == name).filter_map(|it| it.issued_unix_s);
        times.filter(|it| *it <= now_unix_s + MAX_CLOCK_SKEW_S).fold(now_unix_s, u64::max)
    }

    /// The expiry of each name in use whose last identity ends soon, unless it was meant to be short-lived.
    pub fn expiring(&self, now_unix_s: u64) -> BTreeMap<String, u64> {
        let has_successor = |row: &Row| {
            self.valid().any(|it| it.name == row.name && it.seen && it.expires_unix_s > row.expires_unix_s)
        };
        let last = self.valid().filter(|it| it.seen && !has_successor(it));
        let lifetimes = last.filter_map(|it| Some((it.name.clone(), it.issued_unix_s?, it.expires_unix_s?)));
        let ending = lifetimes.filter(|(_, start, end)| {
            *end > start + 2 * EXPIRY_WARNING_S && *end < now_unix_s + EXPIRY_WARNING_S
        });
        ending.map(|(name, _, end)| (name, end)).collect()
    }
}

impl Row {
    fn named(name: &str) -> Self {
        let (role, projects, issued_unix_s, expires_unix_s, issuer, certificate) = Default::default();
        let (name, state) = (name.to_owned(), State::Revoked);
        Self {
            name,
            role,
            projects,
            issued_unix_s,
            expires_unix_s,
            issuer,
            seen: false,
            state,
            certificate,
            knows_key: false,
        }
    }

    fn parse(key: &[u8], value: &[u8]) -> Option<Self> {
        if let Some(fingerprint) = std::str::from_utf8(key).ok()?.strip_prefix(ISSUANCES_PREFIX) {
            let Issuance { order, issued_unix_s, key, issuer } = serde_json::from_slice(value).ok()?;
            return Some(Self {
                role: Some(order.role),
                projects: order.projects,
                issued_unix_s: Some(issued_unix_s),
                expires_unix_s: Some(issued_unix_s.saturating_add(order.lifetime_s)),
                issuer,
                certificate: Some((key, fingerprint.to_owned())),
                ..Self::named(&order.name)
            });
        }
        let (record, sighting) = (IdentityRecord::from_key(key)?, Sighting::parse(value));
        Some(Self {
            role: Some(record.role.to_string()),
            issued_unix_s: Some(record.issued_unix_s),
            expires_unix_s: Some(record.expires_unix_s),
            seen: sighting != Sighting::Issued,
            certificate: match sighting {
                Sighting::Presented { key, fingerprint } => Some((key, fingerprint)),
                Sighting::Issued | Sighting::Seen => None,
            },
            ..Self::named(&record.name)
        })
    }

    /// Its name, role and origin, for a plan.
    pub fn describe(&self) -> String {
        let projects = self.projects.as_ref().map(|it| format!(" of {it}")).unwrap_or_default();
        let issuer = self.issuer.as_ref().map_or("with the cluster key".to_owned(), |it| format!("by {it}"));
        let day =
            self.issued_unix_s.map(|it| format!(" on {:.10}", proa_base::utc::utc(it))).unwrap_or_default();
        format!(
            "{} ({}{projects}, issued {issuer}{day})",
            self.name,
            self.role.as_deref().unwrap_or_default()
        )
    }
}

/// The effects of some users' departure on the other identities.
#[derive(Debug, Default)]
pub struct Departure<'a> {
    /// Whether they could have read the cluster key.
    pub knows_key: bool,
    /// The valid identities that they have issued.
    pub issued: Vec<&'a Row>,
    /// The identities that a rotation keeps.
    pub kept: Vec<&'a Row>,
    /// Those that it cannot keep.
    pub lost: Vec<&'a Row>,
}

impl<'a> Departure<'a> {
    /// The departure of the users with these names.
    pub fn of(inventory: &'a Inventory, names: &[String]) -> Self {
        let others = || inventory.valid().filter(|it| !names.contains(&it.name));
        let (kept, lost) = others()
            .partition(|it| it.certificate.as_ref().is_some_and(|it| inventory.keepable.contains(&it.0)));
        Self {
            knows_key: inventory.rows.iter().any(|it| it.knows_key && names.contains(&it.name)),
            issued: others().filter(|it| it.issuer.as_ref().is_some_and(|it| names.contains(it))).collect(),
            kept,
            lost,
        }
    }
}

#[cfg(test)]
mod tests;
