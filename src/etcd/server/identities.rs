//! A member's part in revocation and in the inventory of identities. It works on its own store, so it
//! needs neither another daemon nor, to enforce what it knows, a leader.

use std::path::PathBuf;
use std::time::Duration;

use proa_etcd_api::etcdserverpb::{PutRequest, RangeRequest};
use proa_etcd_api::{command::Command, command::command::Op, mvccpb::KeyValue};
use proa_etcd_client::prefix_range;
use proa_etcd_member::node::Node;
use proa_key::{IdentityRecord, OUT_PREFIX, ShutOut, Sighting};
use proa_transport::tls::identities;

/// Between two reads of the revocation list; each is one seek in the local database.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Enforces the store's revocation list from now on, and records the identities that connect.
pub fn start(node: &Node, key_file: PathBuf) {
    // Before the first client is served.
    identities::set_revoked(&key_file, revoked(node));
    let follower = node.clone();
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(proa_base::tick::until_next(POLL_INTERVAL)).await;
            identities::set_revoked(&key_file, revoked(&follower));
        }
    });
    let node = node.clone();
    tokio::spawn(identities::record_seen(move |record, sighting| {
        record_seen(node.clone(), record, sighting)
    }));
}

fn revoked(node: &Node) -> ShutOut {
    let (key, range_end) = prefix_range(OUT_PREFIX.as_bytes());
    let entries = read(node, &RangeRequest { key, range_end, ..RangeRequest::default() });
    ShutOut::from_entries(entries.iter().map(|kv| (&kv.key[..], &kv.value[..])))
}

async fn record_seen(node: Node, record: IdentityRecord, sighting: Sighting) -> bool {
    let put =
        PutRequest { key: record.key().into(), value: sighting.render().into(), ..PutRequest::default() };
    let stored = read(&node, &RangeRequest { key: put.key.clone(), ..RangeRequest::default() });
    stored.iter().any(|kv| kv.value == put.value)
        || node.propose_as_member(Command { op: Some(Op::Put(put)) }).await.is_ok()
}

pub(crate) fn read(node: &Node, request: &RangeRequest) -> Vec<KeyValue> {
    let now = node.view();
    let read = proa_etcd_store::range(&now.view, now.head, request);
    read.expect("the newest revision is neither compacted nor in the future").kvs
}
