//! Fixed histories for the replay of etcd's WAL, and for the cases in which Proa must refuse.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use proa_test_support::etcd::{Member, free_url, wait_for};
use serde_json::json;

use super::api::{Api, base64};
use super::upstream::Upstream;
use super::{FLAGS, member, refusal, start};

/// Keeps writes out of etcd's database until it is stopped cleanly.
const RARE_COMMITS: &str = "--backend-batch-interval=1h";

/// Enables authentication and returns the tokens of root and of a user without permissions.
fn enable_auth(api: &Api) -> [String; 2] {
    let users = ["root", "guest"];
    users
        .iter()
        .for_each(|user| drop(api.v3(None, "auth/user/add", &json!({"name": user, "password": user}))));
    api.v3(None, "auth/user/grant", &json!({"user": "root", "role": "root"}));
    api.v3(None, "auth/enable", &json!({}));
    users.map(|user| api.log_in(user, user).unwrap())
}

fn file_with_suffix(directory: &Path, suffix: &str) -> Option<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|found| found == suffix)).max()
}

#[test]
fn a_denied_delete_and_a_failed_user_add_have_no_effect() {
    for (version, signal) in [("3.4", "-TERM"), ("3.5", "-KILL")] {
        let folder = tempfile::tempdir().unwrap();
        let mut ours = member(folder.path());
        let mut etcd = Upstream::start(version, &ours, &[RARE_COMMITS]);
        let api = etcd.ready(version);
        let [root, guest] = enable_auth(&api);
        assert_eq!(api.put(Some(&root), "/a", "1"), 200);
        let all = json!({"key": base64("/"), "range_end": base64("0")});
        assert_eq!(api.v3(Some(&guest), "kv/deleterange", &all).status, 403);
        assert_ne!(
            api.v3(Some(&root), "auth/user/add", &json!({"name": "guest", "password": "other"})).status,
            200
        );
        drop(api);
        etcd.end(signal);
        let api = start(&mut ours).unwrap();
        assert_eq!(api.get(api.log_in("root", "root").as_deref(), "/a").unwrap(), "1", "{version}");
        assert!(
            api.log_in("guest", "guest").is_some() && api.log_in("guest", "other").is_none(),
            "{version}"
        );
    }
}

