//! Issues, renews, lists and revokes identities, and keeps them across a key rotation.

use std::time::Duration;

use proa_admin_model::identities::{ISSUANCES_PREFIX, Inventory, Issuance, Keep, Order, PREFIXES, renewal};
use proa_base::{cluster_version::Feature, random::random, utc::now_unix_s};
use proa_etcd_client::{identities, txn};
use proa_fleet_model::service::features::SINCE;
use proa_fleet_model::txn::MAX_TXN_OPS;
use proa_key::{
    Authority, ClusterKey, IdentityRecord, OUT_PREFIX, Person, PublicKey, Sighting, certificate_fingerprint,
    kept,
};
use proa_machine_api::{Code, Error, Result};
use proa_transport::tls::read_keys;

use crate::daemon::Daemon;

const NO_KEY: &str = "the cluster has no key, and so no identities; run proactl auth enable";
/// A revocation covers the second in which it was made.
const REVOCATION_WAIT: Duration = Duration::from_millis(1100);
/// A renewal may have been under way during a revocation.
const MAX_REVOCATIONS: usize = 5;

fn invalid(message: impl ToString) -> Error {
    Error::new(Code::Invalid, message.to_string())
}

fn keys(daemon: &Daemon) -> Result<proa_key::Keys> {
    daemon.tls.as_ref().ok_or_else(|| Error::new(Code::Conflict, NO_KEY))?;
    Ok(read_keys(&daemon.key_file)?)
}

async fn require(daemon: &Daemon, name: &str) -> Result {
    let verdict =
        proa_fleet_registry::features::require(&daemon.fleet()?.registry, Feature { name, needs: SINCE })
            .await?;
    verdict.map_err(|it| Error::new(Code::Conflict, it))
}

pub async fn list(daemon: &Daemon) -> Result<Inventory> {
    let names = Vec::from_iter(keys(daemon)?.all().map(ClusterKey::cluster));
    let entries = identities::entries(&daemon.client()?, &PREFIXES).await?;
    Ok(Inventory::of(entries.iter().map(|it| (&it.key[..], &it.value[..])), Some(&names), now_unix_s()))
}

/// Returns the certificate and the CA's, in PEM.
pub async fn issue(daemon: &Daemon, order: Order, issuer: Option<String>) -> Result<String> {
    let (role, public_key) =
        (order.check().map_err(invalid)?, order.public_key.parse::<PublicKey>().map_err(invalid)?);
    let (key, client) = (keys(daemon)?.own, daemon.client()?);
    if role.has_projects() {
        require(daemon, "an identity for some projects").await?;
    }
    let (_, revoked) = identities::revoked(&client).await?;
    let is_revoked = || revoked.has(&order.name, now_unix_s(), now_unix_s());
    if is_revoked() {
        tokio::time::sleep(REVOCATION_WAIT).await;
    }
    if is_revoked() {
        return Err(Error::new(
            Code::Conflict,
            "the name is revoked until a later time; check the clocks, and try again",
        ));
    }
    let (name, made_unix_s) = (order.name.clone(), now_unix_s());
    let person = Person {
        name,
        role,
        made_unix_s,
        until_unix_s: made_unix_s.saturating_add(order.lifetime_s),
        random: random()?,
    };
    let projects = order.projects.as_ref().map(ToString::to_string);
    let (der, pem) = Authority::new(&key).certify(&person, projects.as_deref(), &public_key);
    let record =
        serde_json::to_vec(&Issuance { order, issued_unix_s: made_unix_s, key: key.cluster(), issuer })?;
    let put = txn::put(format!("{ISSUANCES_PREFIX}{}", certificate_fingerprint(&der)), record, 0);
    client.commit(Vec::new(), vec![put]).await?;
    Ok(pem)
}

/// Issues the successor of the identity with which a client has connected to this machine.
pub async fn renew(
    daemon: &Daemon,
    caller: Option<(IdentityRecord, Sighting)>,
    public_key: String,
) -> Result<String> {
    let Some((record, Sighting::Presented { fingerprint, .. })) = caller else {
        return Err(invalid("only an identity can be renewed, and only at the machine that it connects to"));
    };
    let client = daemon.client()?;
    let stored = identities::entries(&client, &[&format!("{ISSUANCES_PREFIX}{fingerprint}")]).await?.pop();
    let issuance = stored.map(|it| serde_json::from_slice(&it.value)).transpose()?;
    let (order, issuer) =
        renewal(&record, issuance, public_key).map_err(|it| Error::new(Code::Denied, it))?;
    let pem = issue(daemon, order, issuer).await?;
    // A revocation after this read sees the new record.
    match identities::revoked(&client).await?.1.has(&record.name, record.issued_unix_s, now_unix_s()) {
        true => Err(Error::new(Code::Denied, "this identity was revoked")),
        false => Ok(pem),
    }
}

pub async fn revoke(daemon: &Daemon, name: &str) -> Result {
    proa_key::check_name(name).map_err(invalid)?;
    let mut inventory = list(daemon).await?;
    for _ in 0..MAX_REVOCATIONS {
        identities::revoke(&daemon.client()?, name, inventory.revocation_time(name, now_unix_s())).await?;
        inventory = list(daemon).await?;
        if inventory.valid().all(|it| it.name != name) {
            return Ok(());
        }
    }
    Err(format!("{name} keeps getting new identities; try again").into())
}

/// Replaces the list of the identities that a new cluster key keeps.
pub async fn keep(daemon: &Daemon, Keep { key, certificates }: Keep) -> Result {
    if !certificates.is_empty() {
        require(daemon, "identities that outlast a key rotation").await?;
    }
    let (new, keys, client): (ClusterKey, _, _) = (key.parse()?, keys(daemon)?, daemon.client()?);
    let ((_, list), name) = (identities::revoked(&client).await?, new.cluster());
    let chain = match keys.all().find(|it| **it != new) {
        Some(old) => {
            kept::extend_chain(&list, (old, &new), |signer| certificates.iter().any(|it| it.0 == signer))
        }
        None => kept::chain(&list, &name),
    };
    let wanted = kept::entries(&name, &chain, certificates.iter().map(|it| &it.1));
    let is_obsolete = |entry: &&String| {
        let is_other = |key| key != name && keys.all().any(|it| it.cluster() == key);
        kept::key_of(entry).is_some_and(|key| !is_other(key)) && !wanted.0.contains_key(*entry)
    };
    let deletes = list.0.keys().filter(is_obsolete).map(|it| txn::delete(format!("{OUT_PREFIX}{it}")));
    let puts =
        wanted.0.iter().map(|(entry, value)| txn::put(format!("{OUT_PREFIX}{entry}"), value.to_string(), 0));
    for ops in Vec::from_iter(puts.chain(deletes)).chunks(MAX_TXN_OPS) {
        client.commit(Vec::new(), ops.to_vec()).await?;
    }
    Ok(())
}
