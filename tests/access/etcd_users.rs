//! Roles of the cluster key after etcd's `auth enable`.

use proa_test_support::namespaces::alone;
use serde_json::json;

use crate::cluster::{Cluster, machine_id, ok};

#[test]
fn identities_keep_their_roles_and_containers_need_a_user() {
    alone(|| {
        let cluster = Cluster::start(1, &[]);
        let [operator, viewer, app] =
            ["operator", "viewer", "app"].map(|role| cluster.place.person("key", role, role, "1"));
        let shop = cluster.place.person("key", "shop", "app", "1");
        let setup = [
            "user add root:secret",
            "user add shop:secret",
            "role add shop",
            "role grant-permission shop readwrite shop/ --prefix",
            "user grant-role shop shop",
            "auth enable",
        ];
        for line in setup {
            ok(cluster.root(&["etcdctl"].into_iter().chain(line.split(' ')).collect::<Vec<_>>()));
        }
        #[rustfmt::skip]
        let rows = [
            (&operator, "put", "/proa/x", true),
            (&viewer,   "get", "/proa/x", true),
            (&viewer,   "put", "a",       false),
            (&app,      "put", "a",       true),
            (&app,      "get", "/proa/x", false),
            (&shop,     "put", "shop/a",  true),
            (&shop,     "put", "a",       false),
        ];
        for (identity, verb, key, want) in rows {
            let words = ["etcdctl", verb, key, "1"];
            let done = cluster.user(identity, &words[..if verb == "put" { 4 } else { 3 }]);
            assert_eq!(done.status.success(), want, "{identity:?} {verb} {key}: {done:?}");
        }
        assert!(!cluster.user(&app, &["etcdctl", "user", "list"]).status.success());
        let range = |identity| cluster.http(identity, "POST", "/v3/kv/range", Some(&json!({"key": "YQ=="})));
        assert!(range(Some(&operator)).starts_with("200") && range(Some(&viewer)).starts_with("200"));
        assert!(!range(None).starts_with("200"));
        assert!(cluster.http(None, "PUT", "/v2/keys/a?value=1", None).starts_with("401"));
        assert!(cluster.http(Some(&operator), "GET", "/v2/auth/users", None).starts_with("200"));
        ok(cluster.root(&["locksmithctl", "lock", &machine_id(1)]));
        ok(cluster.container(&["etcdctl", "--user=shop:secret", "put", "shop/b", "1"]));
        assert!(cluster.log("etcd").contains(r#"user="shop" role=program op="put" object="shop/b""#));
    });
}