#[test]
fn v2_authentication_and_ttls_survive_in_any_time_zone() {
    let folder = tempfile::tempdir().unwrap();
    let mut ours = member(folder.path());
    let mut etcd = Upstream::start_in_zone("3.4", &ours, &["--snapshot-count=2"], -210);
    let api = etcd.ready("3.4");
    let node = api.v2(None, "PUT", "keys/lock?value=1&ttl=3600", "").body["node"].take();
    api.v2(None, "PUT", "auth/users/root", r#"{"user":"root","password":"r"}"#);
    api.v2(None, "PUT", "auth/enable", "");
    api.v2(Some("root:r"), "PUT", "auth/roles/guest", r#"{"role":"guest","revoke":{"kv":{"write":["/*"]}}}"#);
    wait_for("a snapshot with local times", || {
        let snapshot = fs::read(file_with_suffix(&ours.data_dir.join("member/snap"), "snap")?).ok()?;
        String::from_utf8_lossy(&snapshot).contains("-03:30").then_some(())
    });
    drop(api);
    etcd.end("-TERM");
    let api = start(&mut ours).unwrap();
    let migrated = api.v2(None, "GET", "keys/lock", "").body["node"].take();
    for field in ["expiration", "createdIndex", "modifiedIndex"] {
        assert_eq!(migrated[field], node[field], "{field}");
    }
    assert_eq!(api.v2(None, "PUT", "keys/lock?value=2", "").status, 401);
    assert_eq!(api.v2(Some("root:r"), "PUT", "keys/lock?value=2", "").status, 200);
}

#[test]
fn an_ambiguous_request_stops_the_migration_until_etcd_has_applied_it() {
    for version in ["3.4", "3.5"] {
        let folder = tempfile::tempdir().unwrap();
        let mut ours = member(folder.path());
        let mut etcd = Upstream::start(version, &ours, &[RARE_COMMITS]);
        let api = etcd.ready(version);
        let [_, guest] = enable_auth(&api);
        let put = json!({"request_put": {"key": base64("k"), "value": base64("nested")}});
        let nested = json!({"success": [{"request_txn": {"success": [put]}}]});
        let is_applied = api.v3(Some(&guest), "kv/txn", &nested).status == 200;
        etcd.end("-KILL");
        let error = refusal(&mut ours);
        assert!(error.contains("etcd's exact version") && error.contains("--snapshot-count=1"), "{error}");
        let mut etcd = Upstream::start(version, &ours, &["--snapshot-count=1"]);
        etcd.ready(version);
        etcd.end("-TERM");
        let api = start(&mut ours).unwrap();
        assert_eq!(api.get(api.log_in("root", "root").as_deref(), "k").is_some(), is_applied, "{version}");
    }
}

#[test]
fn damaged_or_missing_files_stop_the_migration() {
    let folder = tempfile::tempdir().unwrap();
    let mut ours = member(folder.path());
    let mut etcd = Upstream::start("3.5", &ours, &[RARE_COMMITS]);
    let api = etcd.ready("3.5");
    assert_eq!([api.put(None, "first", "a marker in the log"), api.put(None, "second", "2")], [200; 2]);
    etcd.end("-KILL");
    let at = |name: &str| folder.path().join("m1").join(name);
    for (name, want) in [("member/wal", "has no WAL files"), ("member/snap/db", "has no snap/db")] {
        fs::rename(at(name), at("away")).unwrap();
        let error = refusal(&mut ours);
        assert!(error.contains(want), "{error}");
        fs::rename(at("away"), at(name)).unwrap();
    }

    fs::create_dir(at("log")).unwrap();
    fs::write(at("log/notes.txt"), "the user's own").unwrap();
    assert!(refusal(&mut ours).contains("m1/log: Proa needs that name"));
    fs::remove_dir_all(at("log")).unwrap();

    let wal = file_with_suffix(&at("member/wal"), "wal").unwrap();
    let (wal, mut start_of_wal) = (fs::File::options().read(true).write(true).open(wal).unwrap(), [0; 4096]);
    wal.read_exact_at(&mut start_of_wal, 0).unwrap();
    let offset = start_of_wal.windows(6).position(|bytes| bytes == b"marker").unwrap() as u64;
    wal.write_all_at(b"M", offset).unwrap();
    let error = refusal(&mut ours);
    assert!(error.contains(".wal: the record at byte"), "{error}");
    wal.write_all_at(b"m", offset).unwrap();
    assert_eq!(start(&mut ours).unwrap().get(None, "second").unwrap(), "2");
}

#[test]
fn force_new_cluster_discards_uncommitted_entries() {
    let folder = tempfile::tempdir().unwrap();
    let peers = [free_url(), free_url()];
    let cluster = format!("m0={},m1={}", peers[0], peers[1]);
    // The leader accepts a proposal only until it misses its quorum for an election timeout.
    let flags = [&FLAGS[..], &["--election-timeout=2000"]].concat();
    let mut members =
        [0, 1].map(|n| Member::new(folder.path(), &format!("m{n}"), &peers[n], &cluster, &flags));
    let mut etcds = members.each_ref().map(|member| Upstream::start("3.5", member, &[]));
    let apis = members.each_ref().map(|member| Api::new(&member.client_url));
    let leader = wait_for("a leader", || apis.iter().position(|api| api.is_ready("3.5")));
    assert_eq!(apis[leader].put(None, "committed", "1"), 200);
    etcds[1 - leader].end("-KILL");
    let wal = file_with_suffix(&members[leader].data_dir.join("member/wal"), "wal").unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| assert_ne!(apis[leader].put(None, "uncommitted", "1"), 200));
        wait_for("the entry in the WAL", || {
            let mut start = vec![0; 1 << 16];
            fs::File::open(&wal).unwrap().read_exact_at(&mut start, 0).unwrap();
            String::from_utf8_lossy(&start).contains("uncommitted").then_some(())
        });
        etcds[leader].end("-KILL");
    });
    let ours = &mut members[leader];
    let error = refusal(ours);
    assert!(error.contains("one of 2 members") && error.contains("etcdctl snapshot restore"), "{error}");
    ours.add_flags(&["--force-new-cluster"]);
    let api = start(ours).unwrap();
    assert_eq!([api.get(None, "committed"), api.get(None, "uncommitted")], [Some("1".to_owned()), None]);
    assert!(ours.stderr().contains("discarded 1 uncommitted WAL entries"), "{}", ours.stderr());
}
