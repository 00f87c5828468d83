//! What containers and apps cannot reach: the reboot lock, by any path, and the cluster's keys by a socket.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use proa_test_support::namespaces::alone;
use proa_test_support::place::{said, text};
use proa_update_model::reboot::semaphore;

use crate::cluster::{Cluster, machine_id, ok, place};

#[test]
fn apps_and_containers_can_neither_change_nor_see_the_reboot_lock() {
    alone(|| {
        let cluster = Cluster::start(1, &[]);
        let [app, operator] = ["app", "operator"].map(|role| cluster.place.person("key", role, role, "1"));
        // Before the lock exists, a file in place of a parent would block it.
        assert!(cluster.http(None, "PUT", "/v2/keys/coreos.com?value=x", None).starts_with("401"));
        ok(cluster.root(&["locksmithctl", "lock", &machine_id(1)]));
        let before = ok(cluster.root(&["locksmithctl", "status"]));
        assert!(!cluster.container(&["locksmithctl", "set-max", "9"]).status.success());
        let refused = [
            ("PUT", format!("{}?value=x", semaphore::key(""))),
            ("PUT", format!("{}?value=x", semaphore::key("web"))),
            ("DELETE", semaphore::key("")),
            ("GET", semaphore::key("")),
            ("GET", format!("{}?wait=true&waitIndex=1", semaphore::key(""))),
            ("DELETE", "/coreos.com?recursive=true".to_owned()),
            ("DELETE", "/coreos.com/updateengine/?recursive=true".to_owned()),
            ("PUT", "/coreos.com?dir=true&prevExist=true&ttl=1".to_owned()),
        ];
        for identity in [None, Some(app.as_path())] {
            for (method, path) in &refused {
                let answer = cluster.http(identity, method, &format!("/v2/keys{path}"), None);
                assert!(answer.starts_with("401"), "{method} {path}: {answer}");
            }
            // flannel's place, beside the lock.
            let answer = cluster.http(identity, "PUT", "/v2/keys/coreos.com/network/config?value=x", None);
            assert!(answer.starts_with("20"), "{answer}");
            let listing = cluster.http(identity, "GET", "/v2/keys/?recursive=true", None);
            assert!(listing.contains("network/config") && !listing.contains("rebootlock"), "{listing}");
        }
        let url = "http://127.0.0.1:2379/v2/keys/?wait=true&recursive=true&stream=true&waitIndex=1";
        let mut curl = cluster.place.network.command(1, "curl".as_ref());
        let mut watch = curl.args(["-sN", "-m", "30", url]).stdout(Stdio::piped()).spawn().unwrap();
        let first = BufReader::new(watch.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        watch.kill().unwrap();
        watch.wait().unwrap();
        assert!(first.contains("network/config"), "the lock's events came first: {first}");
        assert_eq!(ok(cluster.root(&["locksmithctl", "status"])), before);
        // A container that is meant to take part has an operator's identity.
        let mut unlock = cluster.place.command(1, None, &["locksmithctl", "unlock", &machine_id(1)]);
        ok(unlock.env("PROA_IDENTITY", operator).output().unwrap());
    });
}

#[test]
fn a_client_of_a_unix_socket_is_an_app_unless_it_has_the_key() {
    alone(|| {
        let place = place(2);
        let socket = format!("unix://{}", text(&place.path("etcd.sock")));
        let cluster =
            Cluster::start_in(place, 1, &[&format!("--listen-client-urls=http://0.0.0.0:2379,{socket}")]);
        let put = |key| ["etcdctl", "--endpoints", &socket, "put", key, "1"];
        ok(cluster.container(&put("a")));
        let refusal = said(&cluster.container(&put("/proa/x")));
        assert!(refusal.contains("permission denied"), "{refusal}");
        ok(cluster.root(&put("/proa/x")));
        assert!(cluster.log("etcd").contains("have the role app"));
    });
}
