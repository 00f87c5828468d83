//! The choice of a certificate for each host, and the schedule of ACME orders.
//!
//! Certificates are named secrets, so they are encrypted and survive a key rotation like any other.

use std::collections::BTreeSet;

use proa_base::utc::utc;
use serde::{Deserialize, Serialize};

use super::catalog::Catalog;
use super::name::Name;
use super::records::{CatalogKey, SecretId, SecretRecord};
use crate::registry::Key;
use crate::txn::{MAX_TXN_OPS, Op, Txn, delete, json, put, unchanged};

/// The start of the names of secrets that hold the user's own certificates.
pub const OWN_PREFIX: &str = "certificate.";
/// The start of the names of secrets that hold certificates from ACME. The host name follows.
pub const ACME_PREFIX: &str = "acme.";
/// The secret with the key of the cluster's ACME account.
pub const ACCOUNT_SECRET: &str = "acme-account";
/// The time for which a machine has the exclusive right to an order.
pub const ORDER_TIMEOUT_S: u64 = 120;
/// The delays after consecutive failures. Let's Encrypt allows five failed validations an hour.
const RETRY_DELAYS_S: [u64; 5] = [10, 60, 300, 900, 2_400];

/// The public properties of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Certificate {
    /// Its subject alternative names, in lowercase.
    pub names: BTreeSet<String>,
    /// The start of its validity.
    pub not_before_unix_s: u64,
    /// The end of its validity.
    pub not_after_unix_s: u64,
}

impl Certificate {
    fn covers(&self, host: &str) -> bool {
        let wildcard = host.split_once('.').map(|(_, parent)| format!("*.{parent}"));
        self.names.contains(host) || wildcard.is_some_and(|name| self.names.contains(&name))
    }

    fn renewal_unix_s(&self) -> u64 {
        self.not_after_unix_s - self.not_after_unix_s.saturating_sub(self.not_before_unix_s) / 3
    }
}

/// The state of the ACME orders for one host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Order {
    /// No machine starts an order before this time.
    pub next_attempt_unix_s: u64,
    /// The number of consecutive failures.
    pub failures: usize,
    /// The cause of the last failure.
    pub error: Option<String>,
}

fn acme_name(host: &str) -> Name {
    format!("{ACME_PREFIX}{host}").parse().expect("the host of a route fits into a name")
}

/// The secret that serves a host: the user's certificate that expires last, or else the one from ACME.
pub fn choose<'a>(catalog: &'a Catalog, host: &str) -> Option<(&'a Name, &'a SecretId, &'a Certificate)> {
    let first: Name = OWN_PREFIX.parse().ok()?;
    let own = catalog.secrets.range(first..).take_while(|(name, _)| name.as_str().starts_with(OWN_PREFIX));
    own.chain(catalog.secrets.get_key_value(&acme_name(host)))
        .filter_map(|(name, secret)| Some((name, &secret.id, secret.certificate.as_ref()?)))
        .filter(|(_, _, certificate)| certificate.covers(host))
        .max_by_key(|(name, _, it)| (name.as_str().starts_with(OWN_PREFIX), it.not_after_unix_s))
}

/// The state of a host's certificate, for users.
pub fn describe(catalog: &Catalog, host: &str) -> String {
    let order = catalog.orders.get(&acme_name(host));
    let failure = order.and_then(|it| {
        Some(format!("; retry at {} after: {}", utc(it.next_attempt_unix_s), it.error.as_ref()?))
    });
    match choose(catalog, host) {
        Some((name, _, it)) if *name != acme_name(host) => {
            format!("{name}, valid until {}", utc(it.not_after_unix_s))
        }
        Some((_, _, it)) => {
            format!("ACME, valid until {}{}", utc(it.not_after_unix_s), failure.unwrap_or_default())
        }
        None => format!("pending{}", failure.unwrap_or_default()),
    }
}

/// The transaction that claims the next order for a host, if one is due: after two thirds of the lifetime.
pub fn claim(catalog: &Catalog, host: &str, now_unix_s: u64) -> Option<Txn> {
    let name = acme_name(host);
    let is_needed = choose(catalog, host)
        .is_none_or(|(chosen, _, it)| *chosen == name && it.renewal_unix_s() <= now_unix_s);
    let stored = catalog.orders.get(&name);
    let order = stored.map(|it| it.record.clone()).unwrap_or_default();
    // A longer delay than any in use was written by a machine with a wrong clock.
    let is_delayed =
        (1..=2 * RETRY_DELAYS_S[4]).contains(&order.next_attempt_unix_s.saturating_sub(now_unix_s));
    let key = Key::from(CatalogKey::Order(name));
    let ops =
        vec![put(&key, json(&Order { next_attempt_unix_s: now_unix_s + ORDER_TIMEOUT_S, ..order }), None)];
    (is_needed && !is_delayed)
        .then(|| Txn { guards: vec![unchanged(&key, stored.map(|it| it.revision))], ops })
}

