//! Follows the certificates of the routed hosts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use proa_fleet_daemon::certificates::{CertificateStore, Error, parse};
use proa_fleet_model::service::{catalog::Catalog, certificates::choose, records::SecretId};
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
        let hosts = demand.borrow_and_update().as_ref().map(|it| it.hosts.clone());
        let pass = async {
            let Some(hosts) = hosts.as_ref().filter(|hosts| !hosts.is_empty()) else {
                output.send_replace(hosts.as_ref().map(|_| Certificates::default()));
                return std::future::pending().await;
            };
            let Ok((catalog, revision)) = store.read().await else { return sleep(RETRY_INTERVAL).await };
            let mut certificates = output.borrow().clone().unwrap_or_default();
            let result = update(&store, &catalog, hosts, &mut cache, &mut certificates).await;
            output.send_replace(Some(certificates));
            let pause = if result.is_ok() { RESYNC_INTERVAL } else { RETRY_INTERVAL };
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
    hosts: &BTreeSet<String>,
    cache: &mut Cache,
    certificates: &mut Certificates,
) -> Result<(), Error> {
    let chosen: BTreeMap<_, _> =
        hosts.iter().filter_map(|host| Some((host, choose(catalog, host)?))).collect();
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
    if let Some(account) = AccountKey::load(store, catalog).await? {
        certificates.challenges =
            hosts.iter().map(|host| (host.clone(), account.thumbprint.clone())).collect();
    }
    result
}
