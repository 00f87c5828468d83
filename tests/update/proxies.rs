//! Servers that only a proxy leads to.

use std::process::{Command, Output};

use proa_test_support::etcd::{Cluster, proa};
use proa_test_support::http_proxy::HttpProxy;
use proa_test_support::omahad::Omahad;
use proa_test_support::pki::Ca;
use proa_test_support::updater::{Machine, Publisher, Server, Wish, system};

const MIB: u64 = 1 << 20;
/// `me` and `p@ss`.
const AUTHORIZATION: &str = "Proxy-Authorization: Basic bWU6cEBzcw==\r\n";

/// Runs a command of the binary with these variables and no others.
fn run(variables: &[(&str, &str)], words: &[&str]) -> Output {
    Command::new(proa()).args(words).env_clear().envs(variables.iter().copied()).output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn a_machine_updates_through_the_proxy_that_it_is_told() {
    let folder = tempfile::tempdir().unwrap();
    let publisher = Publisher::new(&folder.path().join("keys"));
    let release = publisher.release(&system(MIB, 2), None, &Wish { version: "2.0.0", ..Wish::default() });
    let server = Server::honest(publisher.release(
        &system(MIB, 2),
        None,
        &Wish { version: "2.0.0", ..Wish::default() },
    ));
    let there = server.url.trim_start_matches("http://").replace("127.0.0.1", "updates.example");
    let machine = Machine::new(&folder.path().join("m"), 4, &publisher, &system(MIB, 1));
    let proxy = HttpProxy::wanting(AUTHORIZATION);
    let url = format!("--server=http://{there}/{there}/");

    // Without the password it says what is missing, and does not go around the proxy.
    let mut engine = machine.start(&server, &[&url, &format!("--proxy={}", proxy.url)]);
    engine.wait_for("a refusal", |engine| {
        engine.log().contains("responded with 407: proxy authentication failed")
    });
    engine.terminate();

    let mut engine = machine.start(&server, &[&url, &format!("--proxy={}", proxy.url_as("me:p%40ss"))]);
    engine.wait_for("the update", |_| machine.is_updated());
    machine.assert_updated(&release);
    assert!(!engine.log().contains("p%40ss"), "{}", engine.log());
    let asked = proxy.asked();
    for wanted in [format!("POST http://{there}/"), format!("GET http://{there}/")] {
        assert!(asked.iter().any(|line| line.starts_with(&wanted)), "{wanted} in {asked:?}");
    }
}

#[test]
fn https_goes_through_the_proxy_of_the_environment() {
    let folder = tempfile::tempdir().unwrap();
    let store = Cluster::start(1, &[]);
    let ca = Ca::new(folder.path(), "ca");
    let files = ca.sign_hosts(&["omaha.example", "127.0.0.1"], "omaha", 1);
    let pair = [files.certificate.as_path(), files.key.as_path()];
    let omahad = Omahad::start_tls(folder.path(), "omahad", &store, pair, &ca.path());
    let there = omahad.api.replace("127.0.0.1", "omaha.example");
    let proxy = HttpProxy::wanting(AUTHORIZATION);
    let (with, without) = (proxy.url_as("me:p%40ss"), proxy.url.clone());
    let ca = ca.path().display().to_string();
    let ask = |variables: &[(&str, &str)], url: &str| {
        run(variables, &["omahactl", "--endpoint", url, "--cacert", &ca, "group", "list"])
    };
    for name in ["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"] {
        let output = ask(&[(name, &with)], &there);
        assert!(output.status.success(), "{name}: {}", text(&output.stderr));
    }
    let connect = format!("CONNECT {} HTTP/1.1", there.trim_start_matches("https://"));
    assert_eq!(proxy.asked(), vec![connect; 4]);
    let why = text(&ask(&[("HTTPS_PROXY", &without)], &there).stderr);
    assert!(why.contains(&format!("proxy {without}: proxy authentication failed")), "{why}");
    let why = text(&ask(&[("HTTPS_PROXY", "socks5://127.0.0.1:1")], &there).stderr);
    assert!(why.contains("HTTPS_PROXY is not a supported proxy URL"), "{why}");

    // This machine itself, and whom NO_PROXY names, are asked directly.
    let before = proxy.asked().len();
    assert!(ask(&[("HTTPS_PROXY", &with)], &omahad.api).status.success());
    assert!(!ask(&[("HTTPS_PROXY", &with), ("no_proxy", "example")], &there).status.success());
    assert_eq!(proxy.asked().len(), before);
}

#[test]
fn etcdctl_goes_through_a_proxy_by_the_api_that_the_original_does() {
    let store = Cluster::start(1, &[]);
    let local = &store.endpoints()[0];
    let there = local.replace("127.0.0.1", "store.example");
    let proxy = HttpProxy::start();
    let ask = |api: &str, url: &str, words: &[&str]| {
        let variables = [("ETCDCTL_API", api), ("HTTP_PROXY", proxy.url.as_str())];
        run(&variables, &[&["etcdctl", "--endpoints", url], words].concat())
    };
    let output = ask("2", &there, &["--no-sync", "set", "k", "v"]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert!(
        proxy.asked().iter().all(|line| line.contains(&format!(" {there}/v2/keys/k"))),
        "{:?}",
        proxy.asked()
    );
    let before = proxy.asked().len();
    assert!(!ask("3", &there, &["--command-timeout=3s", "put", "k", "v"]).status.success());
    assert!(ask("3", local, &["put", "k", "v"]).status.success());
    assert_eq!(proxy.asked().len(), before);
}
