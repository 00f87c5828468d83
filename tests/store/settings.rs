//! Units, environments and files that were written for etcd start a member.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use proa_test_support::etcd::{free_url, proa, quiet, wait_for};
use proa_test_support::process::{Process, etcdctl};

/// A folder with a member's URLs, in which it is started in many ways.
struct Place {
    folder: tempfile::TempDir,
    client: String,
    peer: String,
}

impl Place {
    fn new() -> Self {
        Self { folder: tempfile::tempdir().unwrap(), client: free_url(), peer: free_url() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// The flags that say where it is.
    fn urls(&self) -> Vec<String> {
        let Self { client, peer, .. } = self;
        [
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
        ]
        .into()
    }

    fn flags(&self, data_dir: &str, more: &[&str]) -> Vec<String> {
        let mut flags = self.urls();
        flags.push(format!("--data-dir={}", self.path(data_dir).display()));
        flags.extend(more.iter().map(|flag| (*flag).to_owned()));
        flags
    }

    fn start(&self, words: &[String], env: &[(&str, &str)]) -> Process {
        let mut command = quiet(fs::File::create(self.path("stderr")).unwrap());
        command.stdout(fs::File::create(self.path("stdout")).unwrap());
        command.arg("etcd").args(words).envs(env.iter().copied()).current_dir(self.folder.path());
        Process(command.spawn().unwrap())
    }

    fn said(&self) -> String {
        fs::read_to_string(self.path("stderr")).unwrap()
    }

    /// Until it has answered; the name that it has.
    fn up(&self, member: &mut Process) -> String {
        let list = wait_for("a member that serves", || {
            if let Some(status) = member.0.try_wait().unwrap() {
                panic!("it ended with {status}:\n{}", self.said());
            }
            etcdctl(&self.client, &[], &["member", "list"]).ok().filter(|list| list.contains("http"))
        });
        list.split(", ").nth(2).unwrap().to_owned()
    }

    fn put(&self, member: &mut Process, key: &str) {
        self.up(member);
        etcdctl(&self.client, &[], &["put", key, "v"]).unwrap();
    }

    fn has(&self, key: &str) -> bool {
        etcdctl(&self.client, &[], &["get", key]).unwrap() == format!("{key}\nv\n")
    }

    /// The last line of one that does not start.
    fn refused(&self, words: &[String]) -> String {
        let mut member = self.start(words, &[]);
        let status = wait_for("the refusal", || member.0.try_wait().unwrap());
        assert_eq!(status.code(), Some(1), "{}", self.said());
        self.said().lines().last().unwrap_or_default().to_owned()
    }
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

#[test]
fn files_of_every_version_and_form_start_a_member() {
    let place = Place::new();
    let Place { client, peer, .. } = &place;
    let data = text(&place.path("data"));
    let common = format!(
        "name: m1\ndata-dir: {data}\nlisten-client-urls: {client}\nadvertise-client-urls: {client}\n\
         listen-peer-urls: {peer}\ninitial-advertise-peer-urls: {peer}\n"
    );
    #[rustfmt::skip]
    let rows = [
        ("as for 3.3", format!("{common}initial-cluster: m1={peer}\ndebug: true\nlog-package-levels:\nclient-transport-security:\n  ca-file:\n  cert-file:\npeer-transport-security:\n  ca-file:\n  peer-client-cert-auth: false\n")),
        ("as for 3.4", format!("{common}initial-cluster:\nproxy: 'off'\nlogger: zap\nlog-outputs: [stderr]\nforce-new-cluster: no\nquota-backend-bytes: 8.589934592e+09\n")),
        ("as for 3.6", format!("{common}initial-cluster: >-\n  m1={peer}\nwatch-progress-notify-interval: 600000000000\ncorrupt-check-time: 10800000000000\ncipher-suites: [\n  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,\n  TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384\n]\n")),
        ("JSON",       format!(r#"{{"name": "m1", "data-dir": "{data}", "listen-client-urls": "{client}, http://127.0.0.1:0", "advertise-client-urls": "{client}", "listen-peer-urls": "{peer}", "initial-advertise-peer-urls": "{peer}", "nobody-knows-this": {{"a": 1}}}}"#)),
    ];
    for (name, file) in rows {
        fs::write(place.path("etcd.yml"), &file).unwrap();
        let mut member = place.start(&["--config-file=etcd.yml".to_owned()], &[]);
        assert_eq!(place.up(&mut member), "m1", "{name}");
    }
    assert!(
        place.said().contains("etcd.yml, line 1: ignoring unknown key nobody-knows-this"),
        "{}",
        place.said()
    );
}

#[test]
fn a_file_has_the_last_word_and_what_it_passes_over_is_named() {
    let place = Place::new();
    let Place { client, peer, .. } = &place;
    let file = format!(
        "name: node1\ndata-dir: of-the-file\nlisten-client-urls: {client}\nadvertise-client-urls: {client}\n\
         listen-peer-urls: {peer}\ninitial-advertise-peer-urls: {peer}\ninitial-cluster: node1={peer}\n"
    );
    fs::write(place.path("etcd.yml"), file).unwrap();
    // As units have it whether there is a file or not.
    let env = [
        ("ETCD_NAME", "the-host"),
        ("ETCD_DATA_DIR", "of-the-unit"),
        ("ETCD_CONFIG_FILE", "etcd.yml"),
        ("ETCD_HEARTBEAT_INTERVAL", "often"),
        ("ETCD_CA_FILE", "/etc/ca.crt"),
    ];
    let mut member = place.start(&["--initial-cluster-token=mine".to_owned(), "--name=x".to_owned()], &env);
    assert_eq!(place.up(&mut member), "node1");
    assert!(place.path("of-the-file/identity").exists() && !place.path("of-the-unit").exists());
    let said = place.said();
    assert!(
        said.contains(
            "etcd.yml takes precedence; ignoring --name, ETCD_NAME, ETCD_DATA_DIR, ETCD_HEARTBEAT_INTERVAL\n"
        ),
        "{said}"
    );
    assert!(
        said.contains("in addition to etcd.yml, these settings apply: --initial-cluster-token\n"),
        "{said}"
    );
}

#[test]
fn variables_that_do_not_fit_a_file_are_left_out() {
    let place = Place::new();
    let Place { client, peer, .. } = &place;
    let file = format!(
        "listen-client-urls: {client}\nadvertise-client-urls: {client}\nlisten-peer-urls: {peer}\n\
         initial-advertise-peer-urls: {peer}\n"
    );
    fs::write(place.path("etcd.yml"), file).unwrap();
    let file = ["--config-file=etcd.yml".to_owned()];
    let data = [("ETCD_DATA_DIR", "data")];
    place.put(&mut place.start(&file, &data), "a");
    let mut member = place.start(&file, &[data[0], ("ETCD_CERT_FILE", "/left/over.crt")]);
    place.up(&mut member);
    assert!(place.has("a"), "the data are where they were");
    let want = "--cert-file requires --key-file. Ignoring all ETCD_ variables and using only --config-file\n";
    assert!(place.said().contains(want), "{}", place.said());
}

#[test]
fn a_log_on_a_disk_of_its_own_is_never_begun_anew() {
    let place = Place::new();
    let wal = |folder: &str| format!("--wal-dir={}", place.path(folder).display());
    let first = place.flags("data", &[&wal("disk")]);
    place.put(&mut place.start(&first, &[]), "a");
    assert!(fs::read_dir(place.path("disk/log")).unwrap().count() > 0, "the log is there");

    // By a variable, and with the flag left out.
    let plain = place.flags("data", &[]);
    let disk = text(&place.path("disk"));
    for env in [&[("ETCD_WAL_DIR", disk.as_str())][..], &[]] {
        let mut member = place.start(&plain, env);
        place.up(&mut member);
        assert!(place.has("a"));
    }

    // Elsewhere: first refused, then moved as told.
    let (from, to) = (place.path("disk/log"), place.path("other/log"));
    let other = place.flags("data", &[&wal("other")]);
    let refusal = place.refused(&other);
    assert!(refusal.contains(&format!("mv {} {}", from.display(), to.display())), "{refusal}");
    fs::create_dir_all(place.path("other")).unwrap();
    fs::rename(&from, &to).unwrap();
    let refusal = place.refused(&plain);
    assert!(
        refusal.contains("mount the disk that holds the log, or specify its directory with --wal-dir"),
        "{refusal}"
    );
    let mut member = place.start(&other, &[]);
    place.up(&mut member);
    assert!(place.has("a"));
    drop(member);

    // Another data dir does not get this log.
    let refusal = place.refused(&place.flags("empty", &[&wal("other")]));
    assert!(refusal.contains("contains the log of a member with a different data directory"), "{refusal}");

    // etcd's default place, and none.
    for (name, flag) in [("d1", wal("d1/member/wal")), ("d2", "--wal-dir=".to_owned())] {
        let flags = place.flags(name, &[&flag]);
        for _ in 0..2 {
            place.up(&mut place.start(&flags, &[]));
        }
        assert!(place.path(name).join("log").is_dir());
    }
}

#[test]
fn a_snapshot_is_restored_with_its_log_elsewhere() {
    let place = Place::new();
    let mut member = place.start(&place.flags("data", &[]), &[]);
    place.put(&mut member, "a");
    let file = text(&place.path("snapshot.db"));
    etcdctl(&place.client, &[], &["snapshot", "save", &file]).unwrap();
    drop(member);
    // Also below the data dir, which gets its name last.
    for (data, wal) in [("new", "disk"), ("newer", "newer/wal")] {
        let (data_dir, wal_dir) = (place.path(data), place.path(wal));
        let words =
            ["snapshot", "restore", &file, "--data-dir", &text(&data_dir), "--wal-dir", &text(&wal_dir)];
        etcdctl(&place.client, &[], &words).unwrap();
        assert!(fs::read_dir(wal_dir.join("log")).unwrap().count() > 0, "{wal}");
        let mut member = place.start(&place.flags(data, &[&format!("--wal-dir={}", wal_dir.display())]), &[]);
        place.up(&mut member);
        assert!(place.has("a"), "{wal}");
    }

    // And copied from there, its log in a third place.
    let third = place.path("third");
    let mut backup = Command::new(proa());
    backup.args(["etcdctl", "backup", "--with-v3", "--wal-dir=disk", "--data-dir=new", "--backup-dir=copy"]);
    backup.arg(format!("--backup-wal-dir={}", third.display()));
    let backup =
        backup.env_clear().env("ETCDCTL_API", "2").current_dir(place.folder.path()).output().unwrap();
    assert!(backup.status.success(), "{backup:?}");
    assert!(fs::read_dir(third.join("log")).unwrap().count() > 0);
    let mut member = place.start(&place.flags("copy", &["--force-new-cluster"]), &[]);
    place.up(&mut member);
    assert!(place.has("a"));
}

#[test]
fn a_host_may_have_two_names() {
    let place = Place::new();
    let port = place.peer.rsplit(':').next().unwrap();
    let flags = [
        format!("--initial-advertise-peer-urls=http://localhost:{port}"),
        format!("--initial-cluster=default={}, other={}", place.peer, free_url()),
    ];
    // Of two, this one alone is not a majority: what it found is in its log.
    let member = place.start(&place.flags("data", &flags.each_ref().map(String::as_str)), &[]);
    wait_for("a member", || place.path("data/identity").exists().then_some(()));
    drop(member);
    let other =
        format!("--initial-cluster=default=http://127.0.0.1:{}", free_url().rsplit(':').next().unwrap());
    let refusal = place.refused(&place.flags("new", &[&flags[0], &other]));
    assert!(refusal.ends_with("they must match"), "{refusal}");
}

#[test]
fn log_lines_go_where_they_are_wanted() {
    let place = Place::new();
    let log = place.path("etcd.log");
    let flags = [
        "--logger=zap",
        "--log-outputs=etcd.log,stdout",
        "--log-level=INFO",
        "--unsafe-no-fsync",
        "--max-wals=0",
    ];
    let env = [
        ("ETCD_DEBUG", "true"),
        ("ETCD_LOG_PACKAGE_LEVELS", "etcdserver=WARNING"),
        ("ETCD_CA_FILE", "ca.crt"),
    ];
    let ready = |text: &str| text.contains("ready to serve client requests").then_some(());
    let member = place.start(&place.flags("data", &flags), &env);
    for path in [&log, &place.path("stdout"), &place.path("stderr")] {
        wait_for("the line that scripts wait for", || ready(&fs::read_to_string(path).unwrap_or_default()));
    }
    let said = fs::read_to_string(&log).unwrap();
    assert_eq!(
        said.matches(
            "--unsafe-no-fsync has no effect: writes are always synced before they are acknowledged"
        )
        .count(),
        1,
        "{said}"
    );
    assert!(!place.said().contains("--unsafe-no-fsync"), "{}", place.said());
    drop(member);
    // Why it does not start is in the file, too.
    let refusal = place.refused(&place.flags("data", &["--log-outputs=etcd.log", "--election-timeout=1"]));
    assert_eq!(fs::read_to_string(&log).unwrap().lines().last(), Some(refusal.as_str()));
    let refusal = place.refused(&place.flags("data", &["--log-outputs=none/etcd.log"]));
    assert!(refusal.contains("--log-outputs: cannot write none/etcd.log"), "{refusal}");
}

#[test]
fn pages_of_strangers_are_turned_away() {
    let place = Place::new();
    let flags = place.flags("data", &["--host-whitelist=127.0.0.1, store", "--cors=http://mine"]);
    let mut member = place.start(&flags, &[]);
    place.up(&mut member);
    let ask = |host: &str, origin: &str| {
        let mut stream = TcpStream::connect(place.client.strip_prefix("http://").unwrap()).unwrap();
        let head =
            format!("GET /version HTTP/1.1\r\nHost: {host}\r\nOrigin: {origin}\r\nConnection: close\r\n\r\n");
        stream.write_all(head.as_bytes()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer.to_lowercase()
    };
    let answer = ask("store:2379", "http://mine");
    assert!(answer.starts_with("http/1.1 200"), "{answer}");
    assert!(answer.contains("access-control-allow-origin: http://mine\r\n"), "{answer}");
    assert!(!ask("store", "http://other").contains("access-control-allow-origin"));
    assert!(ask("evil.example", "http://evil.example").starts_with("http/1.1 421"));
}
