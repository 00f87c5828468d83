//! Follows the encrypted options of routes. A copy in `/run` lets netd restart without the store.

use std::{collections::BTreeSet, fs, path::Path, time::Duration};

use proa_base::file;
use proa_fleet_model::service::container::Confidential;
use proa_fleet_model::service::records::SecretId;
use proa_fleet_model::service::route_policy::AllCredentials;
use proa_fleet_registry::certificates::{CertificateStore, Error};
use tokio::{sync::watch, time::timeout};

use crate::daemon::report;

const FILE: &str = "/run/netd/credentials.json";
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The outcome of the last pass.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Loaded {
    pub credentials: AllCredentials,
    /// The records that it has loaded or has failed to load.
    pub attempted: BTreeSet<SecretId>,
}

/// The credentials that the previous netd had.
pub fn restore() -> Loaded {
    let credentials = fs::read(FILE).ok().and_then(|it| serde_json::from_slice(&it).ok());
    Loaded { credentials: credentials.unwrap_or_default(), attempted: BTreeSet::new() }
}

/// A record never changes, so each is read once.
pub async fn follow(
    store: CertificateStore,
    mut demand: watch::Receiver<Option<BTreeSet<SecretId>>>,
    output: watch::Sender<Loaded>,
) {
    let mut reported = None;
    loop {
        let wanted = demand.borrow_and_update().clone();
        let mut problem = None;
        if let Some(attempted) = wanted {
            let mut credentials = output.borrow().credentials.clone();
            let result = update(&store, &attempted, &mut credentials).await;
            problem = result.err().map(|error| format!("cannot load the credentials of a route: {error}"));
            let loaded = Loaded { credentials, attempted };
            if *output.borrow() != loaded {
                output.send_replace(loaded);
            }
        }
        let pause = if problem.is_some() { RETRY_INTERVAL } else { Duration::MAX };
        report(&mut reported, problem);
        if timeout(pause, demand.changed()).await.is_ok_and(|it| it.is_err()) {
            return;
        }
    }
}

/// An unreadable record does not affect the others.
async fn update(
    store: &CertificateStore,
    wanted: &BTreeSet<SecretId>,
    all: &mut AllCredentials,
) -> Result<(), Error> {
    let (before, mut result) = (all.clone(), Ok(()));
    all.retain(|id, _| wanted.contains(id));
    for id in wanted.iter().filter(|id| !before.contains_key(*id)) {
        // serde's message could quote a password.
        let parse =
            |bytes: Vec<u8>| serde_json::from_slice::<Confidential>(&bytes).or(Err("invalid record".into()));
        match store.open(id).await.and_then(parse) {
            Ok(confidential) => drop(all.insert(id.clone(), confidential.routes)),
            Err(error) => result = Err(error),
        }
    }
    if *all != before {
        file::replace_secret(Path::new(FILE), &serde_json::to_vec(all)?)?;
    }
    result
}
