//! The schedule of ACME orders: renewal, backoff, the CA's `Retry-After`, and its renewal information (ARI).
//!
//! The schedule is in the store, so it holds across machines and restarts.
//!
//! Sources: RFC 8555, section 6.6; RFC 9773; <https://letsencrypt.org/docs/rate-limits/>.

use std::{collections::BTreeSet, ops::Range};

use proa_base::utc::utc;
use serde::{Deserialize, Serialize};

use super::{ACCOUNT_SECRET, ACME_PREFIX, Certificate, acme_name, from_acme, own};
use crate::api::ApiError;
use crate::registry::Key;
use crate::service::{
    catalog::Catalog,
    commands::Outcome,
    is_default,
    name::Name,
    records::{CatalogKey, SecretId, SecretRecord},
    submit::Report,
};
use crate::txn::{MAX_TXN_OPS, Op, Txn, delete, json, put, unchanged};

/// The time for which a machine has the exclusive right to an order.
pub const ORDER_TIMEOUT_S: u64 = 120;
const HOUR_S: u64 = 3_600;
const DAY_S: u64 = 24 * HOUR_S;
/// The delays after consecutive failures. Let's Encrypt allows five failed validations an hour, and pauses a
/// name that keeps failing more than once a day.
const RETRY_DELAYS_S: [u64; 9] = [10, 60, 300, 900, 2_400, 2 * HOUR_S, 6 * HOUR_S, 12 * HOUR_S, DAY_S];
/// The longest `Retry-After` that is followed. Let's Encrypt's longest limit lasts a week.
const MAX_RETRY_AFTER_S: u64 = 8 * DAY_S;
/// The error of a clock that is tolerated. It covers the longest delay of releases that store no `delay_s`.
const CLOCK_TOLERANCE_S: u64 = 4_800;
/// The interval between requests for renewal information, unless the CA names one.
const CHECK_INTERVAL_S: u64 = 6 * HOUR_S;
/// The minimum age of a certificate that ARI replaces, by the number of early renewals in a row before it.
/// Without it, a CA that declares every certificate due would get orders without end.
const MIN_AGES_S: [u64; 3] = [0, HOUR_S, DAY_S];

/// The state of the ACME orders for one host. Stored records may have only the first three fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Order {
    /// No machine starts an order before this time.
    pub next_attempt_unix_s: u64,
    /// The number of consecutive failures.
    pub failures: usize,
    /// The cause of the last failure.
    pub error: Option<String>,
    /// The time from the last attempt to the next one.
    #[serde(skip_serializing_if = "is_default")]
    delay_s: u64,
    /// The directory URL of the CA at the last attempt.
    #[serde(skip_serializing_if = "is_default")]
    directory: Option<String>,
    /// The end of that CA's `Retry-After`, and the orders that it applies to.
    #[serde(skip_serializing_if = "is_default")]
    retry_after: Option<(u64, Scope)>,
    #[serde(skip_serializing_if = "is_default")]
    issuance: Option<Issuance>,
}

/// The origin of a certificate from ACME, and its CA's renewal information.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Issuance {
    secret: SecretId,
    directory: String,
    /// The CA's suggested renewal window, in Unix time.
    window: Option<Range<u64>>,
    next_check_unix_s: u64,
    /// The number of predecessors in a row that were replaced in the first third of their lifetime.
    early_renewals: usize,
}

/// The orders that a `Retry-After` applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    /// Those for one host.
    Host,
    /// All orders at that CA.
    Account,
}

/// A failed order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The cause, for users.
    pub cause: String,
    /// The CA's `Retry-After`, in seconds.
    pub retry_after: Option<(u64, Scope)>,
}

/// The result of a request for renewal information.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RenewalInfo {
    /// The suggested window in Unix time, unless the request has failed or the CA has no ARI.
    pub window: Option<Range<u64>>,
    /// The CA's `Retry-After`.
    pub retry_after_s: Option<u64>,
}

