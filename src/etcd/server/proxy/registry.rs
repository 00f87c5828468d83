//! Who the proxies are: each registers itself, and clients are told of them as of members.
//!
//! Source: etcd 3.5, `proxy/grpcproxy/register.go` and `cluster.go`.

use std::time::Duration;

use bytes::Bytes;
use proa_etcd_api::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, Member, MemberListResponse, PutRequest, RangeRequest,
    RangeResponse,
};
use proa_etcd_client::{Client, Error, prefix_range};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::namespace::Namespace;
use super::settings::Place;

/// Between two attempts to register.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long a proxy that ends may take to say so.
const LEAVE_PATIENCE: Duration = Duration::from_secs(1);

/// Where the proxies are written down.
#[derive(Clone)]
pub struct Registry {
    /// The cluster.
    pub client: Client,
    /// What stands in front of keys.
    pub namespace: Namespace,
    /// How this proxy is found.
    pub place: Place,
    /// The name of this machine.
    pub host_name: String,
}

impl Registry {
    /// Keeps this proxy registered, for ever.
    pub async fn stay(self) {
        let Some(prefix) = self.place.prefix.clone() else { return };
        let mut last_trouble = String::new();
        loop {
            match self.register(&prefix).await {
                Ok(()) => last_trouble.clear(),
                Err(error) => {
                    let trouble = error.to_string();
                    if trouble != last_trouble {
                        tracing::warn!("cannot register under {prefix}: {trouble}");
                        last_trouble = trouble;
                    }
                }
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Takes this proxy off the list; one that cannot do so is taken off when its time has passed.
    pub async fn leave(&self) {
        let Some(prefix) = &self.place.prefix else { return };
        let request = DeleteRangeRequest { key: self.key(prefix), ..DeleteRangeRequest::default() };
        if let Ok(Err(error)) = timeout(LEAVE_PATIENCE, self.client.delete_range(request)).await {
            tracing::warn!("cannot deregister from {prefix}: {error}");
        }
    }

    fn key(&self, prefix: &str) -> Bytes {
        self.namespace.key(format!("{prefix}/{}", self.place.advertised).as_bytes())
    }

    /// Registers once, and returns when that has ended.
    async fn register(&self, prefix: &str) -> Result<(), Error> {
        let lease = LeaseGrantRequest { ttl: self.place.ttl_s, id: 0 };
        let lease = self.client.lease_grant(lease).await?.id;
        let address = &self.place.advertised;
        let put = PutRequest {
            key: self.key(prefix),
            value: entry(address, &self.host_name).into(),
            lease,
            ..PutRequest::default()
        };
        self.client.put(put).await?;
        tracing::info!("registered {address} under {prefix}");
        let mut renewals = self.client.keep_alive(lease);
        while renewals.next().await.is_some() {}
        Ok(())
    }

    /// The members as clients of this proxy see them: the proxies that are registered, or this one
    /// alone; `None` when they see the cluster's own.
    pub async fn members(&self) -> Option<MemberListResponse> {
        let Place { advertised, prefix, .. } = &self.place;
        if advertised.is_empty() {
            return None;
        }
        let registered = match prefix {
            None => Vec::new(),
            Some(prefix) => {
                let (key, range_end) = prefix_range(&self.namespace.key(format!("{prefix}/").as_bytes()));
                let request = RangeRequest { key, range_end, ..RangeRequest::default() };
                // Where the others cannot be looked up there is still this one.
                registered(&self.client.range(request).await.unwrap_or_default())
            }
        };
        let own = || vec![member(&self.host_name, advertised)];
        let members = if registered.is_empty() { own() } else { registered };
        Some(MemberListResponse { members, ..MemberListResponse::default() })
    }
}

fn member(name: &str, url: &str) -> Member {
    Member { name: name.to_owned(), client_urls: vec![url.to_owned()], ..Member::default() }
}

/// What is written down of a proxy; its name is JSON inside of JSON.
fn entry(address: &str, name: &str) -> String {
    json!({ "Op": 0, "Addr": address, "Metadata": json!({ "name": name }).to_string() }).to_string()
}

/// The proxies of a registry; what is none is passed over.
fn registered(found: &RangeResponse) -> Vec<Member> {
    let read = |value: &Bytes| {
        let entry: Value = serde_json::from_slice(value).ok()?;
        let about: Value = serde_json::from_str(entry["Metadata"].as_str()?).ok()?;
        Some(member(about["name"].as_str()?, entry["Addr"].as_str()?))
    };
    found.kvs.iter().filter_map(|entry| read(&entry.value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proa_etcd_api::mvccpb::KeyValue;

    #[test]
    fn a_proxy_is_written_down_as_by_etcd() {
        let text = entry("127.0.0.1:23790", "host");
        assert_eq!(text, r#"{"Op":0,"Addr":"127.0.0.1:23790","Metadata":"{\"name\":\"host\"}"}"#);
        let kvs = [text, "nonsense".to_owned()]
            .map(|value| KeyValue { value: value.into(), ..KeyValue::default() });
        let found = RangeResponse { kvs: kvs.into(), ..RangeResponse::default() };
        assert_eq!(registered(&found), [member("host", "127.0.0.1:23790")]);
    }
}
