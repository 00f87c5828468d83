//! The architecture as a test: which crate may import which, and what a pure crate
//! must not touch.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

/// Crate folder, crate name, and the crates of ours that it may import. Those marked
/// pure take data, time and randomness as arguments.
#[rustfmt::skip]
const EDGES: &[(&str, &str, Kind, &[&str])] = &[
    ("applets",                      "proa-applets",                  Kind::Io,     &["proa-admin-client", "proa-admin-daemon", "proa-admin-model", "proa-backup-client", "proa-backup-model", "proa-base", "proa-boot", "proa-compose", "proa-docker-engine", "proa-docker-model", "proa-etcd-api", "proa-etcd-client", "proa-etcd-member", "proa-etcd-server", "proa-fleet-client", "proa-fleet-daemon", "proa-fleet-model", "proa-fleet-registry", "proa-image-client", "proa-image-model", "proa-image-store", "proa-key", "proa-machine-api", "proa-machine-client", "proa-metrics", "proa-network-client", "proa-network-daemon", "proa-podman-executor", "proa-provision-agent", "proa-provision-model", "proa-supervisor", "proa-transport", "proa-update-disk", "proa-update-download", "proa-update-engine", "proa-update-model", "proa-update-server", "proa-volume-model", "proa-volume-operations-client", "proa-worker"]),
    ("qemu",                         "proa-qemu",                     Kind::Io,     &["proa-base"]),
    ("release",                      "proa-release",                  Kind::Io,     &["proa-base", "proa-update-model"]),
    ("src/admin/client",             "proa-admin-client",             Kind::Io,     &["proa-admin-model", "proa-backup-client", "proa-backup-model", "proa-base", "proa-fleet-client", "proa-fleet-model", "proa-key", "proa-machine-api", "proa-machine-client", "proa-transport", "proa-volume-model", "proa-volume-operations-client"]),
    ("src/admin/daemon",             "proa-admin-daemon",             Kind::Daemon, &["proa-admin-client", "proa-admin-model", "proa-backup-agent", "proa-base", "proa-boot", "proa-etcd-api", "proa-etcd-client", "proa-etcd-member", "proa-etcd-server", "proa-fleet-model", "proa-fleet-registry", "proa-image-agent", "proa-image-model", "proa-key", "proa-machine-api", "proa-machine-client", "proa-machine-host", "proa-metrics", "proa-network-client", "proa-network-model", "proa-provision-agent", "proa-system", "proa-transport", "proa-update-download", "proa-update-engine", "proa-update-model", "proa-update-server"]),
    ("src/admin/model",              "proa-admin-model",              Kind::Pure,   &["proa-backup-model", "proa-base", "proa-config", "proa-fleet-model", "proa-image-model", "proa-key", "proa-machine-api", "proa-update-model", "proa-volume-model", "proa-volume-operations-model"]),
    ("src/backup/agent",             "proa-backup-agent",             Kind::Io,     &["proa-backup-model", "proa-base", "proa-config", "proa-etcd-api", "proa-etcd-member", "proa-fleet-model", "proa-fleet-registry", "proa-image-agent", "proa-image-store", "proa-key", "proa-machine-api", "proa-machine-client", "proa-machine-host", "proa-transport", "proa-volume-executor", "proa-volume-model", "proa-volume-operations-agent"]),
    ("src/backup/client",            "proa-backup-client",            Kind::Io,     &["proa-backup-model", "proa-base", "proa-config", "proa-etcd-api", "proa-etcd-store", "proa-fleet-model", "proa-image-model", "proa-key", "proa-machine-api", "proa-machine-client", "proa-volume-model", "proa-volume-operations-client", "proa-volume-operations-model"]),
    ("src/backup/model",             "proa-backup-model",             Kind::Pure,   &["proa-base", "proa-fleet-model", "proa-image-model", "proa-machine-api", "proa-volume-model", "proa-volume-operations-model"]),
    ("src/base",                     "proa-base",                     Kind::Base,   &[]),
    ("src/boot",                     "proa-boot",                     Kind::Io,     &["proa-base", "proa-config", "proa-key", "proa-network-model", "proa-system", "proa-update-disk", "proa-update-model"]),
    ("src/compose",                  "proa-compose",                  Kind::Pure,   &["proa-base", "proa-fleet-model", "proa-key", "proa-volume-model"]),
    ("src/config",                   "proa-config",                   Kind::Pure,   &["proa-base", "proa-key"]),
    ("src/docker/engine",            "proa-docker-engine",            Kind::Daemon, &["proa-base", "proa-docker-model", "proa-podman-executor", "proa-podman-model", "proa-system"]),
    ("src/docker/model",             "proa-docker-model",             Kind::Pure,   &["proa-base"]),
    ("src/etcd/api",                 "proa-etcd-api",                 Kind::Pure,   &["proa-base"]),
    ("src/etcd/client",              "proa-etcd-client",              Kind::Io,     &["proa-base", "proa-etcd-api", "proa-key", "proa-transport"]),
    ("src/etcd/member",              "proa-etcd-member",              Kind::Io,     &["proa-base", "proa-etcd-api", "proa-etcd-replica", "proa-etcd-store", "proa-key", "proa-transport"]),
    ("src/etcd/replica",             "proa-etcd-replica",             Kind::Pure,   &["proa-base"]),
    ("src/etcd/server",              "proa-etcd-server",              Kind::Io,     &["proa-base", "proa-etcd-api", "proa-etcd-client", "proa-etcd-member", "proa-etcd-replica", "proa-etcd-store", "proa-key", "proa-transport"]),
    ("src/etcd/store",               "proa-etcd-store",               Kind::Pure,   &["proa-base", "proa-etcd-api"]),
    ("src/fleet/client",             "proa-fleet-client",             Kind::Io,     &["proa-base", "proa-etcd-api", "proa-fleet-model", "proa-transport"]),
    ("src/fleet/daemon",             "proa-fleet-daemon",             Kind::Daemon, &["proa-base", "proa-etcd-client", "proa-fleet-client", "proa-fleet-model", "proa-fleet-registry", "proa-key", "proa-metrics", "proa-transport"]),
    ("src/fleet/model",              "proa-fleet-model",              Kind::Pure,   &["proa-base", "proa-volume-model"]),
    ("src/fleet/registry",           "proa-fleet-registry",           Kind::Io,     &["proa-base", "proa-etcd-api", "proa-etcd-client", "proa-fleet-model", "proa-key", "proa-transport"]),
    ("src/image/agent",              "proa-image-agent",              Kind::Io,     &["proa-base", "proa-fleet-model", "proa-fleet-registry", "proa-image-model", "proa-image-store", "proa-machine-api", "proa-machine-client", "proa-machine-host", "proa-metrics", "proa-transport", "proa-volume-model"]),
    ("src/image/client",             "proa-image-client",             Kind::Io,     &["proa-base", "proa-compose", "proa-fleet-model", "proa-key", "proa-machine-api", "proa-volume-model"]),
    ("src/image/model",              "proa-image-model",              Kind::Pure,   &["proa-base", "proa-fleet-model", "proa-machine-api"]),
    ("src/image/store",              "proa-image-store",              Kind::Io,     &["proa-base", "proa-fleet-model", "proa-image-model", "proa-network-client", "proa-podman-executor", "proa-podman-model", "proa-system", "proa-volume-model"]),
    ("src/key",                      "proa-key",                      Kind::Pure,   &[]),
    ("src/machine/api",              "proa-machine-api",              Kind::Pure,   &["proa-base", "proa-config", "proa-fleet-model", "proa-key", "proa-volume-model"]),
    ("src/machine/client",           "proa-machine-client",           Kind::Io,     &["proa-base", "proa-config", "proa-fleet-client", "proa-fleet-model", "proa-key", "proa-machine-api", "proa-transport"]),
    ("src/machine/host",             "proa-machine-host",             Kind::Io,     &["proa-base", "proa-config", "proa-etcd-client", "proa-fleet-model", "proa-fleet-registry", "proa-key", "proa-machine-api", "proa-machine-client", "proa-system", "proa-transport"]),
    ("src/metrics",                  "proa-metrics",                  Kind::Io,     &[]),
    ("src/network/client",           "proa-network-client",           Kind::Io,     &["proa-base", "proa-fleet-model", "proa-fleet-registry", "proa-network-model", "proa-system"]),
    ("src/network/daemon",           "proa-network-daemon",           Kind::Daemon, &["proa-base", "proa-etcd-api", "proa-etcd-client", "proa-fleet-model", "proa-fleet-registry", "proa-key", "proa-metrics", "proa-network-client", "proa-network-model", "proa-system", "proa-transport"]),
    ("src/network/model",            "proa-network-model",            Kind::Pure,   &["proa-fleet-model"]),
    ("src/podman/executor",          "proa-podman-executor",          Kind::Io,     &["proa-base", "proa-podman-model", "proa-system"]),
    ("src/podman/model",             "proa-podman-model",             Kind::Pure,   &[]),
    ("src/provision/agent",          "proa-provision-agent",          Kind::Io,     &["proa-base", "proa-boot", "proa-config", "proa-key", "proa-network-model", "proa-provision-model", "proa-system"]),
    ("src/provision/model",          "proa-provision-model",          Kind::Pure,   &["proa-base", "proa-compose", "proa-config", "proa-fleet-model", "proa-key"]),
    ("src/supervisor",               "proa-supervisor",               Kind::Daemon, &["proa-base", "proa-docker-model", "proa-fleet-model", "proa-image-store", "proa-network-client", "proa-podman-executor", "proa-podman-model", "proa-system", "proa-volume-executor", "proa-volume-model"]),
    ("src/system",                   "proa-system",                   Kind::Io,     &[]),
    ("src/transport",                "proa-transport",                Kind::Io,     &["proa-base", "proa-key"]),
    ("src/update/disk",              "proa-update-disk",              Kind::Io,     &["proa-update-model"]),
    ("src/update/download",          "proa-update-download",          Kind::Io,     &["proa-base", "proa-transport", "proa-update-model"]),
    ("src/update/engine",            "proa-update-engine",            Kind::Io,     &["proa-base", "proa-etcd-api", "proa-etcd-client", "proa-metrics", "proa-system", "proa-transport", "proa-update-disk", "proa-update-download", "proa-update-model"]),
    ("src/update/model",             "proa-update-model",             Kind::Pure,   &["proa-base"]),
    ("src/update/server",            "proa-update-server",            Kind::Io,     &["proa-base", "proa-etcd-api", "proa-etcd-client", "proa-key", "proa-metrics", "proa-transport", "proa-update-model"]),
    ("src/volume-operations/agent",  "proa-volume-operations-agent",  Kind::Io,     &["proa-base", "proa-fleet-model", "proa-fleet-registry", "proa-machine-api", "proa-machine-client", "proa-machine-host", "proa-volume-executor", "proa-volume-model", "proa-volume-operations-model"]),
    ("src/volume-operations/client", "proa-volume-operations-client", Kind::Io,     &["proa-base", "proa-fleet-model", "proa-machine-api", "proa-machine-client", "proa-volume-model", "proa-volume-operations-model"]),
    ("src/volume-operations/model",  "proa-volume-operations-model",  Kind::Pure,   &["proa-machine-api", "proa-volume-model"]),
    ("src/volume/executor",          "proa-volume-executor",          Kind::Io,     &["proa-base", "proa-podman-executor", "proa-system", "proa-volume-model"]),
    ("src/volume/model",             "proa-volume-model",             Kind::Pure,   &["proa-base"]),
    ("src/worker",                   "proa-worker",                   Kind::Daemon, &["proa-backup-agent", "proa-backup-client", "proa-backup-model", "proa-base", "proa-fleet-model", "proa-fleet-registry", "proa-image-agent", "proa-image-model", "proa-machine-api", "proa-machine-client", "proa-machine-host", "proa-metrics", "proa-transport", "proa-volume-executor", "proa-volume-model", "proa-volume-operations-agent", "proa-volume-operations-model"]),
    ("tests/bench/fleet",            "proa-bench-fleet",              Kind::Io,     &["proa-etcd-client", "proa-fleet-daemon", "proa-fleet-model", "proa-fleet-registry", "proa-key", "proa-machine-api", "proa-network-model", "proa-test-ports", "proa-transport", "proa-update-engine", "proa-update-model"]),
    ("tests/bench/store",            "proa-bench",                    Kind::Io,     &["proa-etcd-client", "proa-test-ports"]),
    ("tests/mutation",               "proa-test-mutation",            Kind::Io,     &[]),
    ("tests/ports",                  "proa-test-ports",               Kind::Io,     &[]),
    ("tests/runner",                 "proa-test-runner",              Kind::Io,     &["proa-qemu"]),
    ("tests/support",                "proa-test-support",             Kind::Io,     &["proa-etcd-api", "proa-etcd-client", "proa-key", "proa-qemu", "proa-release", "proa-test-ports", "proa-update-disk", "proa-update-model"]),
    (".",                            "proa",                          Kind::Io,     &["proa-applets"]),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Base,
    Pure,
    Io,
    /// A program that runs by itself. Only `applets` imports it.
    Daemon,
}

