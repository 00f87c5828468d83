//! Every listener of a closed machine and every call of the store, for each who should not
//! get in, or not do everything.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::process::Stdio;

use proa_etcd_api::descriptor::RPCS;
use proa_etcd_api::routes;
use serde_json::json;

use proa_test_support::etcd::wait_for;
use proa_test_support::namespaces::alone;
use proa_test_support::place::{Place, Process, said, text};
use proa_test_support::requests::{
    GUARDED, LEASE, PAGES, all, ask, calls, certificate, is_refused, strangers_get_nothing,
};
use proa_test_support::sockets;

const MACHINE: usize = 1;
const STRANGER: usize = 2;
/// Where whoever likes gets updates, which are signed.
const FOR_EVERYBODY: u16 = 8000;

/// All that a machine runs which listens, each where others could reach it.
fn start(place: &Place) -> Vec<Process> {
    let path = |name: &str| text(&place.path(name));
    let id = "--machine-id=0123456789abcdef0123456789abcdef";
    let all: [&[&str]; 4] = [
        &[
            "etcd",
            &format!("--data-dir={}", path("data")),
            "--listen-client-urls=http://0.0.0.0:2379",
            "--advertise-client-urls=http://10.99.0.1:2379",
            "--listen-peer-urls=http://0.0.0.0:2380",
            "--listen-metrics-urls=http://0.0.0.0:2381",
        ],
        &[
            "fleetd",
            id,
            "--listen=0.0.0.0:49153",
            &format!("--socket={}", path("fleet.sock")),
            &format!("--units-directory={}", path("units")),
        ],
        &["locksmithd", id, "--bus=", "--fleet=", "--fleetlock-listen=0.0.0.0:3333"],
        &["omahad", "--api-listen=0.0.0.0:8001", &format!("--packages={}", path("packages"))],
    ];
    all.into_iter().map(|words| place.start(MACHINE, Some("key"), words)).collect()
}

/// The TCP ports that somebody listens on in the machine's network.
fn listeners(place: &Place) -> BTreeSet<u16> {
    let mut cat = place.network.command(MACHINE, "cat".as_ref());
    sockets::tcp(&said(&cat.args(sockets::TCP).output().unwrap()))
        .into_iter()
        .map(|place| place.port())
        .collect()
}

#[test]
fn every_call_lets_in_who_may_and_nobody_else() {
    for rpc in RPCS {
        let has_row =
            calls().iter().any(|(path, ..)| routes::find(path).is_some_and(|known| std::ptr::eq(known, rpc)));
        assert!(has_row, "{}.{} has no row here", rpc.service, rpc.method);
    }
    alone(|| {
        let place = Place::new(2);
        place.new_key("key");
        place.new_key("other");
        let _daemons = start(&place);
        let wanted = BTreeSet::from([2379, 2380, 2381, 3333, FOR_EVERYBODY, 8001, 49153]);
        wait_for("all listeners", || (listeners(&place) == wanted).then_some(()));
        wait_for("a member that serves", || {
            place
                .ask(MACHINE, Some("key"), &["etcdctl", "put", "/proa/x", "1"])
                .status
                .success()
                .then_some(())
        });
        let operator = certificate(&place.person("key", "olga", "operator", "1"));
        let grant = json!({"ID": LEASE, "TTL": 3600});
        let put = json!({"key": GUARDED, "lease": LEASE});
        for (path, body) in [("/v3/lease/grant", grant), ("/v3/kv/put", put)] {
            let url = format!("https://10.99.0.1:2379{path}");
            let answer = ask(&place, STRANGER, &operator, "POST", &url, Some(&body));
            assert!(answer.starts_with("200"), "{answer}");
        }
        let closed: Vec<u16> = wanted.into_iter().filter(|port| *port != FOR_EVERYBODY).collect();
        strangers_get_nothing(&place, STRANGER, "10.99.0.1", &closed, &all());
        guests_get_their_part(&place);
        who_is_shut_out_is_out_at_once(&place);
        for (method, port, path, _) in PAGES.iter().filter(|(method, ..)| *method == "GET") {
            let answer =
                ask(&place, STRANGER, &operator, method, &format!("https://10.99.0.1:{port}{path}"), None);
            assert!(!is_refused(&answer), "{path}: {answer}");
        }
    });
}

/// What is open for somebody ends with his right to it.
fn who_is_shut_out_is_out_at_once(place: &Place) {
    let url = "https://10.99.0.1:2379/v3/watch";
    let nora = certificate(&place.person("key", "nora", "viewer", "1"));
    let mut curl = place.network.command(STRANGER, "curl".as_ref());
    curl.args([
        "-s",
        "-k",
        "-N",
        "-m",
        "80",
        url,
        "-d",
        &json!({"create_request": {"key": GUARDED}}).to_string(),
    ]);
    let mut watch = curl.args(&nora).stdout(Stdio::piped()).spawn().unwrap();
    let mut begun = [0; 10];
    watch.stdout.as_mut().unwrap().read_exact(&mut begun).unwrap();
    let done = place.ask(MACHINE, Some("key"), &["proa-key", "shut-out", "nora"]);
    assert!(done.status.success(), "{}", said(&done));
    // Source: curl(1): 28 is its own deadline.
    assert_ne!(watch.wait().unwrap().code(), Some(28), "her watch went on");
    let look =
        |by: &[String]| ask(place, STRANGER, by, "GET", "https://10.99.0.1:49153/fleet/v1/machines", None);
    assert!(is_refused(&look(&nora)));
    wait_for("a new file for her", || {
        let again = certificate(&place.person("key", "nora", "viewer", "1"));
        (!is_refused(&look(&again))).then_some(())
    });
}

fn guests_get_their_part(place: &Place) {
    let [viewer, app] = ["viewer", "app"].map(|role| certificate(&place.person("key", role, role, "1")));
    let guests = [
        ("viewer", STRANGER, "https://10.99.0.1", &viewer),
        ("app", STRANGER, "https://10.99.0.1", &app),
        ("program", MACHINE, "http://127.0.0.1", &vec![]),
    ];
    for (role, from, host, by) in guests {
        let may = |allowed: &str| allowed.split(' ').any(|allowed| allowed == role);
        for (path, body, allowed) in calls() {
            let answer = ask(place, from, by, "POST", &format!("{host}:2379{path}"), Some(&body));
            // Answers that go on for ever have begun with a status, and with nothing yet.
            let is_silent = answer.trim() == "000" && may(allowed);
            assert_eq!(is_refused(&answer) && !is_silent, !may(allowed), "{role} {path} {body}: {answer}");
        }
        for (method, port, path, allowed) in PAGES {
            let answer = ask(place, from, by, method, &format!("{host}:{port}{path}"), None);
            assert_eq!(is_refused(&answer), !may(allowed), "{role} {method} {port}{path}: {answer}");
        }
    }
}
