//! `etcd grpc-proxy start`: many clients behind one address, few watches at the cluster.

#[allow(dead_code, reason = "only whole answers are asked for here")]
use std::fs::File;
use std::process::{Child, Command, Stdio};

use proa_etcd_client::api::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
    WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
};
use proa_etcd_client::{Client, Watch, WatchItem, WatchOptions};
use proa_test_support::etcd;
use proa_test_support::etcd::{Cluster, PATIENCE, free_url, put_surely, runtime, wait_for};
use proa_test_support::http;
use proa_test_support::pki;
use proa_test_support::process;
use tokio_stream::StreamExt as _;

/// A proxy; killed when dropped.
pub struct Proxy {
    pub url: String,
    child: Child,
    _folder: tempfile::TempDir,
}

impl Proxy {
    /// In front of these members, once it serves.
    pub fn start(endpoints: &[String], flags: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let url = free_url();
        let log = folder.path().join("log");
        let address = url.strip_prefix("http://").unwrap();
        let child = etcd::quiet(File::create(&log).unwrap())
            .args(["etcd", "grpc-proxy", "start"])
            .arg(format!("--endpoints={}", endpoints.join(",")))
            .args([format!("--listen-addr={address}"), format!("--advertise-client-url={address}")])
            .args(flags)
            .spawn()
            .unwrap();
        let mut own = Self { url, child, _folder: folder };
        wait_for("a proxy that serves", || {
            let log = std::fs::read_to_string(&log).unwrap();
            assert!(own.child.try_wait().unwrap().is_none(), "the proxy has ended: {log}");
            log.contains("started gRPC proxy").then_some(())
        });
        own
    }

