//! What load balancers and alerts see of a learner and of a member that is down.

use proa_etcd_client::api::etcdserverpb as pb;
use proa_test_support::etcd::{Cluster, Member, free_url, runtime, wait_for};
use proa_test_support::http::ask;

/// The sum of all samples whose line starts with `prefix`.
fn metric(url: &str, prefix: &str) -> u64 {
    let page = ask(url, "GET", "/metrics", &[], "").body;
    let lines = page.lines().filter(|line| line.starts_with(prefix));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

#[test]
fn a_learner_is_alive_but_not_ready() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_in(folder.path(), 1, &[]);
    let (runtime, peer_url) = (runtime(), free_url());
    let request = pb::MemberAddRequest { peer_urls: vec![peer_url.clone()], is_learner: true };
    let id = runtime.block_on(cluster.client().member_add(request)).unwrap().member.unwrap().id;
    let peers = format!("{},learner={peer_url}", cluster.peer_list());
    let flags = ["--initial-cluster-state=existing"];
    let learner =
        Cluster::start_these(vec![Member::new(folder.path(), "learner", &peer_url, &peers, &flags)]);
    let url = &learner.members[0].client_url;
    let get = |path: &str| ask(url, "GET", path, &[], "");

    let ready =
        wait_for("the learner to know its role", || Some(get("/readyz")).filter(|ready| ready.status != 200));
    assert!(ready.status == 503 && ready.body.contains("[-]non_learner failed"), "{ready:?}");
    assert_eq!(get("/livez?verbose").body, "[+]serializable_read ok\nok\n");
    assert_eq!(get("/livez?verbose&exclude=serializable_read").body, "ok\n");
    assert!(
        metric(url, r#"etcd_server_healthchecks_total{name="non_learner",status="error",type="readyz"}"#) > 0
    );

    wait_for("the promotion", || {
        runtime.block_on(cluster.client().member_promote(pb::MemberPromoteRequest { id })).ok()
    });
    wait_for("readiness", || (get("/readyz").status == 200).then_some(()));
    assert_eq!(metric(url, r#"etcd_server_healthcheck{name="non_learner",type="readyz"}"#), 1);
}

#[test]
fn failures_keep_rising_while_a_member_is_down() {
    let mut cluster = Cluster::start(3, &[]);
    let url = cluster.members[0].client_url.clone();
    let failures = || metric(&url, "etcd_network_peer_sent_failures_total{");
    let before = failures();
    cluster.members[2].kill();
    wait_for("ten more failures", || (failures() >= before + 10).then_some(()));
}
