//! A client that knows one member and falls back to the others, as fleetd does.

use std::time::{Duration, Instant};

use proa_etcd_client::api::etcdserverpb::{MemberAddRequest, StatusRequest};
use proa_etcd_client::{Client, Watch, WatchItem};
use proa_test_support::etcd;
use proa_test_support::etcd::{Cluster, Member, free_url, put_surely, runtime, wait_for};
use tokio_stream::StreamExt as _;

async fn values(watch: &mut Watch, count: usize) -> Vec<String> {
    let mut values = Vec::new();
    while values.len() < count {
        match tokio::time::timeout(etcd::PATIENCE, watch.next()).await.unwrap().unwrap() {
            WatchItem::Events { events, .. } => {
                let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
                values.extend(events.into_iter().map(|event| text(&event.kv.unwrap().value)));
            }
            WatchItem::Begun { .. } | WatchItem::Progress { .. } => {}
            other => panic!("{other:?}"),
        }
    }
    values
}

#[test]
fn a_client_of_a_dead_member_is_served_by_the_others_and_comes_back() {
    let mut cluster = Cluster::start(3, &[]);
    let runtime = runtime();
    let own = cluster.members[0].client_url.clone();
    let client = {
        let _inside = runtime.enter();
        Client::connect(std::slice::from_ref(&own)).unwrap().falling_back()
    };
    let member_id = || runtime.block_on(client.status(StatusRequest {})).map(|s| s.header.unwrap().member_id);
    let first = runtime.block_on(put_surely(&client, "k", "1"));
    let own_id = member_id().unwrap();
    // It learns beside its requests.
    wait_for("the other members to be known", || {
        member_id().unwrap();
        (client.fallback_endpoints().len() == 2).then_some(())
    });
    let mut watch = {
        let _inside = runtime.enter();
        client.watch("k", "", first)
    };
    assert_eq!(runtime.block_on(values(&mut watch, 1)), ["1"]);

    cluster.members[0].kill();
    runtime.block_on(put_surely(&client, "k", "2"));
    assert_ne!(member_id().unwrap(), own_id);
    assert_eq!(runtime.block_on(values(&mut watch, 1)), ["2"], "the watch goes on elsewhere");

    cluster.members[0].start();
    wait_for("the own member to be asked again", || (member_id().ok()? == own_id).then_some(()));
    runtime.block_on(put_surely(&client, "k", "3"));
    assert_eq!(runtime.block_on(values(&mut watch, 1)), ["3"], "nothing is lost or said twice");
}

#[test]
fn a_client_that_may_not_fall_back_does_not() {
    let mut cluster = Cluster::start(3, &[]);
    let runtime = runtime();
    let client = Client::connect(std::slice::from_ref(&cluster.members[0].client_url)).unwrap();
    runtime.block_on(put_surely(&client, "k", "1"));
    cluster.members[0].kill();
    assert!(runtime.block_on(client.status(StatusRequest {})).is_err());
    assert!(client.fallback_endpoints().is_empty());
}

#[test]
fn an_idle_client_can_fail_over_as_soon_as_another_member_publishes_its_urls() {
    let (mut cluster, runtime, dir) = (Cluster::start(1, &[]), runtime(), tempfile::tempdir().unwrap());
    let peer_url = free_url();
    let request = MemberAddRequest { peer_urls: vec![peer_url.clone()], is_learner: false };
    runtime.block_on(put_surely(&cluster.client(), "k", "1"));
    let added = runtime.block_on(cluster.client().member_add(request)).unwrap().member.unwrap();
    let client = cluster.client().falling_back();
    runtime.block_on(client.status(StatusRequest {})).unwrap();
    let idle = || runtime.block_on(async { tokio::time::sleep(Duration::from_millis(100)).await });
    idle();

    let peers = format!("{},late={peer_url}", cluster.peer_list());
    let mut late = Member::new(dir.path(), "late", &peer_url, &peers, &["--initial-cluster-state=existing"]);
    late.start();
    wait_for("the new member's URLs", || late.stderr().contains("published local member").then_some(()));
    let published = Instant::now();
    while client.fallback_endpoints().is_empty() {
        assert!(published.elapsed() < Duration::from_secs(3), "the client has no fallback");
        idle();
    }
    cluster.members[0].kill();
    assert_eq!(
        runtime.block_on(client.status(StatusRequest {})).unwrap().header.unwrap().member_id,
        added.id
    );
}
