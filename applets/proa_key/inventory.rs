//! The commands of `proa-key` that use the store: recording, listing and revoking identities.

use std::error::Error;
use std::time::Duration;

use proa_admin_model::identities::{Inventory, PREFIXES, Row};
use proa_base::{copied::is_machine, machine, settings::list, utc::utc};
use proa_etcd_client::{Client, Timeouts, identities};
use proa_key::{
    ClusterKey, IdentityRecord, ShutOut, Sighting, certificate_fingerprint, kept, key_of_authority,
};
use proa_transport::tls::{Pass, certificates, read_keys, x509::Certificate};
use serde_json::json;
use tokio::runtime::Runtime;

/// Issuing must not wait long for a store that is down: it works without one.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// A client of the cluster's store.
pub struct Store {
    client: Client,
    runtime: Runtime,
    pass: Pass,
}

/// The names of the keys that the cluster trusts, as far as a pass that it has accepted tells them.
fn trusted_keys(pass: &Pass, list: &ShutOut) -> Result<Vec<String>> {
    let Pass::Person(path) = pass else {
        return Ok(read_keys(pass.file())?.all().map(ClusterKey::cluster).collect());
    };
    let (chain, invalid) = (certificates(path)?, "the identity has no valid certificate");
    let own = chain.first().ok_or(invalid)?;
    let (fingerprint, keys) = (certificate_fingerprint(own), list.0.keys().filter_map(|it| kept::key_of(it)));
    // An identity that has outlasted a rotation is accepted for the new key.
    let keepers = Vec::from_iter(keys.filter(|it| kept::has(list, it, &fingerprint)).map(str::to_owned));
    let issuer = Certificate::of(own).and_then(|it| it.issuer_name()).ok_or(invalid)?;
    Ok(if keepers.is_empty() { vec![key_of_authority(&issuer).ok_or(invalid)?.to_owned()] } else { keepers })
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
    let Store { client, runtime, .. } = Store::new(endpoints, Pass::Machine(machine::key_file()))?;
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
        Ok(Self {
            client: Client::with_tls(&endpoints, Timeouts::default(), pass.clone().into())?,
            runtime,
            pass,
        })
    }

    fn inventory(&self, now_unix_s: u64) -> Result<Inventory> {
        let entries = self.runtime.block_on(identities::entries(&self.client, &PREFIXES))?;
        let entries = entries.iter().map(|it| (&it.key[..], &it.value[..]));
        let keys = trusted_keys(&self.pass, &ShutOut::from_entries(entries.clone()))?;
        Ok(Inventory::of(entries, Some(&keys), now_unix_s))
    }

    /// The inventory as a table, or as JSON.
    pub fn list(&self, is_json: bool) -> Result<String> {
        let rows = self.inventory(super::now_unix_s()?)?.rows;
        Ok(if is_json { as_json(&rows) } else { as_table(&rows) })
    }

    /// Revokes a name, also an unknown one: its identity may have been issued offline and never used.
    pub fn revoke(&self, name: &str, now_unix_s: u64) -> Result<String> {
        let inventory = self.inventory(now_unix_s)?;
        self.runtime.block_on(identities::revoke(
            &self.client,
            name,
            inventory.revocation_time(name, now_unix_s),
        ))?;
        inventory.revocation_warning(name).inspect(|warning| super::warn(warning));
        Ok(match inventory.has(name) {
            true => format!("revoked all identities of {name}; identities issued from now on are valid\n"),
            false => format!("identities named exactly {name:?} are revoked, if there are any\n"),
        })
    }
}

fn as_json(rows: &[Row]) -> String {
    let object = |Row { name, role, issued_unix_s, expires_unix_s, seen, state, .. }: &Row| {
        json!({
            "name": name,
            "role": role,
            "issued_unix_s": issued_unix_s,
            "expires_unix_s": expires_unix_s,
            "seen": seen,
            "state": state,
        })
    };
    format!("{}\n", rows.iter().map(object).collect::<serde_json::Value>())
}

fn as_table(rows: &[Row]) -> String {
    let cells = |row: &Row| {
        let all = [row.role.clone(), row.issued_unix_s.map(utc), row.expires_unix_s.map(utc)];
        let [role, issued, expires] = all.map(|it| it.unwrap_or("-".into()));
        [
            row.name.clone(),
            role,
            issued,
            expires,
            if row.seen { "yes" } else { "no" }.into(),
            row.state.as_str().into(),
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
