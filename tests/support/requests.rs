//! Every request that a machine knows, and who may send it.

use std::path::Path;

use proa_etcd_api::EtcdError;
use serde_json::{Value, json};

use crate::place::{Place, text};

/// Bytes as the gateway wants them: these are `/proa/x` and `/proa/y`.
pub const GUARDED: &str = "L3Byb2EveA==";
const BEHIND: &str = "L3Byb2EveQ==";
/// A lease with the key `/proa/x`.
pub const LEASE: i64 = 101;

/// One request for each call: path, body, and who may send it beside an operator.
pub fn calls() -> Vec<(&'static str, Value, &'static str)> {
    let (key, none) = (|| json!({"key": GUARDED}), || json!({}));
    let (id, name) = (|| json!({"ID": LEASE}), || json!({"name": GUARDED}));
    let leader = || json!({"leader": {"name": GUARDED, "key": GUARDED, "rev": 1, "lease": LEASE}});
    vec![
        ("/v3/kv/range", key(), "viewer"),
        ("/v3/kv/put", key(), ""),
        ("/v3/kv/deleterange", key(), ""),
        ("/v3/kv/txn", json!({"success": [{"request_put": key()}]}), ""),
        ("/v3/kv/txn", json!({"success": [{"request_range": key()}]}), "viewer"),
        ("/v3/kv/txn", json!({"compare": [key()]}), "viewer"),
        ("/v3/kv/compaction", json!({"revision": 1}), ""),
        ("/v3/watch", json!({"create_request": key()}), "viewer"),
        ("/v3/lease/grant", json!({"TTL": 600}), "app program"),
        ("/v3/lease/keepalive", id(), ""),
        ("/v3/lease/timetolive", json!({"ID": LEASE, "keys": true}), "viewer"),
        ("/v3/lease/leases", none(), "viewer"),
        ("/v3/lease/revoke", id(), ""),
        ("/v3/cluster/member/list", none(), "viewer app program"),
        ("/v3/cluster/member/add", json!({"peerURLs": ["http://10.99.0.2:1"]}), ""),
        ("/v3/cluster/member/remove", id(), ""),
        ("/v3/cluster/member/update", id(), ""),
        ("/v3/cluster/member/promote", id(), ""),
        ("/v3/maintenance/alarm", json!({"action": "ACTIVATE", "alarm": "NOSPACE"}), ""),
        ("/v3/maintenance/status", none(), "viewer app program"),
        ("/v3/maintenance/defragment", none(), ""),
        ("/v3/maintenance/hash", none(), ""),
        ("/v3/maintenance/hashkv", none(), ""),
        ("/v3/maintenance/snapshot", none(), ""),
        ("/v3/maintenance/transfer-leadership", none(), ""),
        ("/v3/auth/authenticate", json!({"name": "x", "password": "x"}), "viewer app program"),
        ("/v3/auth/status", none(), ""),
        ("/v3/auth/enable", none(), ""),
        ("/v3/auth/disable", none(), ""),
        ("/v3/auth/user/add", json!({"name": "x", "password": "x"}), ""),
        ("/v3/auth/user/get", json!({"name": "x"}), "viewer app program"),
        ("/v3/auth/user/list", none(), ""),
        ("/v3/auth/user/delete", json!({"name": "x"}), ""),
        ("/v3/auth/user/changepw", json!({"name": "x", "password": "x"}), ""),
        ("/v3/auth/user/grant", json!({"user": "x", "role": "x"}), ""),
        ("/v3/auth/user/revoke", json!({"name": "x", "role": "x"}), ""),
        ("/v3/auth/role/add", json!({"name": "x"}), ""),
        ("/v3/auth/role/get", json!({"role": "x"}), "viewer app program"),
        ("/v3/auth/role/list", none(), ""),
        ("/v3/auth/role/delete", json!({"role": "x"}), ""),
        ("/v3/auth/role/grant", json!({"name": "x", "perm": key()}), ""),
        ("/v3/auth/role/revoke", json!({"role": "x", "key": GUARDED}), ""),
        ("/v3/lock/lock", name(), ""),
        ("/v3/lock/unlock", key(), ""),
        ("/v3/election/campaign", name(), ""),
        ("/v3/election/proclaim", leader(), ""),
        ("/v3/election/leader", name(), "viewer"),
        ("/v3/election/observe", json!({"name": BEHIND}), "viewer"),
        ("/v3/election/resign", leader(), ""),
    ]
}