/// Crates that do I/O; a pure crate imports none of them.
const IO_CRATES: &[&str] = &["tokio", "hyper", "hyper-util", "tonic", "zbus", "rocksdb", "tracing", "libc"];

/// Paths that a pure crate's sources must not name. `clippy.toml` bans the same by
/// meaning; this catches a crate whose `clippy.toml` is missing.
const IO_PATHS: &[&str] = &[
    "std::fs",
    "std::net::Tcp",
    "std::net::Udp",
    "std::process",
    "SystemTime::now",
    "Instant::now",
    "println!",
];

/// What looks a host's name up in the C library, which finds nothing in our binary
/// (`src/names.rs`), or may: `proa_transport::host` does it instead.
const LOOKUPS: &[&str] = &[
    "lookup_host((",
    "to_socket_addrs",
    "ToSocketAddrs",
    "TcpStream::connect(",
    "TcpListener::bind(",
    "UdpSocket::bind(",
    "HttpConnector",
    ".connect_lazy(",
];

/// Who gives them addresses, and no names.
const DIALERS: [&str; 2] = ["src/transport/host.rs", "src/transport/names.rs"];

/// The longest a source file may be without a reason in its `//!`.
const MOST_LINES: usize = 500;

/// The names in one table of a manifest.
fn table(manifest: &str, name: &str) -> BTreeSet<String> {
    let mut inside = false;
    let mut names = BTreeSet::new();
    for line in manifest.lines() {
        if line.starts_with('[') {
            inside = line == format!("[{name}]");
        } else if inside && !line.trim().is_empty() && !line.starts_with('#') {
            let end = line.find(['.', ' ', '=']).unwrap_or(line.len());
            names.insert(line[..end].to_owned());
        }
    }
    names
}

