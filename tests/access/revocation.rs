//! Revoking and listing identities, without fleetd.

use proa_test_support::etcd::wait_for;
use proa_test_support::namespaces::alone;
use proa_test_support::place::{said, text};
use proa_test_support::requests::{ask, certificate, is_refused};
use serde_json::Value;

use crate::cluster::{Cluster, machine_id, ok};

/// Name, whether it was seen, and state of each line of `proa-key list`.
fn listed(cluster: &Cluster) -> Vec<String> {
    let rows: Vec<Value> = serde_json::from_str(&ok(cluster.root(&["proa-key", "list", "--json"]))).unwrap();
    let line = |row: &Value| format!("{} {} {}", row["name"], row["seen"], row["state"]).replace('"', "");
    rows.iter().map(line).collect()
}

#[test]
fn every_daemon_learns_of_a_revocation_by_itself() {
    alone(|| {
        let cluster = Cluster::start(1, &[]);
        let place = &cluster.place;
        // On another machine, each with a key file of its own: none can read another's copy of the list.
        let packages = format!("--packages={}", text(&place.path("packages")));
        let (id, store) = (format!("--machine-id={}", machine_id(2)), "--endpoints=http://10.99.0.1:2379");
        let daemons: [&[&str]; 2] = [
            &["locksmithd", store, &id, "--bus=", "--fleet=", "--fleetlock-listen=0.0.0.0:3333"],
            &["omahad", store, "--api-listen=0.0.0.0:8001", &packages],
        ];
        let _daemons = daemons.map(|words| {
            std::fs::copy(place.path("key"), place.path(words[0])).unwrap();
            place.start(2, Some(words[0]), words)
        });
        // The member cannot save the list.
        std::fs::create_dir(place.path("key.out")).unwrap();
        let [anna, bob] =
            ["anna", "bob"].map(|name| certificate(&place.person("key", name, "operator", "1")));
        let urls = ["https://10.99.0.1:2379/version", "https://10.99.0.2:3333/", "https://10.99.0.2:8001/"];
        let gets_in = |by: &[String], url: &str| !is_refused(&ask(place, 2, by, "GET", url, None));
        for url in urls {
            wait_for(url, || gets_in(&anna, url).then_some(()));
        }
        ok(cluster.root(&["proa-key", "shut-out", "anna"]));
        for url in urls {
            wait_for(url, || (!gets_in(&anna, url)).then_some(()));
            assert!(gets_in(&bob, url), "{url}");
        }
    });
}

#[test]
fn identities_are_listed_and_a_revocation_that_misses_says_so() {
    alone(|| {
        let cluster = Cluster::start(1, &[]);
        let _fleetd = cluster.fleetd(1, "key");
        let issue = ["proa-key", "person", "--name=bob", "--endpoints=127.0.0.1:2379", "--role=operator"];
        assert!(!cluster.root(&issue[..4]).status.success());
        ok(cluster.root(&issue));
        let [anna, vera] = ["Anna", "vera"].map(|name| cluster.place.person("key", name, "viewer", "1"));
        ok(cluster.user(&anna, &["etcdctl", "get", "a"]));
        ok(cluster.user(&vera, &["fleetctl", "list-units"]));
        wait_for("the list", || {
            (listed(&cluster) == ["Anna true valid", "bob false valid", "vera true valid"]).then_some(())
        });

        for (name, want) in [("anna", "\"Anna\" is NOT revoked"), ("bob.key", "\"bob\" is NOT revoked")] {
            let warned = ok(cluster.root(&["proa-key", "shut-out", name]));
            assert!(warned.contains(want) && !warned.contains("revoked all identities of"), "{warned}");
        }
        for name in ["", " ", "x\n9999999999 vera"] {
            let refused = cluster.root(&["proa-key", "shut-out", name]);
            assert!(
                !refused.status.success() && said(&refused).contains("invalid name"),
                "{}",
                said(&refused)
            );
        }
        assert!(!ok(cluster.root(&["proa-key", "shut-out", "Anna"])).contains("warning"));
        let want = [
            "Anna true revoked",
            "anna false revoked",
            "bob false valid",
            "bob.key false revoked",
            "vera true valid",
        ];
        assert_eq!(listed(&cluster), want);
        let table = ok(cluster.root(&["proa-key", "list"]));
        assert!(table.lines().nth(1).unwrap().starts_with("Anna     viewer    20"), "{table}");
    });
}
