//! What the updater has in the cluster's store: releases that failed on any
//! machine, and whether the store answers.

use std::{sync::OnceLock, time::Duration};

use bytes::Bytes;
use proa_base::cluster_version::{ClusterVersion, FEATURES_PREFIX};
use proa_etcd_client::api::etcdserverpb::{PutRequest, RangeRequest};
use proa_etcd_client::{Client, Error, Timeouts};
use proa_update_model::reboot::lease::{Suspect, suspect_key};
use proa_update_model::{failure::Failure, hash::Sha256};
use serde::{Deserialize, Serialize};

use crate::{daemon::now_unix_s, settings::Endpoints};

/// What keys of failed releases start with; the root hash follows.
pub const FAILED_PREFIX: &str = "/proa/update/failed/";

const TIMEOUTS: Timeouts = Timeouts { connect: Duration::from_secs(2), request: Duration::from_secs(3) };

/// The value under such a key.
#[derive(Serialize, Deserialize)]
struct Record {
    version: String,
    reason: String,
    machine: String,
    unix_s: u64,
}

/// The store; absent on a machine that was given none.
pub struct Store {
    endpoints: Endpoints,
    client: OnceLock<Client>,
    machine_id: String,
}

impl Store {
    /// Nothing is sent before the first call.
    ///
    /// # Errors
    /// An endpoint that is none.
    pub fn new(endpoints: &Endpoints, machine_id: &str) -> Result<Self, Error> {
        let (endpoints, machine_id) = (endpoints.clone(), machine_id.to_owned());
        let store = Self { endpoints, client: OnceLock::new(), machine_id };
        match store.client() {
            // A boot that lacks a file is to be given up, for which the updater has to run.
            Ok(_) | Err(Error::Tls(_)) => Ok(store),
            Err(error) => Err(error),
        }
    }

    fn client(&self) -> Result<Option<&Client>, Error> {
        if self.endpoints.urls.is_empty() || self.client.get().is_some() {
            return Ok(self.client.get());
        }
        let client = self.endpoints.client(&self.endpoints.urls, TIMEOUTS)?;
        Ok(Some(self.client.get_or_init(|| client)))
    }

    /// What this cluster holds against a release: that it failed, or for at least `suspect_s`
    /// that a machine which restarted into it is not heard of any more.
    ///
    /// # Errors
    /// The store's.
    pub async fn verdict_on(
        &self,
        version: &str,
        root_hash: &Sha256,
        suspect_s: u64,
    ) -> Result<Option<String>, Error> {
        if let Some(value) = self.get(format!("{FAILED_PREFIX}{root_hash}")).await? {
            return Ok(Some(match serde_json::from_slice::<Record>(&value) {
                Ok(record) => format!("it failed on machine {}: {}", record.machine, record.reason),
                Err(_) => "it is marked as failed in the store".to_owned(),
            }));
        }
        let suspect = self.get(suspect_key(version)).await?;
        let suspect = suspect.and_then(|value| serde_json::from_slice::<Suspect>(&value).ok());
        let is_meant = |suspect: &Suspect| suspect.unix_s.saturating_add(suspect_s) <= now_unix_s();
        Ok(suspect.filter(is_meant).map(|suspect| suspect.reason))
    }

    /// The features in use, each with the version that it needs.
    ///
    /// # Errors
    /// The store's.
    pub async fn features(&self) -> Result<Vec<(String, ClusterVersion)>, Error> {
        let Some(client) = self.client()? else { return Ok(Vec::new()) };
        let (key, range_end) = proa_etcd_client::prefix_range(FEATURES_PREFIX.as_bytes());
        let pairs = client.range(RangeRequest { key, range_end, ..RangeRequest::default() }).await?.kvs;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(pairs
            .iter()
            .map(|it| (text(&it.key[FEATURES_PREFIX.len()..]), ClusterVersion::of_record(&text(&it.value))))
            .collect())
    }

    /// Whether the store has a quorum: reads are linearizable.
    ///
    /// # Errors
    /// Why it does not answer.
    pub async fn check(&self) -> Result<(), Error> {
        self.get(FAILED_PREFIX.to_owned()).await.map(drop)
    }

    async fn get(&self, key: String) -> Result<Option<Bytes>, Error> {
        let Some(client) = self.client()? else { return Ok(None) };
        let answer = client.range(RangeRequest { key: key.into(), ..RangeRequest::default() }).await?;
        Ok(answer.kvs.into_iter().next().map(|found| found.value))
    }

    /// Writes down that a release failed here.
    ///
    /// # Errors
    /// The store's.
    pub async fn tell(&self, failure: &Failure) -> Result<(), Error> {
        let Some(client) = self.client()? else { return Ok(()) };
        let record = Record {
            version: failure.version.clone(),
            reason: failure.reason.clone(),
            machine: self.machine_id.clone(),
            unix_s: failure.unix_s,
        };
        let value = serde_json::to_vec(&record).expect("text and numbers always have a JSON form");
        let key = format!("{FAILED_PREFIX}{}", failure.root_hash);
        client
            .put(PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() })
            .await
            .map(drop)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proa_transport::tls::TlsFiles;

    #[test]
    fn a_missing_file_ends_requests_and_not_the_updater() {
        let files = TlsFiles { trusted_ca: Some("/nowhere/ca.pem".into()), ..TlsFiles::default() };
        let endpoints = |url: &str| Endpoints { urls: vec![url.to_owned()], tls: Some(files.clone()) };
        let store = Store::new(&endpoints("https://127.0.0.1:2379"), "m").unwrap();
        assert!(matches!(store.client(), Err(Error::Tls(_))));
        let plain = Endpoints { tls: None, ..endpoints("127.0.0.1") };
        assert!(matches!(Store::new(&plain, "m"), Err(Error::BadEndpoint { .. })));
    }
}