fn sources(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).expect("a folder of the tree") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(sources(&path));
        } else if path.extension().is_some_and(|e| e == "rs") {
            found.push(path);
        }
    }
    found
}

#[test]
fn crates_import_only_what_the_design_allows() {
    for (dir, name, kind, allowed) in EDGES {
        let manifest = fs::read_to_string(Path::new(dir).join("Cargo.toml")).expect(dir);
        assert!(manifest.contains(&format!("name = \"{name}\"")), "{dir} is not {name}");
        let imports = table(&manifest, "dependencies");
        let ours: BTreeSet<&str> =
            imports.iter().map(String::as_str).filter(|n| n.starts_with("proa-")).collect();
        for import in ours {
            assert!(allowed.contains(&import), "{name} must not import {import}");
        }
        if *kind == Kind::Pure {
            for banned in IO_CRATES {
                assert!(!imports.contains(*banned), "{name} is pure and must not import {banned}");
            }
            assert!(Path::new(dir).join("clippy.toml").exists(), "{dir}/clippy.toml is missing");
        }
    }
}

/// The directories of `src`, lowest first.
const LAYERS: &str = "base key metrics config system transport etcd podman docker volume fleet network compose machine image \
                      supervisor volume-operations backup worker update boot provision admin";

#[test]
fn no_import_runs_upwards_between_directories() {
    let layer = |dir: &str| {
        let top = dir.strip_prefix("src/")?.split('/').next()?;
        Some(LAYERS.split(' ').position(|it| it == top).expect(dir))
    };
    for (dir, name, _, allowed) in EDGES.iter().filter(|(dir, ..)| layer(dir).is_some()) {
        for (other, import, ..) in EDGES.iter().filter(|(_, name, ..)| allowed.contains(name)) {
            assert!(layer(other).is_some() && layer(other) <= layer(dir), "{name} must not import {import}");
        }
    }
}

