//! Everything that a store serves, in a form that is equal for equal stores.

use serde_json::{Value, json};

use super::api::{Api, Response, base64};
use super::history::{PASSWORDS, USERS};

/// Requests and their responses.
pub type Observed = Vec<(String, Value)>;

/// How many of the newest v2 events are compared.
const V2_EVENTS: u64 = 25;

/// Reads the whole state, then changes it to test logins. etcd 3.4 does not report its auth revision.
pub fn observe(api: &Api, version: &str) -> Observed {
    let mut seen = Observed::new();
    let token = api.log_in("root", "root");
    seen.push(("authentication is enabled".to_owned(), token.is_some().into()));
    let mut ask = |path: &str, request: Value| {
        let answer = normalized(api.v3(token.as_deref(), path, &request));
        seen.push((format!("{path} {request}"), answer.clone()));
        answer
    };
    let all = |revision: i64| json!({"key": base64("\0"), "range_end": base64("\0"), "revision": revision});
    let newest: i64 =
        ask("kv/range", all(0))["revision"].as_str().expect("a readable store").parse().unwrap();
    (1..=newest).for_each(|revision| drop(ask("kv/range", all(revision))));
    for lease in list(&ask("lease/leases", json!({}))["leases"]) {
        ask("lease/timetolive", json!({"ID": lease["ID"], "keys": true}));
    }
    for user in list(&ask("auth/user/list", json!({}))["users"]) {
        ask("auth/user/get", json!({"name": user}));
    }
    for role in list(&ask("auth/role/list", json!({}))["roles"]) {
        ask("auth/role/get", json!({"role": role}));
    }
    if version != "3.4" {
        ask("auth/status", json!({}));
    }
    observe_logins(api, token.as_deref(), &mut seen);
    observe_v2(api, &mut seen);
    seen
}

/// Leaves v3 authentication disabled.
fn observe_logins(api: &Api, token: Option<&str>, seen: &mut Observed) {
    api.v3(token, "auth/user/add", &json!({"name": "root", "password": "root"}));
    api.v3(token, "auth/user/grant", &json!({"user": "root", "role": "root"}));
    assert_eq!(api.v3(token, "auth/enable", &json!({})).status, 200);
    for user in USERS {
        for password in PASSWORDS {
            seen.push((format!("login {user}:{password}"), api.log_in(user, password).is_some().into()));
        }
    }
    assert_eq!(api.v3(api.log_in("root", "root").as_deref(), "auth/disable", &json!({})).status, 200);
}

fn observe_v2(api: &Api, seen: &mut Observed) {
    let mut ask = |login: Option<&str>, method: &str, path: &str| {
        let response = api.v2(login, method, path, "");
        let (index, answer) = (response.index, normalized(response));
        seen.push((format!("{method} {path} as {login:?}"), json!([index, answer])));
        (index, answer)
    };
    let is_enabled = ask(None, "GET", "auth/enable").1["enabled"] == true;
    let root = is_enabled.then_some("root:root");
    ask(root, "GET", "auth/users");
    ask(root, "GET", "auth/roles");
    ask(None, "GET", "keys/?recursive=true&sorted=true");
    ask(None, "GET", "keys/_hidden?recursive=true&sorted=true");
    ask(None, "PUT", "keys/probe?value=1");
    if is_enabled {
        ask(Some("app:app"), "GET", "keys/d/x");
    }
    // A wait from any earlier index ends at this write at the latest.
    let newest = ask(None, "PUT", "keys/done?value=1").0.expect("the v2 index");
    for index in newest.saturating_sub(V2_EVENTS).max(1)..=newest {
        ask(None, "GET", &format!("keys/?wait=true&recursive=true&waitIndex={index}"));
    }
}

fn list(value: &Value) -> Vec<Value> {
    value.as_array().cloned().unwrap_or_default()
}

/// Drops what depends on the member or the time, and sorts what etcd takes from Go maps.
fn normalized(Response { status, mut body, .. }: Response) -> Value {
    if status >= 300 {
        return json!({"status": status, "message": body["message"], "code": body["errorCode"]});
    }
    remove_ttls(&mut body);
    let Some(fields) = body.as_object_mut() else { return body };
    if let Some(header) = fields.remove("header") {
        fields.insert("revision".to_owned(), header["revision"].clone());
    }
    for name in ["leases", "keys"] {
        fields
            .get_mut(name)
            .and_then(Value::as_array_mut)
            .into_iter()
            .for_each(|all| all.sort_by_key(Value::to_string));
    }
    body
}

/// The granted TTL of a lease and the expiration time of a v2 node stay.
fn remove_ttls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| !name.eq_ignore_ascii_case("ttl"));
            fields.values_mut().for_each(remove_ttls);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_ttls),
        _ => {}
    }
}