impl Order {
    /// Whether `end_unix_s` is ahead. A longer wait than the stored delay comes from a wrong clock.
    fn waits_until(&self, end_unix_s: u64, now_unix_s: u64) -> bool {
        (1..=self.delay_s.saturating_add(CLOCK_TOLERANCE_S)).contains(&end_unix_s.saturating_sub(now_unix_s))
    }

    fn imposed_wait(&self, now_unix_s: u64) -> Option<(u64, Scope)> {
        self.retry_after.filter(|(end_unix_s, _)| self.waits_until(*end_unix_s, now_unix_s))
    }
}

fn default_renewal_unix_s(certificate: &Certificate) -> u64 {
    certificate.not_after_unix_s - certificate.lifetime_s() / 3
}

fn order_key(host: &str) -> Option<Key> {
    Some(CatalogKey::Order(acme_name(host)?).into())
}

/// One machine's view of the schedule.
#[derive(Clone, Copy)]
pub struct Schedule<'a> {
    /// The secrets and orders.
    pub catalog: &'a Catalog,
    /// The directory URL of this machine's CA.
    pub directory: &'a str,
    /// Whether this is the one machine that follows a change of the CA. If all did, machines with different
    /// settings would replace each other's certificates in turn.
    pub decides_ca: bool,
    /// The current time.
    pub now_unix_s: u64,
}

