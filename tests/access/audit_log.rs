//! The audit log names who changed what, and holds no values.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use proa_test_support::etcd::wait_for;
use proa_test_support::namespaces::alone;
use proa_test_support::place::text;
use serde_json::json;

use crate::cluster::{Cluster, machine_id, ok};

#[track_caller]
fn assert_logged(log: &str, who: &str, lines: &[&str]) {
    for line in lines {
        let line = format!("audit: {who} {line}").replace('\'', "\"");
        assert!(log.contains(&line), "{line} is not in\n{log}");
    }
}

#[test]
fn changes_and_refusals_are_logged_with_the_users_name() {
    alone(|| {
        let cluster = Cluster::start(1, &[]);
        let _fleetd = cluster.fleetd(1, "key");
        let [anna, vera] = [("anna", "operator"), ("vera", "viewer")]
            .map(|(name, role)| cluster.place.person("key", name, role, "1"));
        let unit = cluster.place.path("web.service");
        std::fs::write(&unit, "[Service]\nExecStart=/bin/echo SECRET\n").unwrap();
        let id = machine_id(1);
        let commands: [&[&str]; 8] = [
            &["etcdctl", "put", "a\nb", "SECRET"],
            &["etcdctl", "del", "--prefix", "dir/"],
            &["etcdctl", "user", "add", "bob:SECRET"],
            &["etcdctl", "member", "add", "m2", "--learner", "--peer-urls=http://10.99.0.2:2380"],
            &["fleetctl", "submit", &text(&unit)],
            &["fleetctl", "destroy", "web.service"],
            &["fleetctl", "cordon", &id],
            &["fleetctl", "uncordon", &id],
        ];
        for words in commands {
            ok(cluster.user(&anna, words));
        }
        let txn = json!({"success": [{"request_put": {"key": "eWVz"}}], "failure": [{"request_put": {"key": "bm8="}}]});
        cluster.http(Some(&anna), "POST", "/v3/kv/txn", Some(&txn));
        cluster.http(Some(&anna), "PUT", "/v2/keys/old?value=SECRET", None);
        cluster.http(
            Some(&anna),
            "PUT",
            "/v2/auth/users/carl",
            Some(&json!({"user": "carl", "password": "SECRET"})),
        );
        assert!(!cluster.user(&vera, &["fleetctl", "cordon", &id]).status.success());
        assert!(!cluster.user(&vera, &["etcdctl", "put", "a", "SECRET"]).status.success());
        ok(cluster.root(&["etcdctl", "put", "of-a-machine", "1"]));
        ok(cluster.container(&["etcdctl", "put", "of-a-container", "1"]));
        let mut flood = cluster.place.network.command(1, "curl".as_ref());
        ok(flood.args(["-s", "http://127.0.0.1:2379/v2/keys/proa/[1-200]"]).output().unwrap());

        let (store, fleetd) = (cluster.log("etcd"), cluster.log("fleetd"));
        let changes = [
            r"op='put' object='a\nb' result='ok'",
            "op='delete' object='dir/ .. dir0' result='ok'",
            "op='add user' object='bob' result='ok'",
            "op='add member' object='http://10.99.0.2:2380' result='ok'",
            "op='put' object='yes' result='ok'",
            "op='v2 set' object='/old' result='ok'",
            "op='v2 put auth' object='/users/carl' result='ok'",
        ];
        assert_logged(&store, "user='anna' role=operator", &changes);
        assert_logged(&store, "user='vera' role=viewer", &["op='put' object='a' refused="]);
        let changes = [
            "op='set unit inactive' object='web.service' result='ok'",
            "op='destroy unit' object='web.service' result='ok'",
            &format!("op='cordon' object='{id}' result='ok'"),
            &format!("op='uncordon' object='{id}' result='ok'"),
        ];
        assert_logged(&fleetd, "user='anna' role=operator", &changes);
        assert_logged(
            &fleetd,
            "user='vera' role=viewer",
            &[&format!("op='PUT' object='/fleet/v1/cordons/{id}' refused=")],
        );
        assert!((10..=30).contains(&store.matches("role=program").count()), "{store}");
        for absent in ["SECRET", "of-a-", "object=\"no\""] {
            assert!(!store.contains(absent) && !fleetd.contains(absent), "{absent} is in\n{store}{fleetd}");
        }
    });
}

#[test]
fn a_tcp_health_check_is_not_logged_and_hides_no_refusal() {
    alone(|| {
        let cluster = Cluster::start(1, &[]);
        let [check, plaintext] = ["", "GET /version HTTP/1.1\r\n\r\n"].map(|request| {
            let mut stream = TcpStream::connect("10.99.0.1:2379").unwrap();
            stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
            stream.write_all(request.as_bytes()).unwrap();
            stream.shutdown(Shutdown::Write).unwrap();
            stream.read_to_end(&mut Vec::new()).unwrap();
            format!("rejected connection from {}:", stream.local_addr().unwrap())
        });
        wait_for("the refusal in the log", || cluster.log("etcd").contains(&plaintext).then_some(()));
        assert!(!cluster.log("etcd").contains(&check), "{}", cluster.log("etcd"));
    });
}
