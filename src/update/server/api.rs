//! The API of omahactl: which request this is, and everything that only reads.
//!
//! Paths: `/api/v1/packages/NAME` and `/api/v1/APP/KIND[/NAME[/ACTION]]` with the
//! kinds releases, channels, groups, instances and failed. All bodies are JSON
//! but those of packages. What changes something is in `changes`.

use std::net::SocketAddr;

use http::{Method, Request, Response, StatusCode, request::Parts};
use hyper::body::{Bytes, Incoming};
use proa_base::audit::Entry;
use proa_key::Role;
use proa_transport::http::Body;
use proa_update_model::omaha::bare_id;
use proa_update_model::rollout::{Failed, Group, Instance, Rollout, machine_key};
use proa_update_model::version::{Version, is_same};
use serde_json::{Value, json};

use crate::http::{json as json_answer, json_refusal, read_body};
use crate::packages::{self, Packages};
use crate::store::{Place, Store};
use crate::{callers::Callers, error::Refused, release::Stored};

/// The largest body: an envelope of 32 KiB as a JSON string, with its packages.
const BODY_BYTES_MAX: usize = 128 << 10;
/// The audit log's role for a caller without an identity.
const ANONYMOUS: &str = "anonymous";

/// The part of omahad that omahactl talks to.
#[derive(Clone)]
pub struct Api {
    /// The records.
    pub store: Store,
    /// The payloads.
    pub packages: Packages,
    /// Authentication of requests.
    pub callers: Callers,
}

impl Api {
    /// Answers one request.
    pub async fn answer(
        self,
        request: Request<Incoming>,
        peer: SocketAddr,
        now_unix_s: u64,
    ) -> Response<Body> {
        match self.authorize_and_route(request, peer, now_unix_s).await {
            Ok(value) => json_answer(&value),
            Err(refused) => json_refusal(&refused),
        }
    }

    /// Every refusal of a caller and every change is written to the audit log.
    async fn authorize_and_route(
        &self,
        request: Request<Incoming>,
        peer: SocketAddr,
        now_unix_s: u64,
    ) -> Result<Value, Refused> {
        let (head, body) = request.into_parts();
        let path = head.uri.path();
        let rest = path.strip_prefix("/api/v1/").ok_or_else(|| no_path(path))?;
        let parts: Vec<&str> = rest.trim_end_matches('/').split('/').collect();
        let (upload, body) = match parts.as_slice() {
            ["packages", name] => (Some((*name, body)), Bytes::new()),
            _ => (None, read_body(body, BODY_BYTES_MAX).await?),
        };
        let (operation, is_change) = (operation(&head.method, &parts), head.method != Method::GET);
        let address = peer.ip().to_string();
        let entry = Entry { user: &address, role: ANONYMOUS, operation: &operation, object: rest.as_bytes() };
        let caller = self.callers.identify(&self.store, &head, &body, peer, now_unix_s).await;
        let caller = caller.inspect_err(|refused| entry.refused(&refused.text))?;
        let entry = Entry { user: &caller.name, role: caller.role.map_or(ANONYMOUS, Role::as_str), ..entry };
        if caller.role.is_some_and(|role| !role.may_ask(is_change)) {
            entry.refused("permission denied");
            let text = "permission denied: this requires an operator's identity file (create one with \
                 `proa-key issue --role operator`)";
            return Err(Refused::new(StatusCode::FORBIDDEN, text));
        }
        let pending = is_change.then(|| PendingChange(Some(entry)));
        let result = match upload {
            Some(_) if head.method != Method::PUT => {
                Err(Refused::new(StatusCode::METHOD_NOT_ALLOWED, "packages must be uploaded with PUT"))
            }
            Some((name, mut body)) => {
                let taken = self.take_package(name, head.uri.query().unwrap_or_default(), &mut body).await;
                packages::read_to_end(&mut body).await;
                taken
            }
            None => self.route(&head, &parts, &body, now_unix_s).await,
        };
        if let Some(pending) = pending {
            pending.finish(&result);
        }
        result
    }

    async fn route(
        &self,
        head: &Parts,
        parts: &[&str],
        body: &[u8],
        now_unix_s: u64,
    ) -> Result<Value, Refused> {
        let (method, path) = (&head.method, head.uri.path());
        let app = parts.first().map(|app| bare_id(app)).and_then(|app| machine_key(&app));
        let app = app.ok_or_else(|| no_path(path))?;
        let parts: Vec<String> = parts[1..].iter().map(|part| name(part)).collect::<Result<_, _>>()?;
        let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
        if method == Method::GET {
            let query = head.uri.query().unwrap_or_default();
            return self.show(&app, &parts, query, now_unix_s).await?.ok_or_else(|| no_path(path));
        }
        let body: Value = match body {
            [] => Value::Null,
            body => serde_json::from_slice(body)
                .map_err(|error| Refused::bad(format!("invalid request body: {error}")))?,
        };
        self.change(&app, method, &parts, body, now_unix_s).await?.ok_or_else(|| {
            Refused::new(StatusCode::METHOD_NOT_ALLOWED, format!("method {method} is not allowed on {path}"))
        })
    }

