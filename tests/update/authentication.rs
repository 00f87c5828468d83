//! omahad with a store that requires authentication: whose update requests count, and who may use
//! its API when it runs on an operator's computer.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

use proa_test_support::omahad::{PROA_APP, request};
use proa_test_support::place::{Place, Process, said, text};
use proa_test_support::updater::{Machine, Publisher, WHOLE, Wish, system};
use proa_test_support::{etcd::wait_for, namespaces::alone};
use proa_transport::tls::{Pass, request_signature};
use proa_update_model::rollout::membership::Challenge;

/// The computers: a machine of the cluster, the operator's with omahad, and another one.
const MACHINE: usize = 1;
const OPERATOR: usize = 2;
const OUTSIDER: usize = 3;
const ID: &str = "0123456789abcdef0123456789abcdef";
const SERVER: &str = "http://10.99.0.2:8000/v1/update/";

const CHECK: &str = "<updatecheck/>";
const FAILED: &str = r#"<event eventtype="3" eventresult="0" errorcode="44" failedversion="2.0.0"/>"#;
const COMPLETE: &str = r#"<event eventtype="3" eventresult="2" previousversion="1.0.0"/>"#;
const OFFER: &str = r#"<updatecheck status="ok""#;

struct Setup {
    _daemons: Vec<Process>,
    place: Place,
    anna: PathBuf,
    publisher: Publisher,
}

impl Setup {
    /// A registered machine, and an omahad with these flags whose channel has version 2.0.0.
    fn new(flags: &[&str]) -> Self {
        let place = Place::new(3);
        place.new_key("key");
        let flag = |name: &str| format!("--{name}={}", text(&place.path(name)));
        let urls =
            ["--listen-client-urls=http://0.0.0.0:2379", "--advertise-client-urls=http://10.99.0.1:2379"];
        let store = place.start(MACHINE, Some("key"), &["etcd", &flag("data-dir"), urls[0], urls[1]]);
        let (id, socket, units) = (format!("--machine-id={ID}"), flag("socket"), flag("units-directory"));
        let fleetd = place.start(
            MACHINE,
            Some("key"),
            &[
                "fleetd",
                &id,
                "--public-ip=10.99.0.1",
                "--listen=0.0.0.0:49153",
                "--metadata=rack=r1\x1b[2Jr2",
                &socket,
                &units,
            ],
        );
        let anna = place.person("key", "anna", "operator", "1");
        let omahad = ["omahad", "--endpoints=https://10.99.0.1:2379", &flag("packages")];
        let omahad = place.start_as(OPERATOR, &anna, &[&omahad, flags].concat());
        let publisher = Publisher::new(&place.path("keys"));
        publisher.release(&system(1 << 20, 2), None, &Wish::default());
        let setup = Self { _daemons: vec![store, fleetd, omahad], place, anna, publisher };
        wait_for("a registered machine", || setup.keys("/proa/fleet/machines/").contains(ID).then_some(()));
        wait_for("omahad", || setup.omahactl(&setup.anna, &["group", "list"]).ok());
        let [payload, metadata] =
            [WHOLE, "release-2.0.0"].map(|name| text(&setup.publisher.folder.join(name)));
        setup.as_anna(&["release", "add", &payload, "--metadata", &metadata]);
        setup.as_anna(&["channel", "set", "stable", "2.0.0"]);
        setup
    }

    fn keys(&self, prefix: &str) -> String {
        said(&self.place.ask(MACHINE, Some("key"), &["etcdctl", "get", "--prefix", prefix]))
    }

    fn omahactl(&self, identity: &Path, words: &[&str]) -> Result<String, String> {
        let output =
            self.place.ask(OPERATOR, None, &[&["omahactl", "--identity", &text(identity)], words].concat());
        if output.status.success() { Ok(said(&output)) } else { Err(said(&output)) }
    }

    fn as_anna(&self, words: &[&str]) -> String {
        self.omahactl(&self.anna, words).unwrap()
    }

    fn curl(&self, computer: usize, url: &str, headers: &[String], body: &str) -> String {
        let mut curl = self.place.network.command(computer, "curl".as_ref());
        curl.args(["-sS", "-m", "60", url, "--data-binary", body]);
        said(&curl.args(headers.iter().flat_map(|header| ["-H", header])).output().unwrap())
    }

    /// An unsigned request.
    fn post(&self, computer: usize, machine: &str, version: &str, inside: &str) -> String {
        self.curl(computer, SERVER, &[], &request(PROA_APP, machine, version, "", inside))
    }

    /// The headers that sign `document` with a new challenge.
    fn sign(&self, pass: &Pass, document: &str) -> [String; 2] {
        let response = self.curl(MACHINE, SERVER, &["proa-challenge: wanted".to_owned()], document);
        let challenge = Challenge::of_response(response.as_bytes()).expect(&response);
        let signature = request_signature::sign(pass, &challenge.message(document.as_bytes())).unwrap();
        [format!("proa-challenge: {challenge}"), format!("proa-signature: {signature}")]
    }