#[test]
fn no_daemon_is_a_library() {
    for (directory, daemon, kind, _) in EDGES {
        assert!(*kind == Kind::Daemon || !directory.ends_with("/daemon"), "{daemon} is a daemon");
        for (_, name, ..) in
            EDGES.iter().filter(|(dir, .., allowed)| dir.starts_with("src/") && allowed.contains(daemon))
        {
            assert!(*kind != Kind::Daemon, "{name} must not import {daemon}; extract what it needs");
        }
    }
}

#[test]
fn only_the_volume_executor_touches_application_data() {
    const MEANS: [&str; 8] = [
        "\"_data\"",
        "storage/volumes",
        "join(\"volumes\")",
        "/var/lib/proa/volume-",
        "\"rsync\"",
        "\"--extract\"",
        "\"volume\", \"",
        "STACKS_DIRECTORY",
    ];
    let importers = EDGES.iter().filter(|(.., allowed)| allowed.contains(&"proa-volume-executor"));
    assert_eq!(
        importers.map(|(dir, ..)| *dir).collect::<Vec<_>>(),
        ["src/backup/agent", "src/supervisor", "src/volume-operations/agent", "src/worker"]
    );
    // `docker` passes the user's own commands on to podman.
    let is_checked = |dir: &str| {
        [
            "src/admin",
            "src/backup",
            "src/fleet",
            "src/image",
            "src/machine",
            "src/network",
            "src/volume-operations",
            "src/worker",
            "applets",
        ]
        .iter()
        .any(|it| dir.starts_with(it))
    };
    for path in EDGES
        .iter()
        .filter(|it| it.2 != Kind::Pure && is_checked(it.0))
        .flat_map(|it| sources(Path::new(it.0)))
    {
        let text = fs::read_to_string(&path).expect("a source file");
        assert_eq!(MEANS.iter().find(|it| text.contains(**it)), None, "{}", path.display());
    }
}