impl Schedule<'_> {
    fn order(&self, host: &str) -> Order {
        let stored = acme_name(host).and_then(|name| self.catalog.orders.get(&name));
        stored.map(|it| it.record.clone()).unwrap_or_default()
    }

    fn replace_order(&self, host: &str, order: &Order) -> Option<Txn> {
        let (key, stored) = (order_key(host)?, self.catalog.orders.get(&acme_name(host)?));
        let guards = vec![unchanged(&key, stored.map(|it| it.revision))];
        Some(Txn { guards, ops: vec![put(&key, json(order), None)] })
    }

    /// The host's certificate from ACME. One without a record counts as this CA's.
    fn issued(&self, host: &str) -> Option<(&SecretRecord, &Certificate, Issuance)> {
        let (name, id, certificate) = from_acme(self.catalog, host)?;
        let issuance = self.order(host).issuance.filter(|it| it.secret == *id);
        Some((&self.catalog.secrets[name], certificate, issuance.unwrap_or_else(|| self.issuance(id, 0))))
    }

    fn issuance(&self, secret: &SecretId, early_renewals: usize) -> Issuance {
        let (secret, directory) = (secret.clone(), self.directory.to_owned());
        Issuance { secret, directory, window: None, next_check_unix_s: 0, early_renewals }
    }

    fn has_own_certificate(&self, host: &str) -> bool {
        own(self.catalog).any(|(_, _, it)| it.covers(host) && it.invalid_by_s(self.now_unix_s) == 0)
    }

    fn is_due(&self, host: &str) -> bool {
        let Some((secret, certificate, issuance)) = self.issued(host) else { return true };
        let suggested = issuance.window.filter(|window| !window.is_empty()).map(|window| {
            // The ID is random, so clusters spread over the window while all machines agree.
            let digits = secret.id.as_str().bytes();
            let random = digits.fold(0_u64, |sum, digit| sum.wrapping_mul(31).wrapping_add(digit.into()));
            let earliest = secret.updated_unix_s + MIN_AGES_S[issuance.early_renewals.min(2)];
            let latest = certificate.not_after_unix_s - certificate.lifetime_s() / 6;
            (window.start + random % (window.end - window.start)).max(earliest).min(latest)
        });
        suggested.unwrap_or(default_renewal_unix_s(certificate)) <= self.now_unix_s
            || (self.decides_ca && issuance.directory != self.directory)
    }

    /// Whether the CA has asked for a pause in all orders.
    pub fn is_paused(&self) -> bool {
        let at_this_ca =
            self.catalog.orders.values().filter(|it| it.directory.as_deref() == Some(self.directory));
        at_this_ca.filter_map(|it| it.imposed_wait(self.now_unix_s)).any(|(_, scope)| scope == Scope::Account)
    }

    /// The host's order. Failures at another CA do not count for the machine that decides on the CA. The others
    /// wait a day longer after those, or their attempts would keep resetting the backoff.
    fn current_order(&self, host: &str) -> Order {
        let mut order = self.order(host);
        if order.error.is_some() && order.directory.as_ref().is_some_and(|it| it != self.directory) {
            if self.decides_ca {
                return Order { issuance: order.issuance, ..Order::default() };
            }
            order.next_attempt_unix_s = order.next_attempt_unix_s.saturating_add(DAY_S);
            order.delay_s = order.delay_s.saturating_add(DAY_S);
        }
        order
    }

    /// The transaction that claims the next order for a host, if one is due.
    pub fn claim(&self, host: &str) -> Option<Txn> {
        let order = self.current_order(host);
        let is_delayed = order.waits_until(order.next_attempt_unix_s, self.now_unix_s);
        if is_delayed || self.has_own_certificate(host) || !self.is_due(host) || self.is_paused() {
            return None;
        }
        let claimed = Order {
            next_attempt_unix_s: self.now_unix_s + ORDER_TIMEOUT_S,
            delay_s: ORDER_TIMEOUT_S,
            directory: Some(self.directory.to_owned()),
            retry_after: None,
            ..order
        };
        self.replace_order(host, &claimed)
    }

    /// The certificate that an order names as its predecessor, which exempts it from rate limits.
    pub fn replaces(&self, host: &str) -> Option<SecretId> {
        let (_, _, issuance) = self.issued(host)?;
        (issuance.window.is_some() && issuance.directory == self.directory).then_some(issuance.secret)
    }

    /// Records the result of an order: a secret with its envelope, or a failure.
    ///
    /// # Panics
    /// If [`Self::claim`] would not return an order for the host.
    pub fn finish(&self, host: &str, result: Result<(SecretRecord, Op), Failure>) -> Txn {
        let name = acme_name(host).expect("the order was claimed");
        let mut order = Order { directory: Some(self.directory.to_owned()), ..Order::default() };
        let mut ops = Vec::new();
        let failure = match result {
            Ok((secret, envelope)) => {
                ops.extend([envelope, put(&CatalogKey::Secret(name.clone()).into(), json(&secret), None)]);
                order.issuance = Some(self.issuance(&secret.id, self.early_renewals(host)));
                let is_due =
                    secret.certificate.is_none_or(|it| default_renewal_unix_s(&it) <= self.now_unix_s);
                let cause = "the new certificate is already due for renewal; check the clock".to_owned();
                is_due.then_some(Failure { cause, retry_after: None })
            }
            Err(failure) => {
                order.issuance = self.order(host).issuance;
                Some(failure)
            }
        };
        if let Some(Failure { cause, retry_after }) = failure {
            let failures = self.current_order(host).failures;
            let imposed = retry_after.map(|(wait_s, scope)| (wait_s.min(MAX_RETRY_AFTER_S), scope));
            order.delay_s = self.backoff_s(host, failures).max(imposed.map_or(0, |(wait_s, _)| wait_s));
            order.next_attempt_unix_s = self.now_unix_s + order.delay_s;
            order.retry_after = imposed.map(|(wait_s, scope)| (self.now_unix_s + wait_s, scope));
            (order.failures, order.error) = (failures + 1, Some(cause.chars().take(500).collect()));
        }
        // The record outlives a success, so that a claim based on an older read fails.
        ops.push(put(&CatalogKey::Order(name).into(), json(&order), None));
        Txn { guards: Vec::new(), ops }
    }

    /// A certificate that is about to expire gets a few more attempts.
    fn backoff_s(&self, host: &str, failures: usize) -> u64 {
        let left_s =
            self.issued(host).and_then(|(_, it, _)| it.not_after_unix_s.checked_sub(self.now_unix_s));
        let limit_s = left_s.map_or(DAY_S, |left_s| (left_s / 4).max(HOUR_S));
        RETRY_DELAYS_S[failures.min(RETRY_DELAYS_S.len() - 1)].min(limit_s)
    }

    fn early_renewals(&self, host: &str) -> usize {
        let early = self.issued(host).filter(|(secret, certificate, issuance)| {
            issuance.directory == self.directory
                && self.now_unix_s.saturating_sub(secret.updated_unix_s) < certificate.lifetime_s() / 3
        });
        early.map_or(0, |(_, _, issuance)| issuance.early_renewals + 1)
    }

    /// The host's certificate, if it is time to ask the CA for its renewal information.
    pub fn needs_check(&self, host: &str) -> Option<SecretId> {
        let (_, certificate, issuance) = self.issued(host)?;
        let wait_s = issuance.next_check_unix_s.saturating_sub(self.now_unix_s);
        let is_due = !(1..=DAY_S + CLOCK_TOLERANCE_S).contains(&wait_s)
            && issuance.directory == self.directory
            && self.now_unix_s <= certificate.not_after_unix_s;
        (is_due && !self.has_own_certificate(host) && !self.is_paused()).then_some(issuance.secret)
    }

    /// Records the renewal information. A failed request keeps the previous window.
    pub fn finish_check(&self, host: &str, info: RenewalInfo) -> Option<Txn> {
        let (_, _, issuance) = self.issued(host)?;
        let interval_s = info.retry_after_s.unwrap_or(CHECK_INTERVAL_S).clamp(10, DAY_S);
        let issuance = Issuance {
            window: info.window.filter(|window| !window.is_empty()).or(issuance.window),
            next_check_unix_s: self.now_unix_s + interval_s,
            ..issuance
        };
        self.replace_order(host, &Order { issuance: Some(issuance), ..self.order(host) })
    }
}

