//! Stores that earlier releases wrote open whole: `tests/released` has a data dir of each set of
//! formats, as SIGKILL left it, and beside it what the member answered before.
//!
//! `store-1`: raft log 1, store head 2, peer frames 1.

use std::{fs, path::Path, process::Command};

use proa_test_support::etcd::{Member, free_url, proa, wait_for};
use proa_test_support::released;

/// What `etcdctl` printed, once it had an answer.
fn ask(url: &str, words: &[&str]) -> String {
    wait_for(&words.join(" "), || {
        let mut command = Command::new(proa());
        command
            .env_clear()
            .env("ETCDCTL_API", "3")
            .args(["etcdctl", "--endpoints", url, "--user", "root:secret"])
            .args(words);
        let output = command.output().unwrap();
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    })
}

#[test]
fn a_store_of_the_first_formats_is_whole() {
    assert_whole(&proa_test_support::paths::in_repository("tests/released/store-1.tar.zst"));
}

#[test]
fn the_stores_of_the_releases_are_whole() {
    for sample in ["d57e6c4", "74cbff3"].iter().filter_map(|commit| released::sample(commit, "store.tar.zst"))
    {
        assert_whole(&sample);
    }
}

fn assert_whole(sample: &Path) {
    let folder = tempfile::tempdir().unwrap();
    let status =
        Command::new("tar").args(["--zstd", "-xf"]).arg(sample).arg("-C").arg(folder.path()).status();
    assert!(status.unwrap().success());
    let before = |name: &str| fs::read_to_string(folder.path().join(name)).unwrap();
    let peer = free_url();
    let mut member = Member::new(folder.path(), "d", &peer, &format!("d={peer}"), &[]);
    member.start();
    let url = &member.client_url;

    // The term is another one after each start.
    let keys = |text: &str| text[text.find("\"kvs\"").unwrap()..].to_owned();
    assert_eq!(keys(&ask(url, &["get", "", "--from-key", "-w", "json"])), keys(&before("v3.json")));
    let hash = |text: &str| text[text.find("\"hash\"").unwrap()..].to_owned();
    assert_eq!(hash(&ask(url, &["endpoint", "hashkv", "-w", "json"])), hash(&before("hashkv.json")));
    let user = before("user.txt");
    assert_eq!(ask(url, &["user", "get", user.split_whitespace().nth(1).unwrap()]), user);
    // A start gives a lease its whole time again.
    assert_eq!(ask(url, &["lease", "list"]), before("leases.txt"));
    let tree = Command::new("curl").args(["-s", &format!("{url}/v2/keys/?recursive=true")]).output().unwrap();
    assert_eq!(String::from_utf8(tree.stdout).unwrap(), before("v2.json"));
}