/// Other requests: method, path, and who may send it beside an operator.
pub const PAGES: [(&str, u16, &str, &str); 26] = [
    ("GET", 2379, "/v2/keys/_coreos.com?recursive=true", "viewer"),
    ("PUT", 2379, "/v2/keys/_coreos.com/fleet/job/a?value=x", ""),
    ("DELETE", 2379, "/v2/keys/_coreos.com?recursive=true", ""),
    ("GET", 2379, "/v2/members", "viewer app program"),
    ("DELETE", 2379, "/v2/members/1", ""),
    ("PUT", 2379, "/v2/auth/enable", ""),
    ("GET", 49153, "/fleet/v1/units", "viewer"),
    ("GET", 49153, "/fleet/v1/moves", "viewer"),
    ("GET", 49153, "/fleet/v1/machines", "viewer"),
    ("GET", 49153, "/fleet/v1/units/a.service/journal", "viewer"),
    ("PUT", 49153, "/fleet/v1/units/a.service", ""),
    ("DELETE", 49153, "/fleet/v1/units/a.service", ""),
    ("POST", 49153, "/fleet/v1/units/a.service/restart", ""),
    ("POST", 49153, "/fleet/v1/units/a.service/exec", ""),
    ("POST", 49153, "/fleet/v1/services/a/stop", ""),
    ("POST", 49153, "/fleet/v1/services/a/start", ""),
    ("POST", 49153, "/fleet/v1/services/a/restart", ""),
    ("GET", 49153, "/fleet/v1/machines/00000000000000000000000000000007/usage", "viewer"),
    ("GET", 49153, "/fleet/v1/machines/00000000000000000000000000000007/journal?services=a", "viewer"),
    ("POST", 49153, "/v1/images/builds/a", ""),
    ("POST", 49153, "/v1/images/uploads", ""),
    ("PUT", 49153, "/fleet/v1/cordons/self", ""),
    ("PATCH", 49153, "/fleet/v1/machines", ""),
    ("POST", 3333, "/v1/pre-reboot", ""),
    ("GET", 8001, "/api/v1/6b6d3a2e-0f5c-4c7e-9b1d-70726f610001/groups", "viewer"),
    ("DELETE", 8001, "/api/v1/6b6d3a2e-0f5c-4c7e-9b1d-70726f610001/groups/stable", ""),
];

/// Asks by `curl`; the answer's body with its status in front, or 000 for none.
pub fn ask(
    place: &Place,
    from: usize,
    by: &[String],
    method: &str,
    url: &str,
    body: Option<&Value>,
) -> String {
    let mut curl = place.network.command(from, "curl".as_ref());
    curl.args(["-s", "-k", "-m", "2", "-w", "\n%{http_code}", "-X", method, url]).args(by);
    if let Some(body) = body {
        curl.args(["-d", &body.to_string()]);
    }
    let text = String::from_utf8_lossy(&curl.output().unwrap().stdout).into_owned();
    let (body, status) = text.rsplit_once('\n').unwrap_or(("", "000"));
    format!("{status} {body}")
}

pub fn certificate(file: &Path) -> Vec<String> {
    ["--cert", &text(file), "--key", &text(file)].map(str::to_owned).to_vec()
}

pub fn is_refused(answer: &str) -> bool {
    let words =
        [EtcdError::PermissionDenied.text(), "Insufficient credentials", "client certificate required"];
    let statuses = ["000", "401", "403"];
    statuses.iter().any(|status| answer.starts_with(status)) || words.iter().any(|text| answer.contains(text))
}

/// A request: method, path and body.
pub type Request = (&'static str, &'static str, Option<Value>);

/// All of them, and some that no API has.
pub fn all() -> Vec<Request> {
    let calls = calls().into_iter().map(|(path, body, _)| ("POST", path, Some(body)));
    let pages = PAGES.iter().map(|(method, _, path, _)| (*method, *path, None));
    let others = ["/", "/metrics", "/health", "/members", "/version"].map(|path| ("GET", path, None));
    calls.chain(pages).chain(others).collect()
}

/// Nothing, somebody else's file, one that has ended: at each of these ports of a machine.
pub fn strangers_get_nothing(place: &Place, from: usize, host: &str, ports: &[u16], requests: &[Request]) {
    let wrong = certificate(&place.person("other", "eve", "operator", "1"));
    let old = certificate(&place.file_of_yesterday("key", "otto"));
    for port in ports {
        for scheme in ["http", "https"] {
            for (method, path, body) in requests {
                let url = format!("{scheme}://{host}:{port}{path}");
                let answer = ask(place, from, &[], method, &url, body.as_ref());
                assert!(is_refused(&answer), "nobody {method} {url}: {answer}");
            }
        }
        for (who, by) in [("another cluster's operator", &wrong), ("one of yesterday", &old)] {
            let answer = ask(place, from, by, "GET", &format!("https://{host}:{port}/health"), None);
            assert!(is_refused(&answer), "{who} at port {port}: {answer}");
        }
    }
}
