//! Follows the certificates of the routed hosts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use proa_base::utc::now_unix_s;
use proa_fleet_model::service::certificates::{choose, covered_names, next_change_unix_s};
use proa_fleet_model::{service::catalog::Catalog, service::records::SecretId};
use proa_fleet_registry::certificates::{CertificateStore, Error, parse};
use proa_network_model::addresses::default_host;
use tokio::{sync::watch, time::sleep};

use super::{Demand, acme::AccountKey};
use crate::daemon::report;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Covers a store that was restored from a snapshot.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);

/// The proxy's secrets.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Certificates {
    /// The chain and private key of each host that has one.
    pub pems: BTreeMap<String, Arc<str>>,
    /// The one for clients that send no server name, unless that is the self-signed one.
    pub default: Option<Arc<str>>,
    /// The thumbprint of the ACME account, for each host.
    pub challenges: BTreeMap<String, String>,
}

type Cache = BTreeMap<SecretId, Arc<str>>;

pub(super) async fn follow(
    store: CertificateStore,
    mut demand: watch::Receiver<Option<Demand>>,
    output: watch::Sender<Option<Certificates>>,
) {
    let (mut cache, mut reported) = (Cache::new(), None);
    loop {
        let current = demand.borrow_and_update().clone();
        let pass = async {
            let Some(current) = current.as_ref().filter(|it| it.has_any_host || !it.hosts.is_empty()) else {
                output.send_replace(current.as_ref().map(|_| Certificates::default()));
                return std::future::pending().await;
            };
            let Ok((catalog, revision)) = store.read().await else { return sleep(RETRY_INTERVAL).await };
            let mut certificates = output.borrow().clone().unwrap_or_default();
            let now = now_unix_s();
            let result = update(&store, &catalog, current, now, &mut cache, &mut certificates).await;
            output.send_replace(Some(certificates));
            let next =
                next_change_unix_s(&catalog, now).map_or(Duration::MAX, |it| Duration::from_secs(it - now));
            let pause = if result.is_ok() { RESYNC_INTERVAL.min(next) } else { RETRY_INTERVAL };
            report(&mut reported, result.err().map(|error| format!("cannot load a certificate: {error}")));
            let _ = tokio::time::timeout(pause, store.changed(revision)).await;
        };
        tokio::select! {
            () = pass => {}
            changed = demand.changed() => if changed.is_err() { return },
        }
    }
}

/// A host whose secret is unreadable keeps its previous certificate, and does not affect the others.
async fn update(
    store: &CertificateStore,
    catalog: &Catalog,
    demand: &Demand,
    now_unix_s: u64,
    cache: &mut Cache,
    certificates: &mut Certificates,
) -> Result<(), Error> {
    let hosts = &demand.hosts;
    let others = if demand.has_any_host { covered_names(catalog, now_unix_s) } else { BTreeSet::new() };
    let chosen: BTreeMap<_, _> =
        hosts.union(&others).filter_map(|host| Some((host, choose(catalog, host, now_unix_s)?))).collect();
    let ids: BTreeSet<_> = chosen.values().map(|(_, id, _)| *id).collect();
    cache.retain(|id, _| ids.contains(id));
    certificates.pems.retain(|host, _| chosen.contains_key(host));
    let mut result = Ok(());
    for (host, (name, id, _)) in chosen {
        if !cache.contains_key(id) {
            match store.open(id).await.and_then(|value| Ok(parse(&value)?)) {
                Ok((_, pem)) => drop(cache.insert(id.clone(), pem.into())),
                Err(error) => result = Err(format!("{name}: {error}").into()),
            }
        }
        certificates.pems.extend(cache.get(id).map(|pem| (host.clone(), pem.clone())));
    }
    let default = default_host(certificates.pems.keys(), &demand.addresses);
    certificates.default = default.map(|host| certificates.pems[host].clone());
    if let Some(account) = AccountKey::load(store, catalog).await? {
        certificates.challenges =
            hosts.iter().map(|host| (host.clone(), account.thumbprint.clone())).collect();
    }
    result
}
