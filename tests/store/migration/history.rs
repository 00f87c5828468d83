//! Random requests to a running etcd. Few keys, leases, users and roles make them collide and fail.

use std::collections::BTreeMap;

use proa_test_support::etcd::wait_for;
use serde_json::{Value, json};

use super::api::{Api, Response, base64};
use crate::differential::random::Random;

const KEYS: [&str; 7] = ["a", "a/1", "a/2", "b", "b/1", "c", "d"];
/// Key and range end.
const RANGES: [(&str, &str); 8] =
    [("a", ""), ("b", ""), ("c", ""), ("a", "b"), ("a", "c"), ("b", "c"), ("b", "\0"), ("\0", "\0")];
pub const USERS: [&str; 2] = ["app", "ops"];
pub const PASSWORDS: [&str; 2] = ["first", "second"];
const ROLES: [&str; 2] = ["r1", "r2"];
const V2_PATHS: [&str; 8] = ["a", "b", "d", "d/x", "d/y", "d/e/f", "q", "_hidden"];
/// `--quota-backend-bytes`.
pub const QUOTA_BYTES: usize = 300_000;

/// Counts of responses by kind, which show that the histories exercise what they should.
pub type Tally = BTreeMap<&'static str, usize>;

/// A generator of requests, with its memory across restarts of etcd.
pub struct History {
    random: Random,
    /// Whether it sends requests that etcd's patch releases authorize differently.
    pub is_ambiguous: bool,
    /// Tokens are kept for a while. A JWT goes stale with the next change to users or roles.
    tokens: BTreeMap<&'static str, String>,
    revision: i64,
    v2_index: u64,
    has_v2_auth: bool,
    pub log: Vec<String>,
    pub tally: Tally,
}

impl History {
    pub fn new(mut random: Random) -> Self {
        let is_ambiguous = random.once_in(10);
        let (tokens, log, tally) = Default::default();
        Self { random, is_ambiguous, tokens, revision: 1, v2_index: 1, has_v2_auth: false, log, tally }
    }

    /// Creates users with some permissions and enables authentication.
    pub fn enable_auth(&mut self, api: &Api) {
        self.send(api, None, "auth/user/add", json!({"name": "root", "password": "root"}));
        self.send(api, None, "auth/user/grant", json!({"user": "root", "role": "root"}));
        for (user, role) in USERS.into_iter().zip(ROLES) {
            self.send(api, None, "auth/user/add", json!({"name": user, "password": PASSWORDS[0]}));
            self.send(api, None, "auth/role/add", json!({"name": role}));
            self.send(api, None, "auth/user/grant", json!({"user": user, "role": role}));
            for _ in 0..2 {
                let grant = json!({"name": role, "perm": self.permission()});
                self.send(api, None, "auth/role/grant", grant);
            }
        }
        self.send(api, None, "auth/enable", json!({}));
    }

    /// Sends between `from` and `to` random requests.
    pub fn run(&mut self, api: &Api, from: i64, to: i64) {
        type Action = fn(&mut History, &Api);
        let actions: [(u64, Action); 8] = [
            (170, Self::change_keys),
            (50, Self::change_leases),
            (50, Self::change_auth),
            (8, Self::compact),
            (16, Self::change_alarms),
            (110, Self::change_v2),
            (1, Self::change_v2_auth),
            (1, Self::let_expire),
        ];
        self.tokens.clear();
        for _ in 0..self.random.between(from, to) {
            self.random.weighted(&actions)(self, api);
        }
    }

    fn note(&mut self, request: String, response: &Response) {
        assert_ne!(response.status, 0, "etcd did not answer {request}");
        let error = response.body["message"].as_str().or(response.body["error"].as_str()).unwrap_or_default();
        let kind = match response.status {
            200 | 201 => "succeeded",
            _ if error.contains("space exceeded") => "over quota",
            _ if error.contains("revision of auth store is old") => "stale token",
            _ if error.contains("permission denied") || error.contains("user name is empty") => "denied",
            _ => "failed",
        };
        *self.tally.entry(kind).or_default() += 1;
        self.log.push(format!("{request:.400} -> {} {error}", response.status));
    }

    fn send(&mut self, api: &Api, user: Option<&'static str>, path: &str, body: Value) {
        let response = api.v3(user.and_then(|user| self.tokens.get(user)).map(String::as_str), path, &body);
        if let Some(revision) = response.body["header"]["revision"].as_str() {
            self.revision = revision.parse().unwrap();
        }
        self.note(format!("{} {path} {body}", user.unwrap_or("-")), &response);
    }

    fn log_in(&mut self, api: &Api, user: &'static str) -> Option<&'static str> {
        let passwords = if user == "root" { &["root"][..] } else { &PASSWORDS };
        let token = passwords.iter().find_map(|password| api.log_in(user, password));
        self.tokens.remove(user);
        self.tokens.insert(user, token?);
        Some(user)
    }

    fn caller(&mut self, api: &Api) -> Option<&'static str> {
        let user = self.random.weighted(&[
            (4, Some("root")),
            (3, Some(USERS[0])),
            (2, Some(USERS[1])),
            (1, None),
        ])?;
        if self.tokens.contains_key(user) && self.random.once_in(2) {
            Some(user)
        } else {
            self.log_in(api, user)
        }
    }

