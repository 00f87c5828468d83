//! Stop etcd, start Proa: on the data dir of Debian's etcd, with the flags that its user has.
//!
//! `PROA_TAKEOVER_REVISIONS` is how many revisions a larger store has, if one is to be tried.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use proa_etcd_client::api::etcdserverpb::{PutRequest, RangeRequest};
use proa_etcd_client::api::mvccpb::Event;
use proa_etcd_client::{Client, WatchItem};
use proa_test_support::etcd;
use proa_test_support::etcd::{Member, PATIENCE, free_url, proa, wait_for};
use prost::Message;
use tokio_stream::StreamExt;

use crate::migration::upstream::{Upstream, files};

fn ask(api: &str, url: &str, line: &str) -> Result<String, String> {
    let mut command = Command::new(proa());
    command
        .arg("etcdctl")
        .env_clear()
        .env("ETCDCTL_API", api)
        .args(["--endpoints", url])
        .args(line.split(' '));
    let output = command.output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

fn ok(api: &str, url: &str, line: &str) -> String {
    wait_for(line, || ask(api, url, line).ok())
}

/// Every key with all that is known of it, the v2 tree and its times, leases, and users with their rights.
fn state(url: &str) -> [String; 5] {
    let keys = ok("3", url, "get --from-key a -w json");
    let past = ok("3", url, "get counter --rev=3 -w json");
    let kvs = |text: &str| text[text.find("\"kvs\"").unwrap()..].to_owned();
    let tree = ok("2", url, "ls -r -p /");
    // The original lists them in no order.
    let mut tree: Vec<&str> = tree.lines().collect();
    tree.sort_unstable();
    let tree = tree.join(" ") + &ok("2", url, "get /v2/word");
    let leases = ok("3", url, "lease list");
    let lease = ok("3", url, &format!("lease timetolive {} --keys", leases.lines().nth(1).unwrap()));
    // What is left of it passes meanwhile.
    let lease: Vec<&str> = lease.split(", ").filter(|part| !part.starts_with("remaining")).collect();
    let users = ["user list", "user get anna", "role get reader"].map(|line| ok("3", url, line));
    [kvs(&keys), kvs(&past), tree, leases + &lease.join(", "), users.concat()]
}

fn member(folder: &Path) -> Member {
    let peer = free_url();
    Member::new(folder, "m1", &peer, &format!("m1={peer}"), &[])
}

fn fill(url: &str) {
    wait_for("etcd", || ask("3", url, "put counter 1").ok());
    ok("3", url, "put counter 2");
    ok("3", url, "put counter 3");
    ok("3", url, "put gone x");
    ok("3", url, "del gone");
    let lease = ok("3", url, "lease grant 7200");
    ok("3", url, &format!("put leased yes --lease={}", lease.split(' ').nth(1).unwrap()));
    ok("3", url, "user add anna --new-user-password=secret");
    ok("3", url, "role add reader");
    ok("3", url, "role grant-permission reader read a z");
    ok("3", url, "user grant-role anna reader");
    ok("2", url, "set /v2/word hello");
    ok("2", url, "mk /v2/folder/short x --ttl 5000");
    ok("2", url, "set /v2/word hello2");
}

/// Gives etcd its files back, as the manual describes.
fn roll_back(ours: &Member) {
    std::fs::remove_file(ours.data_dir.join("member")).unwrap();
    std::fs::rename(ours.data_dir.join("member.before-proa"), ours.data_dir.join("member")).unwrap();
}

#[test]
fn a_member_takes_the_place_of_etcd_and_gives_it_back() {
    // A clean stop, a crash right after the last answer, and a log that was cut short by snapshots of it.
    for (case, version, signal, flags) in [
        ("stopped", "3.4", "-TERM", [].as_slice()),
        ("killed", "3.4", "-KILL", &[]),
        ("old", "3.4", "-KILL", &["--snapshot-count=5"]),
        ("killed 3.5", "3.5", "-KILL", &[]),
        ("old 3.5", "3.5", "-KILL", &["--snapshot-count=5"]),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let mut ours = member(folder.path());
        let mut original = Upstream::start(version, &ours, flags);
        fill(&original.url);
        let before = state(&original.url);
        let last = ok("3", &original.url, "put last one");
        assert_eq!(last, "OK\n");
        ok("2", &original.url, "set /v2/last two");
        if case == "stopped" {
            let mut early = member(folder.path());
            early.start();
            wait_for("a refusal while etcd runs", || early.ended());
            assert!(early.stderr().contains("etcd is running on"), "{}", early.stderr());
        }
        original.end(signal);
        let kept = files(&ours.data_dir.join("member"));

        ours.start();
        let url = ours.client_url.clone();
        assert_eq!(ok("3", &url, "get last --print-value-only"), "one\n", "{case}");
        assert_eq!(ok("2", &url, "get /v2/last"), "two\n", "{case}");
        ok("3", &url, "del last");
        ok("2", &url, "rm /v2/last");
        assert_eq!(state(&url), before, "{case}: {}", ours.stderr());
        assert!(ours.stderr().contains("migrated the etcd data"), "{}", ours.stderr());
        ours.kill();
        ours.start();
        assert_eq!(ok("3", &url, "get counter --print-value-only"), "3\n", "{case}: a second start");
        ours.kill();

        // Back to the original: what it had is there.
        roll_back(&ours);
        assert!(files(&ours.data_dir.join("member")) == kept, "{case}: the files of etcd have changed");
        let again = Upstream::start(version, &ours, flags);
        assert_eq!(ok("3", &again.url, "get last --print-value-only"), "one\n", "{case}");
    }
}

/// Writes 10 000 keys again and again, by many clients, until there are so many revisions or the store is gone.
fn load(url: &str, revisions: u64) {
    const KEYS: u64 = 10_000;
    const CLIENTS: u64 = 100;
    etcd::runtime().block_on(async {
        let client = Client::connect(&[url.to_owned()]).unwrap();
        let one = |number: u64| {
            let client = client.clone();
            tokio::spawn(async move {
                for revision in (number..revisions).step_by(usize::try_from(CLIENTS).unwrap()) {
                    let (key, value) = (format!("load/{}", revision % KEYS), revision.to_string());
                    let put = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
                    if client.put(put).await.is_err() {
                        break;
                    }
                }
            })
        };
        for task in (0..CLIENTS).map(one).collect::<Vec<_>>() {
            task.await.unwrap();
        }
    });
}

fn revision(url: &str) -> i64 {
    let client = Client::connect(&[url.to_owned()]).unwrap();
    let range = RangeRequest { key: "counter".into(), ..RangeRequest::default() };
    etcd::runtime().block_on(client.range(range)).unwrap().header.unwrap().revision
}

/// So many revisions are read by one watcher. etcd reads all that it has for each thousand of them
/// that it sends, but sends to 512 watchers at a time.
const REVISIONS_A_WATCHER: i64 = 2_500;

/// How many changes there ever were, and a sum over all that is known of each.
fn history(url: &str) -> (usize, u64) {
    let last = revision(url);
    let part = |client: &Client, first: i64| {
        let mut watch = client.watch("\0", "\0", first);
        let end = last.min(first + REVISIONS_A_WATCHER - 1);
        tokio::spawn(async move {
            let (mut count, mut sum) = (0, DefaultHasher::new());
            loop {
                let item = tokio::time::timeout(PATIENCE, watch.next()).await.unwrap().unwrap();
                let WatchItem::Events { events, .. } = item else { continue };
                let revision = |event: &Event| event.kv.as_ref().unwrap().mod_revision;
                for event in events.iter().filter(|event| revision(event) <= end) {
                    event.encode_to_vec().hash(&mut sum);
                    count += 1;
                }
                if events.last().is_some_and(|event| revision(event) >= end) {
                    return (count, sum.finish());
                }
            }
        })
    };
    etcd::runtime().block_on(async {
        let client = Client::connect(&[url.to_owned()]).unwrap();
        let step = usize::try_from(REVISIONS_A_WATCHER).unwrap();
        let parts: Vec<_> = (1..=last).step_by(step).map(|first| part(&client, first)).collect();
        let (mut count, mut sum) = (0, DefaultHasher::new());
        for part in parts {
            let (more, of_part) = part.await.unwrap();
            count += more;
            of_part.hash(&mut sum);
        }
        (count, sum.finish())
    })
}

#[test]
#[ignore = "long: make prove"]
fn a_large_store_is_taken_over() {
    let revisions = std::env::var("PROA_TAKEOVER_REVISIONS").map_or(1_000_000, |text| text.parse().unwrap());
    let flags = ["--quota-backend-bytes=8000000000"];
    for version in ["3.4", "3.5"] {
        let folder = tempfile::tempdir().unwrap();
        let mut ours = member(folder.path());
        let mut original = Upstream::start(version, &ours, &flags);
        fill(&original.url);
        load(&original.url, revisions);
        // It is killed while clients write.
        let (url, so_far) = (original.url.clone(), revision(&original.url));
        let writers = std::thread::spawn(move || load(&url, u64::MAX));
        wait_for("more writes", || (revision(&original.url) > so_far + 1_000).then_some(()));
        original.end("-KILL");
        writers.join().unwrap();

        let served = |url: &str, begun: Instant| {
            assert_eq!(ok("3", url, "get counter --print-value-only"), "3\n");
            begun.elapsed()
        };
        let begun = Instant::now();
        ours.start();
        let after = served(&ours.client_url, begun);
        let (state_of_ours, history_of_ours) = (state(&ours.client_url), history(&ours.client_url));
        ours.kill();
        // Its files are as they were, so it can be asked what is right.
        roll_back(&ours);
        let begun = Instant::now();
        let again = Upstream::start(version, &ours, &flags);
        let after_of_etcd = served(&again.url, begun);
        println!(
            "{} revisions of etcd {version} are served after {after:.1?}, by etcd itself after {after_of_etcd:.1?}",
            revision(&again.url)
        );
        assert!(state(&again.url) == state_of_ours, "{version}: {}", ours.stderr());
        assert_eq!(history(&again.url), history_of_ours, "{version}: {}", ours.stderr());
        assert!(history_of_ours.0 as u64 >= revisions);
    }
}

#[test]
fn one_of_several_says_what_to_do() {
    let folder = tempfile::tempdir().unwrap();
    let peers = [free_url(), free_url()];
    let cluster = format!("m1={},m2={}", peers[0], peers[1]);
    let mut ours = Member::new(folder.path(), "m1", &peers[0], &cluster, &[]);
    let other = Member::new(folder.path(), "m2", &peers[1], &cluster, &[]);
    let mut originals = [Upstream::start("3.4", &ours, &[]), Upstream::start("3.4", &other, &[])];
    ok("3", &ours.client_url, "put k v");
    originals.iter_mut().for_each(|original| original.end("-TERM"));
    ours.start();
    wait_for("a refusal", || ours.ended());
    let said = ours.stderr();
    assert!(said.contains("one of 2 members") && said.contains("etcdctl snapshot restore"), "{said}");
    ours.kill();
    ours.add_flags(&["--force-new-cluster"]);
    ours.start();
    assert_eq!(ok("3", &ours.client_url, "get k --print-value-only"), "v\n");
}

#[test]
fn a_member_with_data_starts_whatever_the_flags_say() {
    let folder = tempfile::tempdir().unwrap();
    let mut first = member(folder.path());
    first.start();
    ok("3", &first.client_url, "put k v");
    let peer = free_url();
    for flags in [
        vec!["--name=other".to_owned()],
        vec![format!("--initial-cluster=x={peer}")],
        vec![
            "--name=cp".to_owned(),
            format!("--initial-cluster=cp={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
        ],
        vec!["--initial-cluster-token=another".to_owned()],
    ] {
        first.kill();
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        first.add_flags(&flags);
        first.start();
        assert_eq!(ok("3", &first.client_url, "get k --print-value-only"), "v\n", "{flags:?}");
    }
    // The restore that everybody learns: with a data dir and nothing else.
    let file = folder.path().join("saved.db");
    ok("3", &first.client_url, &format!("snapshot save {}", file.display()));
    let restored = folder.path().join("restored");
    ok(
        "3",
        &first.client_url,
        &format!("snapshot restore {} --data-dir={}", file.display(), restored.display()),
    );
    let mut second = Member::new(folder.path(), "restored", &peer, &format!("restored={peer}"), &[]);
    second.start();
    assert_eq!(ok("3", &second.client_url, "get k --print-value-only"), "v\n");
}
