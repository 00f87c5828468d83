//! A machine that has a key and is open nevertheless says so.

use proa_test_support::etcd::wait_for;
use proa_test_support::namespaces::alone;
use proa_test_support::place::said;

use crate::cluster::{Cluster, ok, place};

#[test]
fn a_server_certificate_without_a_ca_for_clients_is_warned_of() {
    alone(|| {
        let place = place(1);
        let settings = [("ETCD_AUTO_TLS", "true"), ("ETCD_LISTEN_CLIENT_URLS", "https://0.0.0.0:2379")];
        let mut etcd = place.command(1, Some("key"), &["etcd"]);
        let _etcd = place.spawn(etcd.envs(settings).env("ETCD_DATA_DIR", place.path("data")), "etcd");
        let log = || std::fs::read_to_string(place.path("etcd.log")).unwrap();
        wait_for("the member", || log().contains("ready to serve").then_some(()));
        assert!(log().contains("WARN the client port is unauthenticated: --auto-tls"), "{}", log());
        let status = |settings: &[(&str, &str)]| {
            let mut command = place.command(1, Some("key"), &["proa-key", "status", "--json"]);
            ok(command.envs(settings.iter().copied()).output().unwrap()).contains("\"open\":true")
        };
        let ca = ("ETCD_TRUSTED_CA_FILE", "ca.pem");
        assert!(status(&settings) && status(&[("ETCD_PEER_AUTO_TLS", "true")]));
        assert!(status(&[settings[0], ca]), "a listener without TLS");
        assert!(!status(&[]) && !status(&[settings[0], settings[1], ca]));
    });
}

#[test]
fn list_machines_says_open_while_any_machine_accepts_clients_without_a_key() {
    alone(|| {
        let cluster = Cluster::start(1, &[]);
        let key = std::fs::read_to_string(cluster.place.path("key")).unwrap();
        std::fs::write(cluster.place.path("half"), format!("{key}open\n")).unwrap();
        let says_open = |machine: usize| {
            let list = ["fleetctl", &format!("--endpoint=https://10.99.0.{machine}:49153"), "list-machines"];
            said(&cluster.root(&list)).contains("cluster is open")
        };
        let _first = cluster.fleetd(1, "key");
        assert!(!says_open(1));
        let _second = cluster.fleetd(2, "half");
        assert!(says_open(2));
        wait_for("the other machine to say so", || says_open(1).then_some(()));
        std::fs::write(cluster.place.path("half"), key).unwrap();
        wait_for("the cluster to be closed", || (!says_open(1)).then_some(()));
    });
}

/// With P-384, the handshakes of 1,000 machines keep a store busy for longer than their timeouts.
#[test]
fn a_machine_chooses_the_cheap_key_exchange() {
    alone(|| {
        let cluster = Cluster::start(1, &[]);
        let _fleetd = cluster.fleetd(1, "key");
        let arguments = ["s_client", "-connect", "10.99.0.1:49153", "-groups", "X25519:P-384"];
        let output = said(&std::process::Command::new("openssl").args(arguments).output().unwrap());
        assert!(output.contains("Temp Key: X25519"), "{output}");
    });
}