    fn change_keys(&mut self, api: &Api) {
        let is_unusual = self.random.once_in(4);
        let (path, body) = match self.random.below(5) {
            0 | 1 => ("kv/put", self.put(is_unusual)),
            2 => ("kv/deleterange", self.delete()),
            _ => ("kv/txn", self.txn(is_unusual, u32::from(is_unusual))),
        };
        let needs_root = path == "kv/txn" && is_unusual && !self.is_ambiguous;
        let caller = if needs_root { self.log_in(api, "root") } else { self.caller(api) };
        self.send(api, caller, path, body);
    }

    fn range(&mut self) -> Value {
        let (key, end) = self.random.pick(&RANGES);
        json!({"key": base64(key), "range_end": base64(end)})
    }

    fn put(&mut self, is_unusual: bool) -> Value {
        let mut put = json!({"key": base64(self.random.pick(&KEYS))});
        match self.random.below(if is_unusual { 4 } else { 12 }) {
            0 => put["ignore_value"] = true.into(),
            _ => put["value"] = base64(&self.random.below(3).to_string()).into(),
        }
        match self.random.below(4) {
            0..=2 if is_unusual => put["lease"] = self.random.between(1, 3).into(),
            _ => put["prev_kv"] = is_unusual.into(),
        }
        put
    }

    fn delete(&mut self) -> Value {
        let mut delete = self.range();
        delete["prev_kv"] = self.random.once_in(4).into();
        delete
    }

    fn txn(&mut self, is_unusual: bool, depth: u32) -> Value {
        let key = base64(self.random.pick(&KEYS));
        let compare = match self.random.below(4) {
            0 => json!([{"key": key, "target": "VERSION", "result": "GREATER", "version": 0}]),
            1 => json!([{"key": key, "target": "MOD", "result": "LESS", "mod_revision": self.revision - 2}]),
            2 => json!([{"key": key, "target": "VALUE", "result": "EQUAL", "value": base64("1")}]),
            _ => json!([]),
        };
        let mut branch = || {
            // One write per branch: etcd 3.5.16 corrupts a key that a transaction changes twice.
            let write = match self.random.below(3) {
                _ if depth > 0 && self.random.once_in(2) => {
                    json!({"request_txn": self.txn(false, depth - 1)})
                }
                0 => json!({"request_delete_range": self.delete()}),
                _ => json!({"request_put": self.put(is_unusual)}),
            };
            let mut read = self.range();
            read["revision"] = self.random.pick(&[0, 0, 0, 1, self.revision + 5]).into();
            if self.random.once_in(3) { json!([write, {"request_range": read}]) } else { json!([write]) }
        };
        json!({"compare": compare, "success": branch(), "failure": branch()})
    }

    fn change_leases(&mut self, api: &Api) {
        let (id, caller) = (self.random.between(1, 3), self.caller(api));
        if self.random.once_in(3) {
            let caller =
                if caller == Some("root") && !self.is_ambiguous { self.log_in(api, "root") } else { caller };
            return self.send(api, caller, "lease/revoke", json!({"ID": id}));
        }
        let ttl = self.random.pick(&[5_000_i64, 6_000, 7_000, 10_000_000_000]);
        self.send(api, caller, "lease/grant", json!({"ID": id, "TTL": ttl}));
    }

    fn permission(&mut self) -> Value {
        let mut permission = self.range();
        permission["permType"] = self.random.pick(&["READ", "WRITE", "READWRITE", "READWRITE"]).into();
        permission
    }

    fn change_auth(&mut self, api: &Api) {
        let (user, role) = (self.random.pick(&USERS), self.random.pick(&ROLES));
        let password = self.random.pick(&PASSWORDS);
        let mut revoked = self.range();
        revoked["role"] = role.into();
        let (path, body) = match self.random.below(20) {
            0..=2 => ("user/add", json!({"name": user, "password": password})),
            3 => ("user/add", json!({"name": user, "options": {"no_password": true}})),
            4 => ("user/delete", json!({"name": self.random.pick(&[user, user, "nobody"])})),
            5 | 6 => ("user/changepw", json!({"name": user, "password": password})),
            7..=9 => {
                ("user/grant", json!({"user": user, "role": self.random.pick(&[role, role, role, "root"])}))
            }
            10 => ("user/revoke", json!({"name": user, "role": role})),
            11 => ("role/add", json!({"name": role})),
            12 => ("role/delete", json!({"role": role})),
            13..=15 => ("role/grant", json!({"name": role, "perm": self.permission()})),
            16 | 17 => ("role/revoke", revoked),
            _ => (self.random.pick(&["enable", "enable", "disable"]), json!({})),
        };
        let caller = if self.random.once_in(2) { self.log_in(api, "root") } else { self.caller(api) };
        self.send(api, caller, &format!("auth/{path}"), body);
    }