    async fn take_package(&self, name: &str, query: &str, body: &mut Incoming) -> Result<Value, Refused> {
        let value = |key: &str| {
            let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
            pairs.filter(|(known, _)| *known == key).map(|(_, value)| value.to_owned()).next()
        };
        let size_bytes = value("size").and_then(|text| text.parse::<u64>().ok());
        let (Some(sha256), Some(size_bytes)) = (value("sha256"), size_bytes) else {
            return Err(Refused::bad("the parameters sha256=HEX and size=BYTES are required"));
        };
        // Machines may be fetching the other one.
        if self.packages.has_other(name, &sha256).await {
            let text = format!("a different package named {name} already exists; use another name");
            return Err(Refused::conflict(text));
        }
        // The same again needs no second copy.
        let is_here =
            self.packages.has(name, size_bytes) && self.packages.sha256(name).as_ref() == Some(&sha256);
        if !is_here {
            self.packages.take(name, &sha256, size_bytes, body).await?;
            tracing::info!("stored package {name} ({size_bytes} bytes)");
        }
        Ok(json!({"name": name, "size": size_bytes, "sha256": sha256}))
    }

    /// `None` for a path that there is not.
    async fn show(
        &self,
        app: &str,
        parts: &[&str],
        query: &str,
        now_unix_s: u64,
    ) -> Result<Option<Value>, Refused> {
        Ok(Some(match parts {
            ["releases"] => self.releases(app, now_unix_s).await?,
            ["channels"] => self.channels(app).await?,
            ["groups"] => self.groups(app, now_unix_s).await?,
            ["groups", name] => self.group(app, name, now_unix_s).await?,
            ["instances"] => self.instances(app, query.strip_prefix("group=")).await?,
            ["instances", machine] => {
                let found = self.store.get(&format!("instances/{app}/{machine}")).await?;
                let record = found.one().ok_or_else(|| no_instance(machine))?;
                as_json(&record.parse::<Instance>()?)
            }
            ["failed"] => {
                let mut all = Vec::new();
                let take = |record: &crate::store::Record| {
                    all.push(as_json(&record.parse::<Failed>()?));
                    Ok(())
                };
                self.store.each(&format!("failed/{app}/"), take).await?;
                Value::Array(all)
            }
            _ => return Ok(None),
        }))
    }

    async fn releases(&self, app: &str, now_unix_s: u64) -> Result<Value, Refused> {
        let places = [Place::Under(format!("channels/{app}/")), Place::KeysUnder(format!("failed/{app}/"))];
        let found = self.store.read(&places).await?;
        let [channels, failed] = found.as_slice() else { return Ok(Value::Null) };
        let mut all: Vec<(Version, Value)> = Vec::new();
        let mut named: Vec<(String, String)> = Vec::new();
        for channel in &channels.records {
            named.push((channel.parse()?, channel.name().to_owned()));
        }
        let take = |record: &crate::store::Record| {
            let stored: Stored = record.parse()?;
            let Ok(version) = stored.version.parse() else { return Ok(()) };
            let channels: Vec<&str> = named
                .iter()
                .filter(|(version, _)| *version == stored.version)
                .map(|(_, name)| name.as_str())
                .collect();
            let packages: Vec<Value> = stored
                .packages
                .iter()
                .map(|package| {
                    json!({
                        "name": package.name, "size": package.size_bytes, "from": package.from,
                        "sha256": package.sha256, "codebases": package.codebases,
                        "here": self.packages.has(&package.name, package.size_bytes),
                    })
                })
                .collect();
            let has_failed = failed.records.iter().any(|record| is_same(record.name(), &stored.version));
            let value = json!({
                "version": stored.version, "minimum": stored.minimum, "expires": stored.expires_unix_s,
                "expired": stored.is_expired(now_unix_s), "added": stored.added_unix_s,
                "channels": channels, "failed": has_failed, "packages": packages,
            });
            all.push((version, value));
            Ok(())
        };
        self.store.each(&format!("releases/{app}/"), take).await?;
        all.sort_by(|(a, _), (b, _)| a.cmp(b));
        Ok(all.into_iter().map(|(_, value)| value).collect())
    }