#[test]
fn every_crate_of_the_workspace_has_a_row() {
    let root = fs::read_to_string("Cargo.toml").expect("the workspace");
    let members = root.split("members = [").nth(1).and_then(|rest| rest.split(']').next()).expect("members");
    let members: BTreeSet<&str> = members.split(',').map(|m| m.trim().trim_matches('"')).collect();
    for member in members.into_iter().filter(|m| !m.is_empty()) {
        assert!(EDGES.iter().any(|(dir, ..)| *dir == member), "{member} has no row in tests/docs/tidy.rs");
    }
}

#[test]
fn versions_are_set_only_at_the_root() {
    for (dir, name, ..) in EDGES.iter().filter(|(dir, ..)| *dir != ".") {
        let manifest = fs::read_to_string(Path::new(dir).join("Cargo.toml")).expect(dir);
        for kind in ["dependencies", "dev-dependencies", "build-dependencies"] {
            let lines = manifest.split(&format!("[{kind}]\n")).nth(1).unwrap_or("");
            for line in lines.lines().take_while(|line| !line.starts_with('[')) {
                let inherits = line.is_empty() || line.starts_with('#') || line.contains("workspace = true");
                assert!(inherits, "{name}: {line:?} must inherit from the workspace");
            }
        }
    }
}