    /// The request of the machine.
    fn post_signed(&self, inside: &str) -> String {
        let document = request(PROA_APP, ID, "1.0.0", "", inside);
        self.curl(MACHINE, SERVER, &self.sign(&Pass::Machine(self.place.path("key")), &document), &document)
    }

    fn has_failed(&self) -> bool {
        self.as_anna(&["failed", "list"]).contains("2.0.0")
    }

    fn log(&self) -> String {
        fs::read_to_string(self.place.path("omahad.log")).unwrap()
    }
}

#[test]
fn outsiders_get_updates_and_change_nothing() {
    alone(|| {
        let setup = Setup::new(&[]);
        let outsiders_change_nothing = || {
            let before = setup.keys("/proa/omaha/");
            for (computer, machine) in [(OUTSIDER, "laptop"), (OUTSIDER, ID), (MACHINE, ID)] {
                for (version, inside) in [("1.0.0", CHECK), ("1.0.0", FAILED), ("2.0.0", COMPLETE)] {
                    assert!(setup.post(computer, machine, version, inside).contains(r#"status="ok""#));
                }
            }
            assert_eq!(setup.keys("/proa/omaha/"), before);
        };
        assert!(setup.post(OUTSIDER, "laptop", "1.0.0", CHECK).contains(OFFER));
        assert!(setup.log().contains("client laptop at 10.99.0.3 is not a machine of this cluster"));
        outsiders_change_nothing();
        assert!(setup.post_signed(CHECK).contains(OFFER));
        outsiders_change_nothing();
        assert!(
            setup
                .post(OUTSIDER, "laptop", "1.0.0", CHECK)
                .contains("waiting for a machine of the cluster to update first")
        );
        setup.post_signed(FAILED);
        assert!(setup.has_failed());
    });
}

#[test]
fn clients_in_a_trusted_network_take_part_in_the_rollout() {
    alone(|| {
        let setup = Setup::new(&["--trusted-networks=192.0.2.0/24,10.99.0.3"]);
        assert!(setup.post(OUTSIDER, "flatcar", "1.0.0", CHECK).contains(OFFER));
        assert!(setup.post_signed(CHECK).contains("waiting for flatcar to update first"));
    });
}

#[test]
fn a_machine_signs_its_requests_and_a_signature_counts_once() {
    alone(|| {
        let setup = Setup::new(&[]);
        // From an address that fleet does not know, so that only the signature can identify it.
        let machine = Machine::new(&setup.place.path("machine"), 4, &setup.publisher, &system(1 << 20, 1));
        let mut engine = setup.place.command(OUTSIDER, Some("key"), &["update_engine"]);
        engine
            .args(machine.flags_of_updater())
            .args([format!("--server={SERVER}"), format!("--machine-id={ID}")]);
        let engine = setup.place.spawn(&mut engine, "update_engine");
        wait_for("the update", || setup.as_anna(&["instance", "list"]).contains("on-hold").then_some(()));
        drop(engine);
        assert!(machine.is_updated());
        // Its containers have its address, but not its key.
        setup.post(MACHINE, ID, "1.0.0", FAILED);
        let failure = request(PROA_APP, ID, "1.0.0", "", FAILED);
        let key = Pass::Machine(setup.place.path("key"));
        setup.place.new_key("other");
        let viewer = Pass::Person(setup.place.person("key", "vera", "viewer", "1"));
        for (pass, signed) in [
            (&Pass::Machine(setup.place.path("other")), &*failure),
            (&viewer, &failure),
            (&key, &failure.replace("\"44\"", "\"37\"")),
        ] {
            setup.curl(OUTSIDER, SERVER, &setup.sign(pass, signed), &failure);
        }
        assert!(!setup.has_failed());
        let headers = setup.sign(&key, &failure);
        setup.curl(OUTSIDER, SERVER, &headers, &failure);
        assert!(setup.has_failed());
        setup.as_anna(&["failed", "clear", "2.0.0"]);
        let replayed = setup.curl(OUTSIDER, SERVER, &headers, &failure);
        assert!(replayed.starts_with("<challenge>") && !setup.has_failed(), "{replayed}");
    });
}

#[test]
fn omahad_does_not_lend_out_its_operators_identity_and_logs_who_changed_what() {
    alone(|| {
        let setup = Setup::new(&[]);
        let place = &setup.place;
        place.new_key("other");
        let add = ["group", "add", "canary"];
        let (vera, bob) =
            (place.person("key", "vera", "viewer", "1"), place.person("key", "bob", "operator", "1"));
        setup.omahactl(&vera, &["group", "list"]).unwrap();
        setup.omahactl(&bob, &["group", "pause", "stable"]).unwrap();
        assert!(place.ask(MACHINE, Some("key"), &["proa-key", "shut-out", "bob"]).status.success());
        for (identity, want) in [
            (vera, "operator"),
            (bob, "revoked"),
            (place.person("key", "shop", "app", "1"), "operator"),
            (place.person("other", "eve", "operator", "1"), "another cluster"),
        ] {
            let error = setup.omahactl(&identity, &add).unwrap_err();
            assert!(error.contains(want), "{identity:?}: {error}");
        }
        let path = format!("/api/v1/{}/groups/stable/resume", PROA_APP.trim_matches(['{', '}']));
        let resume =
            |headers: &[String]| setup.curl(OPERATOR, &format!("http://127.0.0.1:8001{path}"), headers, "");
        assert!(resume(&["Origin: http://example.com".to_owned()]).contains("authentication required"));
        let nonce = format!("{}.1", SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs());
        let message = format!("omahactl POST {path} {nonce}\n");
        let signature =
            request_signature::sign(&Pass::Person(setup.anna.clone()), message.as_bytes()).unwrap();
        let headers = [format!("proa-nonce: {nonce}"), format!("proa-signature: {signature}")];
        assert_eq!(resume(&headers), r#"{"name":"stable"}"#);
        assert!(resume(&headers).contains("replayed"));
        assert!(!setup.keys("/proa/omaha/").contains("canary"));
        let log = setup.log();
        for line in [
            r#"user="anna" role=operator op="upload package" object="packages/whole" result="ok""#,
            r#"user="anna" role=operator op="add release""#,
            r#"/channels/stable" result="ok, version 2.0.0""#,
            r#"user="bob" role=operator op="pause group""#,
            r#"user="vera" role=viewer op="set group""#,
        ] {
            assert!(log.contains(line), "{line}: {log}");
        }
    });
}

#[test]
fn fleetctl_accepts_the_originals_certificate_flags_and_escapes_metadata() {
    alone(|| {
        let setup = Setup::new(&[]);
        let (ca, anna) = (setup.place.path("ca.pem"), text(&setup.anna));
        fs::write(&ca, setup.place.ask(MACHINE, Some("key"), &["proa-key", "ca"]).stdout).unwrap();
        let flags = ["--ca-file", &text(&ca), "--cert-file", &anna, "--key-file", &anna];
        let list = ["fleetctl", "--endpoint=https://10.99.0.1:49153", "list-machines", "--no-legend"];
        // Without systemd the machine soon becomes degraded, which would add columns.
        let fields = ["--fields=machine,ip,metadata"];
        let listed = said(&setup.place.ask(OUTSIDER, None, &[&list[..], &fields, &flags].concat()));
        assert_eq!(listed, "01234567...\t10.99.0.1\track=r1\\u001b[2Jr2\n");
    });
}

#[test]
fn changes_through_mutual_tls_are_logged_with_the_users_name() {
    alone(|| {
        let setup = Setup::new(&[]);
        let (place, anna) = (&setup.place, text(&setup.anna));
        let (id, packages) =
            (format!("--machine-id={ID}"), format!("--packages={}", text(&place.path("more"))));
        let locksmithd = ["locksmithd", &id, "--bus=", "--fleet=", "--fleetlock-listen=0.0.0.0:3333"];
        let omahad = ["omahad", "--api-listen=0.0.0.0:8001", &packages];
        let _daemons = [&locksmithd[..], &omahad].map(|words| place.start(MACHINE, Some("key"), words));
        let remove = ["--endpoint=https://10.99.0.1:8001", "channel", "remove", "stable"];
        wait_for("the machine's omahad", || setup.omahactl(&setup.anna, &remove).ok());
        assert!(setup.log().contains(r#"user="anna" role=operator op="remove channel""#), "{}", setup.log());

        let ca = place.path("ca.pem");
        fs::write(&ca, place.ask(MACHINE, Some("key"), &["proa-key", "ca"]).stdout).unwrap();
        for (path, operation) in [("pre-reboot", "take"), ("steady-state", "release")] {
            let mut curl = place.network.command(OPERATOR, "curl".as_ref());
            curl.args(["-fsS", "--cacert", &text(&ca), "--cert", &anna, "-H", "fleet-lock-protocol: true"]);
            curl.args([
                "-d",
                r#"{"client_params":{"id":"m1","group":"web"}}"#,
                &format!("https://10.99.0.1:3333/v1/{path}"),
            ]);
            wait_for("FleetLock", || curl.output().unwrap().status.success().then_some(()));
            let log = fs::read_to_string(place.path("locksmithd.log")).unwrap();
            let line = format!(
                r#"user="anna" role=operator op="{operation} reboot lock" object="web/m1" result="ok""#
            );
            assert!(log.contains(&line), "{log}");
        }
    });
}