    fn compact(&mut self, api: &Api) {
        let (revision, root) =
            ((self.revision + self.random.between(-6, 1)).max(1), self.log_in(api, "root"));
        self.send(api, root, "kv/compaction", json!({"revision": revision}));
    }

    fn change_alarms(&mut self, api: &Api) {
        let root = self.log_in(api, "root");
        if self.random.once_in(3) {
            let value = base64(&"x".repeat(self.random.pick(&[QUOTA_BYTES, QUOTA_BYTES, QUOTA_BYTES / 4])));
            return self.send(api, root, "kv/put", json!({"key": base64("large"), "value": value}));
        }
        let token = root.map(|root| self.tokens[root].clone());
        let raised =
            api.v3(token.as_deref(), "maintenance/alarm", &json!({"action": "GET"})).body["alarms"].take();
        for mut alarm in raised.as_array().cloned().unwrap_or_default() {
            alarm["action"] = "DEACTIVATE".into();
            self.send(api, root, "maintenance/alarm", alarm);
        }
    }

    fn send_v2(&mut self, api: &Api, login: Option<&str>, method: &str, path: &str, body: &str) -> u16 {
        let response = api.v2(login, method, path, body);
        self.v2_index = response.index.unwrap_or(self.v2_index);
        self.note(format!("{method} {path} {body}"), &response);
        response.status
    }

    fn change_v2(&mut self, api: &Api) {
        let path = format!("keys/{}", self.random.pick(&V2_PATHS));
        let value = format!("value={}", self.random.pick(&["1", "2", "%C3%A4%22", "%FF%00"]));
        let ttl = format!("ttl={}", self.random.between(5_000, 9_000));
        // Half of the time, the index that a compare-and-swap needs.
        let current = api.v2(None, "GET", &path, "").body["node"]["modifiedIndex"].as_u64();
        let index = current.filter(|_| self.random.once_in(2)).unwrap_or(self.v2_index);
        let (method, query) = match self.random.below(16) {
            0..=2 => ("PUT", value),
            3 | 4 => ("PUT", format!("{value}&{ttl}")),
            5 => ("PUT", format!("{value}&prevExist={}", self.random.once_in(2))),
            6 | 7 => ("PUT", format!("{value}&prevIndex={index}")),
            8 => ("PUT", format!("{value}&prevValue=1")),
            9 => ("PUT", format!("dir=true&{ttl}{}", self.random.pick(&["", "&prevExist=true"]))),
            10 => ("PUT", format!("refresh=true&{ttl}{}", self.random.pick(&["", "&prevExist=true"]))),
            11 | 12 => ("POST", value),
            13 => ("DELETE", format!("prevIndex={index}")),
            _ => ("DELETE", self.random.pick(&["dir=false", "dir=true", "recursive=true"]).to_owned()),
        };
        self.send_v2(api, None, method, &format!("{path}?{query}"), "");
    }

    /// Rare and done only once, because v2 passwords always use bcrypt cost 10.
    fn change_v2_auth(&mut self, api: &Api) {
        if std::mem::replace(&mut self.has_v2_auth, true) {
            return;
        }
        let root = Some("root:root");
        self.send_v2(api, None, "PUT", "auth/users/root", r#"{"user":"root","password":"root"}"#);
        let role = r#"{"role":"reader","permissions":{"kv":{"read":["/d/*"],"write":[]}}}"#;
        self.send_v2(api, None, "PUT", "auth/roles/reader", role);
        self.send_v2(
            api,
            None,
            "PUT",
            "auth/users/app",
            r#"{"user":"app","password":"app","roles":["reader"]}"#,
        );
        assert_eq!(self.send_v2(api, None, "PUT", "auth/enable", ""), 200);
        let narrowed =
            r#"{"role":"guest","grant":{"kv":{"write":["/d*"]}},"revoke":{"kv":{"write":["/*"]}}}"#;
        self.send_v2(api, root, "PUT", "auth/roles/guest", narrowed);
        if self.random.once_in(4) {
            self.send_v2(api, root, "DELETE", "auth/enable", "");
        }
        *self.tally.entry("v2 auth setups").or_default() += 1;
    }

    /// Has etcd itself log the expiry of a lease and of a v2 key.
    fn let_expire(&mut self, api: &Api) {
        let root = self.log_in(api, "root");
        self.send_v2(api, None, "PUT", "keys/deadline?value=1&ttl=1", "");
        self.send(api, root, "lease/grant", json!({"ID": 9, "TTL": 1}));
        self.send(api, root, "kv/put", json!({"key": base64("short"), "lease": 9}));
        let token = root.map(|root| self.tokens[root].clone());
        wait_for("the expiry of a lease and a v2 key", || {
            let leases = api.v3(token.as_deref(), "lease/leases", &json!({})).body["leases"].to_string();
            (!leases.contains("\"9\"") && api.v2(None, "GET", "keys/deadline", "").status == 404)
                .then_some(())
        });
    }
}