    fn client(&self) -> Client {
        Client::connect(std::slice::from_ref(&self.url)).unwrap()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A number of a member's `/metrics`.
fn metric(url: &str, name: &str) -> f64 {
    let page = http::ask(url, "GET", "/metrics", &[], "").body;
    let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.unwrap_or_else(|| panic!("no {name} in\n{page}")).parse().unwrap()
}

/// The next events as `KEY@REVISION`, or the word for what else comes.
async fn next(watch: &mut Watch) -> Vec<String> {
    let item = tokio::time::timeout(PATIENCE, watch.next()).await.expect("an answer in time");
    match item.unwrap() {
        WatchItem::Begun { .. } => vec!["begun".to_owned()],
        WatchItem::Events { events, .. } => {
            let entries = events.into_iter().map(|event| event.kv.unwrap());
            entries.map(|kv| format!("{}@{}", String::from_utf8_lossy(&kv.key), kv.mod_revision)).collect()
        }
        WatchItem::Progress { .. } => vec!["progress".to_owned()],
        WatchItem::Compacted { revision, .. } => vec![format!("compacted {revision}")],
        WatchItem::Refused(error) => vec![format!("refused: {error}")],
    }
}

/// As many events as are wanted.
async fn events(watch: &mut Watch, count: usize) -> Vec<String> {
    let mut got = Vec::new();
    while got.len() < count {
        got.extend(next(watch).await.into_iter().filter(|word| word != "progress"));
    }
    got
}

#[test]
fn a_thousand_watchers_are_few_at_the_member_and_miss_nothing() {
    const WATCHERS: usize = 1000;
    let mut cluster = Cluster::start(1, &[]);
    let member = cluster.members[0].client_url.clone();
    let proxy = Proxy::start(&cluster.endpoints(), &[]);
    let runtime = runtime();
    let (direct, client) = (cluster.client(), proxy.client());
    let first = runtime.block_on(put_surely(&direct, "k", "before"));
    // Half of them want what happens from now on, half what has happened, too.
    let mut watches: Vec<Watch> = runtime.block_on(async {
        let from = |number: usize| if number.is_multiple_of(2) { 0 } else { first };
        (0..WATCHERS).map(|number| client.watch("k", "", from(number))).collect()
    });
    for watch in &mut watches {
        assert_eq!(runtime.block_on(next(watch)), ["begun"]);
    }
    let put = |value: &str| format!("k@{}", runtime.block_on(put_surely(&direct, "k", value)));
    let mut want: Vec<String> = (0..20).map(|number| put(&number.to_string())).collect();
    wait_for("few watches at the member", || {
        (metric(&member, "etcd_debugging_mvcc_watcher_total") <= 3.0).then_some(())
    });
    cluster.members[0].kill();
    cluster.members[0].start();
    cluster.wait_ready();
    want.extend((0..20).map(|number| put(&number.to_string())));
    for (number, watch) in watches.iter_mut().enumerate() {
        let mut want = want.clone();
        if !number.is_multiple_of(2) {
            want.insert(0, format!("k@{first}"));
        }
        assert_eq!(runtime.block_on(events(watch, want.len())), want, "watcher {number}");
    }
    let page = http::ask(&proxy.url, "GET", "/proxy/metrics", &[], "").body;
    assert!(page.contains(&format!("etcd_grpc_proxy_watchers_coalescing_total {WATCHERS}\n")), "{page}");
    drop(watches);
    wait_for("no watch at the member", || {
        (metric(&member, "etcd_debugging_mvcc_watcher_total") == 0.0).then_some(())
    });
}

#[test]
fn a_watch_is_that_of_a_member() {
    let cluster = Cluster::start(1, &[]);
    let proxy = Proxy::start(&cluster.endpoints(), &[]);
    let (direct, client) = (cluster.client(), proxy.client());
    runtime().block_on(async {
        let put = async |key: &str| put_surely(&direct, key, "v").await;
        let first = put("a").await;
        put("b").await;
        let delete = DeleteRangeRequest { key: "a".into(), ..DeleteRangeRequest::default() };
        direct.delete_range(delete).await.unwrap();
        for client in [&direct, &client] {
            let mut all = client.watch("\0", "\0", first);
            assert_eq!(next(&mut all).await, ["begun"]);
            assert_eq!(events(&mut all, 3).await.len(), 3);
            let only_deletes =
                WatchOptions { from_revision: first, filters: vec![0], ..WatchOptions::default() };
            let mut some = client.watch_with("a", "", only_deletes);
            assert_eq!(next(&mut some).await, ["begun"]);
            assert_eq!(next(&mut some).await, [format!("a@{}", first + 2)]);
            some.request_progress();
            assert_eq!(next(&mut some).await, ["progress"]);
            let mut future = client.watch("a", "", first + 50);
            assert_eq!(next(&mut future).await, ["begun"]);
        }
        direct.compact(CompactionRequest { revision: first + 1, physical: false }).await.unwrap();
        for client in [&direct, &client] {
            let mut late = client.watch("a", "", first);
            assert_eq!(next(&mut late).await, ["begun"]);
            assert_eq!(next(&mut late).await, [format!("compacted {}", first + 1)]);
            let mut empty = client.watch("b", "a", 0);
            assert!(next(&mut empty).await[0].contains("range is empty"));
        }
    });
}

#[test]
fn who_does_not_read_holds_up_nobody_and_misses_nothing() {
    const EVENTS: usize = 400;
    let cluster = Cluster::start(1, &[]);
    let proxy = Proxy::start(&cluster.endpoints(), &[]);
    let (direct, lazy, eager) = (cluster.client(), proxy.client(), proxy.client());
    runtime().block_on(async {
        let (mut lazy, mut eager) = (lazy.watch("k", "", 0), eager.watch("k", "", 0));
        assert_eq!(
            (next(&mut lazy).await, next(&mut eager).await),
            (vec!["begun".into()], vec!["begun".into()])
        );
        let mut want = Vec::new();
        let value: prost::bytes::Bytes = vec![b'x'; 64 << 10].into();
        for _ in 0..EVENTS {
            let put = PutRequest { key: "k".into(), value: value.clone(), ..PutRequest::default() };
            want.push(format!("k@{}", direct.put(put).await.unwrap().header.unwrap().revision));
            assert_eq!(events(&mut eager, 1).await, want[want.len() - 1..]);
        }
        assert_eq!(events(&mut lazy, EVENTS).await, want);
    });
}

/// What a command of etcdctl prints, without what differs from cluster to cluster.
fn etcdctl(url: &str, line: &str, input: &str) -> String {
    let mut command = Command::new(etcd::proa());
    let command = command.env_clear().env("ETCDCTL_API", "3").env("PATH", "/usr/bin:/bin");
    let command = command.args(["etcdctl", "--endpoints", url, "--write-out=json"]).args(line.split(' '));
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // A command that reads nothing may have ended before this arrives.
    let _ = std::io::Write::write_all(&mut child.stdin.take().unwrap(), input.as_bytes());
    let output = child.wait_with_output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8(text).unwrap();
    let Ok(mut answer) = serde_json::from_str::<serde_json::Value>(&text) else { return text };
    let mut forget = |place: &str| {
        if let Some(fields) = answer.pointer_mut(place).and_then(|value| value.as_object_mut()) {
            ["cluster_id", "member_id", "raft_term"].iter().for_each(|name| drop(fields.remove(*name)));
        }
    };
    ["", "/header"].into_iter().for_each(&mut forget);
    answer.to_string()
}

#[test]
fn answers_through_the_proxy_are_those_of_the_member() {
    let (left, right) = (Cluster::start(1, &[]), Cluster::start(1, &[]));
    let (plain, named) = (Proxy::start(&right.endpoints(), &[]), Cluster::start(1, &[]));
    let named = (Proxy::start(&named.endpoints(), &["--namespace=ns/"]), named);
    let txn = "val(\"a\") = \"1\"\n\nput t 1\nget a z\ndel b\n\nget a\n\n";
    #[rustfmt::skip]
    let script = [
        ("put a 1", ""), ("put b 2 --prev-kv", ""), ("put a 1 --prev-kv", ""), ("get a", ""), ("get a b", ""),
        ("get a --from-key", ""), ("get a --prefix", ""), ("get --prefix --keys-only --sort-by=KEY --order=DESCEND a", ""),
        ("get a --consistency=s", ""), ("get a --rev=2", ""), ("get a --rev=99", ""), ("txn", txn), ("txn", txn),
        ("get t --from-key", ""), ("del a --prev-kv", ""), ("del a --prefix", ""), ("del a --from-key --prev-kv", ""),
        ("lease timetolive 77", ""), ("lease revoke 77", ""), ("lease keep-alive --once 77", ""), ("put c 1 --lease=77", ""),
        ("compaction 3", ""), ("get a --rev=2", ""), ("user get nobody", ""), ("role add r", ""), ("role get r", ""),
        ("auth status", ""), ("put a --ignore-value", ""), ("alarm list", ""), ("lease list", ""),
    ];
    for (line, input) in script {
        let want = etcdctl(&left.members[0].client_url, line, input);
        assert_eq!(etcdctl(&plain.url, line, input), want, "{line}");
        assert_eq!(etcdctl(&named.0.url, line, input), want, "{line}, with a namespace");
    }
}

#[test]
fn a_namespace_is_all_that_its_clients_see() {
    let cluster = Cluster::start(1, &[]);
    let proxy = Proxy::start(&cluster.endpoints(), &["--namespace=ns/"]);
    let (direct, client) = (cluster.client(), proxy.client());
    runtime().block_on(async {
        for key in ["a", "ns/b", "nt"] {
            put_surely(&direct, key, "outside").await;
        }
        let mut watch = client.watch("\0", "\0", 0);
        assert_eq!(next(&mut watch).await, ["begun"]);
        put_surely(&direct, "z", "outside").await;
        let revision = put_surely(&client, "c", "inside").await;
        assert_eq!(next(&mut watch).await, [format!("c@{revision}")]);
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
        let keys = |answer: proa_etcd_client::api::etcdserverpb::RangeResponse| -> Vec<String> {
            answer.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect()
        };
        assert_eq!(keys(client.range(all.clone()).await.unwrap()), ["b", "c"]);
        assert_eq!(keys(direct.range(all).await.unwrap()), ["a", "ns/b", "ns/c", "nt", "z"]);
    });
    let held = etcdctl(&proxy.url, "lock l -- sh -c env", "");
    let key = held.lines().find_map(|line| line.strip_prefix("ETCD_LOCK_KEY=")).unwrap();
    assert!(key.starts_with("l/"), "{key}");
}

#[test]
fn a_client_has_the_rights_of_its_own_token() {
    let cluster = Cluster::start(1, &[]);
    let proxy = Proxy::start(&cluster.endpoints(), &[]);
    let url = &cluster.members[0].client_url;
    for line in [
        "user add root:pw",
        "user grant-role root root",
        "user add u:pw",
        "role add r",
        "role grant-permission r readwrite a",
        "user grant-role u r",
        "auth enable",
    ] {
        etcdctl(url, line, "");
    }
    let client = proxy.client();
    let (root, user) = (client.as_user("root", "pw"), client.as_user("u", "pw"));
    runtime().block_on(async {
        put_surely(&root, "b", "1").await;
        put_surely(&user, "a", "1").await;
        let put = PutRequest { key: "b".into(), ..PutRequest::default() };
        assert!(user.put(put.clone()).await.unwrap_err().to_string().contains("permission denied"));
        assert!(client.put(put).await.unwrap_err().to_string().contains("user name is empty"));
        let (mut own, mut other, mut all) =
            (user.watch("a", "", 0), user.watch("b", "", 0), root.watch("b", "", 0));
        assert_eq!(next(&mut own).await, ["begun"]);
        assert_eq!(next(&mut all).await, ["begun"]);
        assert!(next(&mut other).await[0].contains("permission denied"));
        // One that may have the first key of a range and no other is refused by the member.
        let mut range = user.watch("a", "c", 0);
        assert_eq!(next(&mut range).await, ["begun"]);
        assert!(next(&mut range).await[0].contains("permission denied"));
        let revision = put_surely(&root, "b", "2").await;
        assert_eq!(next(&mut all).await, [format!("b@{revision}")]);
    });
}

#[test]
fn a_lease_that_many_renew_is_renewed_seldom() {
    let cluster = Cluster::start(1, &[]);
    let proxy = Proxy::start(&cluster.endpoints(), &[]);
    let url = &cluster.members[0].client_url;
    let client = proxy.client();
    runtime().block_on(async {
        let id = client.lease_grant(LeaseGrantRequest { ttl: 60, id: 0 }).await.unwrap().id;
        let before = metric(url, "etcd_debugging_lease_renewed_total");
        let renewals = (0..200).map(|_| client.lease_keep_alive_once(id));
        for answer in futures_util::future::join_all(renewals).await {
            assert_eq!(answer.unwrap().ttl, 60);
        }
        let renewed = metric(url, "etcd_debugging_lease_renewed_total") - before;
        assert!((1.0..100.0).contains(&renewed), "{renewed} renewals");
        cluster.client().lease_revoke(LeaseRevokeRequest { id }).await.unwrap();
        assert_eq!(client.lease_keep_alive_once(id).await.unwrap().ttl, 0, "it was revoked");
    });
}

#[test]
fn proxies_tell_of_each_other_and_of_the_members() {
    let cluster = Cluster::start(1, &[]);
    let flags = ["--resolver-prefix=proxies", "--resolver-ttl=600"];
    let (first, mut second) =
        (Proxy::start(&cluster.endpoints(), &flags), Proxy::start(&cluster.endpoints(), &flags));
    let runtime = runtime();
    let listed = |client: &Client| {
        let list = runtime.block_on(client.member_list(Default::default())).unwrap();
        let mut urls: Vec<String> = list.members.into_iter().flat_map(|member| member.client_urls).collect();
        urls.sort();
        urls
    };
    let mut want = [&first, &second].map(|proxy| proxy.url.strip_prefix("http://").unwrap().to_owned());
    want.sort();
    wait_for("two proxies in the list", || (listed(&first.client()) == want).then_some(()));
    let told = Command::new("kill").arg(second.child.id().to_string()).status().unwrap();
    assert!(told.success() && second.child.wait().unwrap().success());
    assert_eq!(listed(&first.client()), [first.url.strip_prefix("http://").unwrap()]);
    let shows_members = Proxy::start(&cluster.endpoints(), &["--advertise-client-url="]);
    assert_eq!(listed(&shows_members.client()), cluster.endpoints());

    assert!(metric(&first.url, "etcd_server_has_leader") > 0.0, "the page of the member");
    assert_eq!(http::ask(&first.url, "GET", "/health", &[], "").json()["health"], "true");
    drop(cluster);
    assert_eq!(http::ask(&first.url, "GET", "/health", &[], "").status, 503);
    let refused =
        runtime.block_on(first.client().range(RangeRequest { key: "a".into(), ..RangeRequest::default() }));
    assert!(refused.unwrap_err().to_string().starts_with("store unavailable"));
}

#[test]
fn a_member_without_a_majority_is_left_for_another() {
    let mut lonely = Cluster::start(3, &[]);
    lonely.members[1].kill();
    lonely.members[2].kill();
    let whole = Cluster::start(1, &[]);
    let endpoints = [lonely.members[0].client_url.clone(), whole.members[0].client_url.clone()];
    let proxy = Proxy::start(&endpoints, &[]);
    let client = proxy.client();
    // A write may have been taken in, so that one alone may fail.
    runtime().block_on(put_surely(&client, "k", "v"));
    assert_eq!(http::ask(&proxy.url, "GET", "/health", &[], "").status, 200);
    assert!(metric(&whole.members[0].client_url, "etcd_mvcc_put_total") > 0.0);
}

#[test]
fn a_read_that_may_be_old_is_not_older_than_what_was_seen() {
    let mut behind = Cluster::start(3, &[]);
    behind.members[1].kill();
    behind.members[2].kill();
    let newest = Cluster::start(1, &[]);
    let endpoints = [newest.members[0].client_url.clone(), behind.members[0].client_url.clone()];
    let proxy = Proxy::start(&endpoints, &[]);
    let lone = Client::connect(&endpoints[1..]).unwrap();
    runtime().block_on(async {
        let request = RangeRequest { key: "k".into(), serializable: true, ..RangeRequest::default() };
        let client = proxy.client();
        put_surely(&client, "k", "v").await;
        assert_eq!(client.range(request.clone()).await.unwrap().count, 1);
        drop(newest);
        assert_eq!(lone.range(request.clone()).await.unwrap().count, 0, "it knows nothing of the write");
        assert!(client.range(request).await.is_err(), "the write was forgotten");
    });
}

#[test]
fn a_client_that_asks_for_a_leader_hears_when_there_is_none() {
    let mut cluster = Cluster::start(3, &[]);
    let proxy = Proxy::start(&cluster.endpoints(), &[]);
    runtime().block_on(async {
        let channel =
            tonic::transport::Endpoint::from_shared(proxy.url.clone()).unwrap().connect().await.unwrap();
        let create = WatchCreateRequest { key: "k".into(), ..WatchCreateRequest::default() };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut request = tonic::Request::new(tokio_stream::once(create).chain(tokio_stream::pending()));
        request.metadata_mut().insert("hasleader", "true".parse().unwrap());
        let mut grpc = tonic::client::Grpc::new(channel);
        grpc.ready().await.unwrap();
        let path = http_path("/etcdserverpb.Watch/Watch");
        let codec = tonic_prost::ProstCodec::<WatchRequest, WatchResponse>::default();
        let mut answers = grpc.streaming(request, path, codec).await.unwrap().into_inner();
        assert!(answers.message().await.unwrap().unwrap().created);
        cluster.members[0].kill();
        cluster.members[1].kill();
        let end = tokio::time::timeout(PATIENCE, answers.message()).await.expect("an end in time");
        assert_eq!(end.unwrap_err().message(), "etcdserver: no leader");
    });
}

fn http_path(path: &'static str) -> tonic::codegen::http::uri::PathAndQuery {
    tonic::codegen::http::uri::PathAndQuery::from_static(path)
}

#[test]
fn tls_is_spoken_to_clients_and_to_members() {
    let folder = tempfile::tempdir().unwrap();
    let ca = pki::Ca::new(folder.path(), "ca");
    let flag = |name: &str, path: &std::path::Path| format!("--{name}={}", path.display());
    let (server, named, nameless) = (ca.sign("server", 1), ca.sign("alice", 2), ca.sign("", 3));
    let secure = |url: String| url.replace("http://", "https://");
    let (client_url, peer_url, proxy_url) = (secure(free_url()), free_url(), secure(free_url()));
    let shown = [
        flag("cert-file", &server.certificate),
        flag("key-file", &server.key),
        flag("trusted-ca-file", &ca.path()),
    ];
    let mut flags = shown.to_vec();
    flags.extend([
        "--client-cert-auth".to_owned(),
        format!("--listen-client-urls={client_url}"),
        format!("--advertise-client-urls={client_url}"),
        format!("--listen-peer-urls={peer_url}"),
        format!("--initial-advertise-peer-urls={peer_url}"),
        format!("--initial-cluster=m0={peer_url}"),
    ]);
    let _member = process::Process::start(folder.path(), "m0", &flags);

    let start = |identity: &pki::Files| {
        let address = proxy_url.strip_prefix("https://").unwrap();
        let mut words: Vec<String> = ["grpc-proxy", "start"].map(str::to_owned).to_vec();
        words.extend(shown.iter().cloned().chain(identity.flags()));
        words.extend([flag("cacert", &ca.path()), format!("--endpoints={client_url}")]);
        words.push(format!("--listen-addr={address}"));
        process::spawn(folder.path(), "proxy", &words)
    };
    // Members would take every client for alice.
    let mut refused = start(&named);
    assert!(!refused.0.wait().unwrap().success());
    let log = std::fs::read_to_string(folder.path().join("proxy.log")).unwrap();
    assert!(log.contains("\"alice\""), "{log}");

    let _proxy = start(&nameless);
    let trust = flag("cacert", &ca.path());
    let with = [vec![trust.clone()], named.flags().to_vec()].concat();
    wait_for("a write through both", || process::etcdctl(&proxy_url, &with, &["put", "k", "v"]).ok());
    assert_eq!(process::etcdctl(&client_url, &with, &["get", "k"]).unwrap(), "k\nv\n");
    assert!(process::etcdctl(&proxy_url, &[trust], &["get", "k"]).is_err(), "a client without a certificate");
}