    async fn channels(&self, app: &str) -> Result<Value, Refused> {
        let mut all = Vec::new();
        let take = |record: &crate::store::Record| {
            all.push(json!({"name": record.name(), "version": record.parse::<String>()?}));
            Ok(())
        };
        self.store.each(&format!("channels/{app}/"), take).await?;
        Ok(Value::Array(all))
    }

    pub async fn groups(&self, app: &str, now_unix_s: u64) -> Result<Value, Refused> {
        let found = self.store.read(&[Place::KeysUnder(format!("groups/{app}/"))]).await?;
        let mut all = Vec::new();
        for record in found.iter().flat_map(|found| &found.records) {
            all.push(self.group(app, record.name(), now_unix_s).await?);
        }
        Ok(Value::Array(all))
    }

    async fn group(&self, app: &str, name: &str, now_unix_s: u64) -> Result<Value, Refused> {
        let places = [
            Place::Key(format!("groups/{app}/{name}")),
            Place::Key(format!("rollouts/{app}/{name}")),
            Place::Under(format!("channels/{app}/")),
        ];
        let found = self.store.read(&places).await?;
        let [group, rollout, channels] = found.as_slice() else { return Ok(Value::Null) };
        let group: Group = group.one().ok_or_else(|| no_group(name))?.parse()?;
        let rollout: Rollout = rollout.one().map(|record| record.parse()).transpose()?.unwrap_or_default();
        let channel = channels.records.iter().find(|record| record.name() == group.channel);
        let version: Option<String> = channel.map(|record| record.parse()).transpose()?;
        let version = version.unwrap_or_default();
        let release = self.store.get(&format!("releases/{app}/{version}")).await?;
        let release: Option<Stored> = release.one().map(|record| record.parse()).transpose()?;
        Ok(json!({
            "name": name, "version": version,
            "expired": release.is_some_and(|release| release.is_expired(now_unix_s)),
            "settings": as_json(&group), "rollout": as_json(&rollout),
        }))
    }

    async fn instances(&self, app: &str, group: Option<&str>) -> Result<Value, Refused> {
        let mut all = Vec::new();
        let take = |record: &crate::store::Record| {
            let mut instance: Instance = record.parse()?;
            if group.is_none_or(|group| group == instance.group) {
                instance.history.clear();
                all.push(as_json(&instance));
            }
            Ok(())
        };
        self.store.each(&format!("instances/{app}/"), take).await?;
        Ok(Value::Array(all))
    }
}

/// A change in progress. It is logged even if the client disconnects, which cancels the request but
/// not a write that was already sent to the store.
struct PendingChange<'a>(Option<Entry<'a>>);

impl PendingChange<'_> {
    fn finish(mut self, result: &Result<Value, Refused>) {
        let Some(entry) = self.0.take() else { return };
        match result.as_ref().map(|done| done["version"].as_str()) {
            Ok(Some(version)) => entry.ended(&format!("ok, version {version}")),
            Ok(None) => entry.changed(),
            Err(refused) => entry.ended(&refused.text),
        }
    }
}

impl Drop for PendingChange<'_> {
    fn drop(&mut self) {
        if let Some(entry) = self.0 {
            entry.ended("unknown: the client disconnected");
        }
    }
}

/// A request's name in the audit log, such as `set channel` or `pause group`.
fn operation(method: &Method, parts: &[&str]) -> String {
    let verb = match *method {
        Method::GET => "show",
        Method::DELETE => "remove",
        Method::POST => "add",
        _ => "set",
    };
    match parts {
        ["packages", ..] => "upload package".to_owned(),
        [_, "groups", _, action] => format!("{action} group"),
        [_, kind, ..] => format!("{verb} {}", kind.trim_end_matches('s')),
        _ => verb.to_owned(),
    }
}

fn no_path(path: &str) -> Refused {
    Refused::absent(format!("no such path: {path}"))
}

/// A record as the API shows it.
pub fn as_json(value: &impl serde::Serialize) -> Value {
    serde_json::to_value(value).expect("our own types become JSON")
}

pub fn no_group(name: &str) -> Refused {
    Refused::absent(format!("group {name} does not exist; see omahactl group list"))
}

pub fn no_instance(machine: &str) -> Refused {
    Refused::absent(format!("machine {machine} has not contacted this server"))
}

/// A part of a path: a name or a version, with `%2B` for the plus of a build.
fn name(part: &str) -> Result<String, Refused> {
    let plain = part.replace("%2B", "+").replace("%2b", "+");
    let is_good = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:+".contains(&byte);
    if plain.is_empty() || plain.len() > 64 || plain.starts_with('.') || !plain.bytes().all(is_good) {
        let right = "expected up to 64 letters, digits, dots, dashes and underscores";
        return Err(Refused::bad(format!("bad name {part:?}: {right}")));
    }
    Ok(plain)
}