/// Records the result of an order: a secret with its envelope, or an error.
pub fn finish(
    catalog: &Catalog,
    host: &str,
    result: Result<(SecretRecord, Op), String>,
    now_unix_s: u64,
) -> Txn {
    let name = acme_name(host);
    let failures = catalog.orders.get(&name).map_or(0, |order| order.failures);
    let (mut ops, mut order) = (Vec::new(), Order::default());
    let error = match result {
        Ok((secret, envelope)) => {
            ops.extend([envelope, put(&CatalogKey::Secret(name.clone()).into(), json(&secret), None)]);
            let is_due = secret.certificate.is_none_or(|it| it.renewal_unix_s() <= now_unix_s);
            is_due.then(|| "the new certificate is already due for renewal; check the clock".to_owned())
        }
        Err(error) => Some(error.chars().take(500).collect()),
    };
    if error.is_some() {
        order = Order {
            next_attempt_unix_s: now_unix_s + RETRY_DELAYS_S[failures.min(4)],
            failures: failures + 1,
            error,
        };
    }
    // The record outlives a success, so that a claim based on an older read fails.
    ops.push(put(&CatalogKey::Order(name).into(), json(&order), None));
    Txn { guards: Vec::new(), ops }
}

/// Stores the ACME account, unless another machine has done so.
pub fn create_account(secret: &SecretRecord, envelope: Op) -> Txn {
    let key = Key::from(CatalogKey::Secret(ACCOUNT_SECRET.parse().expect("it is a valid name")));
    Txn { guards: vec![unchanged(&key, None)], ops: vec![envelope, put(&key, json(secret), None)] }
}

/// Deletes the orders and expired ACME certificates of hosts without a route. A valid certificate is kept for
/// the next deployment, because CAs limit how often they issue one.
pub fn cleanup(catalog: &Catalog, hosts: &BTreeSet<String>, now_unix_s: u64) -> Txn {
    let mut txn = Txn { guards: Vec::new(), ops: Vec::new() };
    let expiry = |name| Some(catalog.secrets.get(name)?.certificate.as_ref()?.not_after_unix_s);
    let unused = catalog.orders.iter().filter(|(name, order)| {
        name.as_str().strip_prefix(ACME_PREFIX).is_some_and(|host| !hosts.contains(host))
            && expiry(*name).unwrap_or(0).max(order.next_attempt_unix_s) < now_unix_s
    });
    for (name, order) in unused.take(MAX_TXN_OPS / 2) {
        let key = Key::from(CatalogKey::Order(name.clone()));
        txn.guards.push(unchanged(&key, Some(order.revision)));
        txn.ops.push(delete(&key));
        txn.ops.extend(expiry(name).map(|_| delete(&CatalogKey::Secret(name.clone()).into())));
    }
    txn
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::catalog::Stored;
    use super::*;
    use crate::registry::Revision;

    const HOST: &str = "shop.example";

    fn with_secrets(secrets: &[(&str, &str, u64)]) -> Catalog {
        let secret = |&(name, host, not_after_unix_s): &(&str, &str, u64)| {
            let certificate =
                Some(Certificate { names: [host.into()].into(), not_before_unix_s: 0, not_after_unix_s });
            let record = SecretRecord { id: name.parse().unwrap(), updated_unix_s: 0, certificate };
            (record.id.clone(), Stored { record, revision: Revision(1) })
        };
        Catalog { secrets: secrets.iter().map(secret).collect(), ..Catalog::default() }
    }

    fn store_order(catalog: &mut Catalog, txn: &Txn) {
        let Some(Op::Put { value, .. }) = txn.ops.last() else { panic!("{txn:?}") };
        let record = serde_json::from_slice(value).unwrap();
        catalog.orders.insert(acme_name(HOST), Stored { record, revision: Revision(2) });
    }

    #[test]
    fn the_users_certificate_takes_precedence_and_is_never_renewed() {
        let catalog = with_secrets(&[
            ("acme.shop.example", HOST, 90),
            ("certificate.a", "*.example", 30),
            ("certificate.b", HOST, 20),
        ]);
        assert_eq!(choose(&catalog, HOST).unwrap().0.as_str(), "certificate.a");
        assert_eq!([choose(&catalog, "example"), choose(&catalog, "a.shop.example")], [None, None]);
        assert!(claim(&catalog, HOST, 100).is_none());
    }

    #[test]
    fn one_machine_renews_after_two_thirds_and_an_unused_certificate_is_kept_until_it_expires() {
        let mut catalog = with_secrets(&[("acme.shop.example", HOST, 900)]);
        assert!(claim(&catalog, HOST, 599).is_none());
        let txn = claim(&catalog, HOST, 600).unwrap();
        store_order(&mut catalog, &txn);
        assert_eq!([719, 720].map(|now| claim(&catalog, HOST, now).is_some()), [false, true]);
        assert_eq!([900, 901].map(|now| cleanup(&catalog, &BTreeSet::new(), now).ops.len()), [0, 2]);
        assert!(cleanup(&catalog, &[HOST.to_owned()].into(), 901).ops.is_empty());
    }

    #[test]
    fn a_failing_host_is_tried_five_times_in_the_first_hour() {
        let mut catalog = Catalog::default();
        for now in 0..3600 {
            if claim(&catalog, HOST, now).is_some() {
                let txn = finish(&catalog, HOST, Err("no A record".into()), now);
                store_order(&mut catalog, &txn);
            }
        }
        assert_eq!(catalog.orders[&acme_name(HOST)].failures, 5);
        assert!(describe(&catalog, HOST).ends_with("after: no A record"));
    }
}
