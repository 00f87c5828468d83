//! The commands of `proa-key` that use the store: recording, listing and revoking identities.

use std::error::Error;
use std::time::Duration;

use proa_base::{copied::is_machine, machine, settings::list, utc::utc};
use proa_etcd_client::api::etcdserverpb::{PutRequest, RangeRequest};
use proa_etcd_client::{Client, Timeouts, identities, prefix_range};
use proa_key::{IDENTITIES_PREFIX, IdentityRecord, OUT_PREFIX, ShutOut, Sighting, revocation_warning};
use proa_transport::tls::Pass;
use serde_json::json;
use tokio::runtime::Runtime;

/// Issuing must not wait long for a store that is down: it works without one.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);
/// How far a revocation may reach into the future. New identities of that name are refused until then.
const MAX_CLOCK_SKEW_S: u64 = 3600;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// A client of the cluster's store.
pub struct Store {
    client: Client,
    runtime: Runtime,
}

/// One line of the list: an identity, or a revoked name without a known one.
struct Row {
    name: String,
    record: Option<IdentityRecord>,
    is_seen: bool,
    state: &'static str,
}

fn given_endpoints(flag: Option<String>) -> Option<String> {
    flag.or_else(|| std::env::var("ETCDCTL_ENDPOINTS").ok().filter(|given| !given.is_empty()))
}

/// Records a new identity, on a machine or where endpoints are given. Elsewhere there is no store to ask.
pub fn record_issued(endpoints: Option<String>, record: &IdentityRecord) -> Result<()> {
    let endpoints = given_endpoints(endpoints);
    if endpoints.is_none() && !is_machine() {
        return Ok(());
    }
    let Store { client, runtime } = Store::new(endpoints, Pass::Machine(machine::key_file()))?;
    let put = identities::record(&client, record, Sighting::Issued);
    let done = runtime.block_on(async { tokio::time::timeout(RECORD_TIMEOUT, put).await });
    Ok(done.map_err(|_| "timed out waiting for the store")??)
}

impl Store {
    /// With the identity of whoever runs the command.
    pub fn of_user(endpoints: Option<String>, identity: Option<String>) -> Result<Self> {
        let pass = Pass::of_user(identity)?.ok_or(
            "no cluster key or identity found: run this as root on a machine, or pass --identity \
             FILE (an unauthenticated cluster has no identities)",
        )?;
        Self::new(given_endpoints(endpoints), pass)
    }

    fn new(endpoints: Option<String>, pass: Pass) -> Result<Self> {
        let endpoints = list(endpoints.as_deref().unwrap_or("http://127.0.0.1:2379"));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Self { client: Client::with_tls(&endpoints, Timeouts::default(), pass.into())?, runtime })
    }

    fn rows(&self, now_unix_s: u64) -> Result<Vec<Row>> {
        let (key, range_end) = prefix_range(IDENTITIES_PREFIX.as_bytes());
        let stored = self.runtime.block_on(self.client.range(RangeRequest {
            key,
            range_end,
            ..RangeRequest::default()
        }))?;
        let (_, revoked) = self.runtime.block_on(identities::revoked(&self.client))?;
        let is_seen = |value: &[u8]| value == Sighting::Seen.as_str().as_bytes();
        let records =
            stored.kvs.iter().filter_map(|kv| Some((IdentityRecord::from_key(&kv.key)?, is_seen(&kv.value))));
        Ok(rows(records, &revoked, now_unix_s))
    }

    /// The inventory as a table, or as JSON.
    pub fn list(&self, is_json: bool) -> Result<String> {
        let rows = self.rows(super::now_unix_s()?)?;
        Ok(if is_json { as_json(&rows) } else { as_table(&rows) })
    }

    /// Revokes a name, also an unknown one: its identity may have been issued offline and never used.
    pub fn revoke(&self, name: &str, now_unix_s: u64) -> Result<String> {
        let rows = self.rows(now_unix_s)?;
        let issued = || rows.iter().filter(|row| row.name == name).filter_map(|row| row.record.as_ref());
        let key = format!("{OUT_PREFIX}{name}").into();
        // With a clock that is behind the issuer's, an identity would otherwise count as a newer one.
        let times = issued().map(|record| record.issued_unix_s);
        let until_unix_s =
            times.filter(|unix_s| *unix_s <= now_unix_s + MAX_CLOCK_SKEW_S).fold(now_unix_s, u64::max);
        let put = PutRequest { key, value: until_unix_s.to_string().into(), ..PutRequest::default() };
        self.runtime.block_on(self.client.put(put))?;
        let valid: Vec<&str> =
            rows.iter().filter(|row| row.state == "valid").map(|row| row.name.as_str()).collect();
        let is_known = issued().next().is_some();
        revocation_warning(name, is_known, &valid).inspect(|warning| super::warn(warning));
        Ok(match is_known {
            true => format!("revoked all identities of {name}; identities issued from now on are valid\n"),
            false => format!("identities named exactly {name:?} are revoked, if there are any\n"),
        })
    }
}

fn rows(
    records: impl Iterator<Item = (IdentityRecord, bool)>,
    revoked: &ShutOut,
    now_unix_s: u64,
) -> Vec<Row> {
    let row = |(record, is_seen): (IdentityRecord, bool)| {
        let state = if revoked.has(&record.name, record.issued_unix_s, now_unix_s) {
            "revoked"
        } else if record.expires_unix_s < now_unix_s {
            "expired"
        } else {
            "valid"
        };
        Row { name: record.name.clone(), record: Some(record), is_seen, state }
    };
    let mut rows: Vec<Row> = records.map(row).collect();
    for name in revoked.0.keys().filter(|name| !name.starts_with(proa_key::RETIRED_MACHINE)) {
        if !rows.iter().any(|row| row.name == *name) {
            rows.push(Row { name: name.clone(), record: None, is_seen: false, state: "revoked" });
        }
    }
    rows.sort_by(|one, other| one.name.cmp(&other.name));
    rows
}

fn as_json(rows: &[Row]) -> String {
    let object = |Row { name, record, is_seen, state }: &Row| {
        json!({
            "name": name,
            "role": record.as_ref().map(|record| record.role.as_str()),
            "issued_unix_s": record.as_ref().map(|record| record.issued_unix_s),
            "expires_unix_s": record.as_ref().map(|record| record.expires_unix_s),
            "seen": is_seen,
            "state": state,
        })
    };
    format!("{}\n", rows.iter().map(object).collect::<serde_json::Value>())
}

fn as_table(rows: &[Row]) -> String {
    let cells = |row: &Row| {
        let [role, issued, expires] = match &row.record {
            Some(record) => [record.role.to_string(), utc(record.issued_unix_s), utc(record.expires_unix_s)],
            None => ["-"; 3].map(str::to_owned),
        };
        [
            row.name.clone(),
            role,
            issued,
            expires,
            if row.is_seen { "yes" } else { "no" }.to_owned(),
            row.state.to_owned(),
        ]
    };
    let header = ["NAME", "ROLE", "ISSUED", "EXPIRES", "SEEN", "STATE"].map(str::to_owned);
    let lines: Vec<[String; 6]> = std::iter::once(header).chain(rows.iter().map(cells)).collect();
    let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0);
    let widths: [usize; 6] = std::array::from_fn(width);
    let render = |line: &[String; 6]| {
        let padded: String =
            line.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}  ")).collect();
        format!("{}\n", padded.trim_end())
    };
    lines.iter().map(render).collect()
}