#[test]
fn pure_crates_name_no_io() {
    for (dir, name, kind, _) in EDGES {
        if *kind != Kind::Pure {
            continue;
        }
        for path in sources(Path::new(dir)) {
            if path.ends_with("build.rs") {
                continue;
            }
            let text = fs::read_to_string(&path).expect("a source file");
            // Tests may print a failing seed, and a comment may speak of printing.
            let product = text.split("#[cfg(test)]").next().unwrap_or("");
            let is_code = |line: &&str| !line.trim_start().starts_with("//");
            let product: String = product.lines().filter(is_code).collect();
            for banned in IO_PATHS.iter().filter(|_| !path.to_string_lossy().contains("tests")) {
                assert!(!product.contains(banned), "{name}: {} names {banned}", path.display());
            }
        }
    }
}

#[test]
fn hosts_are_looked_up_in_one_place() {
    let files = ["src", "applets"].into_iter().flat_map(|dir| sources(Path::new(dir)));
    let is_test = |path: &Path| path.to_string_lossy().contains("test");
    for path in files.filter(|path| !is_test(path) && !DIALERS.iter().any(|dialer| path.ends_with(dialer))) {
        let text = fs::read_to_string(&path).expect("a source file");
        let product = text.split("#[cfg(test)]").next().unwrap_or("");
        for banned in LOOKUPS {
            assert!(!product.contains(banned), "{} names {banned}; use proa_transport::host", path.display());
        }
    }
}

#[test]
fn files_stay_short() {
    let mut long = BTreeMap::new();
    for dir in ["src", "applets", "qemu", "tests"] {
        for path in sources(Path::new(dir)) {
            let text = fs::read_to_string(&path).expect("a source file");
            let lines = text.lines().count();
            if lines > MOST_LINES
                && !text.lines().take_while(|l| l.starts_with("//!")).any(|l| l.contains("Long because"))
            {
                long.insert(path, lines);
            }
        }
    }
    assert!(long.is_empty(), "over {MOST_LINES} lines without a «Long because» in //!: {long:?}");
}

#[test]
fn nothing_is_left_undone_behind_a_command() {
    let marks = [concat!("todo", "!("), concat!("unimplemented", "!("), concat!("#[", "ignore]")];
    for dir in ["src", "applets", "qemu", "tests"] {
        for path in sources(Path::new(dir)) {
            let text = fs::read_to_string(&path).expect("a source file");
            for mark in marks {
                assert!(!text.contains(mark), "{} holds {mark}", path.display());
            }
        }
    }
}

/// `buildroot/cargo-cache.sh` gives a clone the programs of another, which must not refer to that one's files.
#[test]
fn no_program_contains_the_path_of_its_clone() {
    let macros = ["BIN_EXE", "MANIFEST_DIR", "TARGET_TMPDIR"].map(|name| format!("env!(\"CARGO_{name}"));
    for path in ["applets", "qemu", "release", "src", "tests"].iter().flat_map(|it| sources(Path::new(it))) {
        let text = fs::read_to_string(&path).expect("a source file");
        assert!(
            !macros.iter().any(|it| text.contains(it)),
            "{}: use proa_test_support::paths",
            path.display()
        );
    }
}

#[test]
fn make_quick_has_an_area_for_every_directory() {
    let areas = |paths: &str| {
        let script = format!("{paths} | tests/quick.sh --areas");
        let output = std::process::Command::new("sh").args(["-c", &script]).output().expect("sh");
        String::from_utf8_lossy(if output.status.success() { &output.stdout } else { &output.stderr })
            .into_owned()
    };
    let all = "access admin boot containers docs fleet formats network package store update volumes ";
    assert_eq!(areas("git ls-files").replace('\n', " "), all);
    assert_eq!(areas("echo src/admin/daemon/serve.rs"), "admin\n");
    assert!(areas("echo src/new/lib.rs").contains("src/new/lib.rs has no area"));
}