/// Ends the backoff of a host's failed order.
///
/// # Errors
/// If no order for the host has failed, or its CA has asked for a pause.
pub fn retry(catalog: &Catalog, host: &str, now_unix_s: u64) -> Outcome {
    let stored = acme_name(host).and_then(|name| catalog.orders.get(&name)).filter(|it| it.error.is_some());
    let Some((stored, key)) = stored.zip(order_key(host)) else {
        let text = format!("no certificate order for {host} has failed; see fleetctl list-routes");
        return Err(ApiError::new(404, text));
    };
    let at_this_ca = catalog.orders.values().filter(|it| it.directory == stored.directory);
    let shared = at_this_ca.filter_map(|it| it.imposed_wait(now_unix_s)).filter(|it| it.1 == Scope::Account);
    if let Some(end_unix_s) = shared.chain(stored.imposed_wait(now_unix_s)).map(|(end, _)| end).max() {
        let text = format!("the CA accepts no order for {host} before {} UTC", utc(end_unix_s));
        return Err(ApiError::new(409, text));
    }
    let order = Order { next_attempt_unix_s: now_unix_s, delay_s: 0, failures: 0, ..stored.record.clone() };
    let guards = vec![unchanged(&key, Some(stored.revision))];
    Ok((vec![Txn { guards, ops: vec![put(&key, json(&order), None)] }], Report::default()))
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
    let expiry = |name: &Name| Some(catalog.secrets.get(name)?.certificate.as_ref()?.not_after_unix_s);
    let unused = catalog.orders.iter().filter(|(name, order)| {
        name.as_str().strip_prefix(ACME_PREFIX).is_some_and(|host| !hosts.contains(host))
            && expiry(name).unwrap_or(0).max(order.next_attempt_unix_s) < now_unix_s
    });
    for (name, order) in unused.take(MAX_TXN_OPS / 2) {
        let key = Key::from(CatalogKey::Order(name.clone()));
        txn.guards.push(unchanged(&key, Some(order.revision)));
        txn.ops.push(delete(&key));
        txn.ops.extend(expiry(name).map(|_| delete(&CatalogKey::Secret(name.clone()).into())));
    }
    txn
}
