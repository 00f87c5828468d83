//! The binary as a file: its links, its linking, its dispatch.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use proa_test_support::paths::{built_binary, tempdir_in_target};

fn run_as(name: &str, args: &[&str]) -> Output {
    Command::new(built_binary()).arg0(name).args(args).output().expect("the binary starts")
}

#[test]
fn symlinks_txt_is_the_applet_table() {
    let text = fs::read_to_string("symlinks.txt").expect("symlinks.txt is there");
    let listed: Vec<&str> = text.lines().collect();
    let table: BTreeSet<&str> = proa_applets::APPLETS.iter().map(|applet| applet.link).collect();
    assert!(listed.is_sorted(), "symlinks.txt is not sorted");
    assert_eq!(listed, table.into_iter().collect::<Vec<_>>());
    for applet in proa_applets::APPLETS {
        assert_eq!(Path::new(applet.link).file_name().and_then(|n| n.to_str()), Some(applet.name));
    }
}

#[test]
fn install_links_makes_each_link_and_may_run_again() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let root = dir.path().to_str().expect("a plain path");
    for _ in 0..2 {
        assert!(run_as("proa", &["--install-links", root]).status.success());
    }
    for applet in proa_applets::APPLETS {
        let link = dir.path().join(applet.link.trim_start_matches('/'));
        assert_eq!(fs::read_link(link).expect("a link"), Path::new("/usr/bin/proa"));
    }
}

/// The binary alone in a folder, as cargo or somebody's hands put it there.
fn alone() -> (tempfile::TempDir, PathBuf) {
    let dir = tempdir_in_target();
    let proa = dir.path().join("proa");
    fs::hard_link(built_binary(), &proa).expect("a link in the same file system");
    (dir, proa)
}

#[test]
fn links_beside_the_binary_hide_no_other_program() {
    let (dir, proa) = alone();
    fs::write(dir.path().join("etcdctl"), "another one").expect("a file");
    for _ in 0..2 {
        let output = Command::new(&proa).arg("--install-links").output().expect("the binary starts");
        assert!(output.status.success());
        let told = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(
            told.ends_with("etcdctl is another program; not replacing it\n") && told.lines().count() == 1,
            "{told}"
        );
    }
    assert_eq!(fs::read_link(dir.path().join("fleetctl")).expect("a link"), Path::new("proa"));
    for name in ["docker", "dockerd", "init"] {
        assert!(!dir.path().join(name).exists(), "{name} is what the computer has itself");
    }
}

#[test]
fn a_cluster_without_an_image_or_its_feed_is_one_clear_line() {
    let (dir, proa) = alone();
    let output = Command::new(&proa)
        .arg("cluster")
        .env("PROA_FEED", "https://127.0.0.1:1/")
        .env("HOME", dir.path())
        .output()
        .expect("the binary starts");
    assert_eq!(output.status.code(), Some(1));
    let told = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        told.contains("cannot reach https://127.0.0.1:1/feed.json") && told.lines().count() == 1,
        "{told}"
    );
}

#[test]
fn an_unknown_name_gets_usage_and_127() {
    for output in [run_as("etcdx", &[]), run_as("proa", &["nonsense"]), run_as("proa", &[])] {
        assert_eq!(output.status.code(), Some(127));
        assert!(String::from_utf8_lossy(&output.stderr).starts_with("usage: proa COMMAND"));
        assert!(output.stdout.is_empty());
    }
}

#[test]
fn both_ways_to_call_a_command_are_one() {
    let by_link = run_as("/usr/bin/fleetctl", &["version"]);
    let by_word = run_as("proa", &["fleetctl", "version"]);
    assert!(by_link.status.success());
    assert_eq!(by_link.stdout, by_word.stdout);
    assert!(!by_link.stdout.is_empty());
}

/// A dynamic section that needs a library, or an interpreter, would not start in
/// the initramfs; the linker makes such a file without complaint.
#[test]
fn the_binary_is_fully_static() {
    let readelf = |flag: &str| {
        let output =
            Command::new("readelf").arg(flag).arg(built_binary()).output().expect("readelf of binutils");
        assert!(output.status.success(), "readelf {flag} failed");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    assert!(!readelf("-d").contains("NEEDED"));
    assert!(!readelf("-l").contains("INTERP"));
}

/// A C library that looks names of hosts or users up loads modules of the system that the
/// binary runs on, and dies if they are of another version.
#[test]
fn nothing_of_the_system_is_loaded_to_look_names_up() {
    let output = Command::new("nm").arg(built_binary()).output().expect("nm of binutils");
    let symbols = String::from_utf8_lossy(&output.stdout);
    let has = |name: &str| symbols.lines().any(|line| line.split(' ').next_back() == Some(name));
    assert!(has("main"), "the binary under test has symbols");
    for loader in ["__nss_module_load", "__nss_lookup_function"] {
        assert!(!has(loader), "something links the look-up of names in the C library: {loader}");
    }
}
