//! The HTTP API v1 as data: its JSON, its pages, and what a request may do.
//!
//! Source: fleet's API document, "fleet/v1".

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::engine::reasons;
use crate::lookup::{Files, Summary};
use crate::registry::{DesiredState, Revision, StateRecord};
use crate::requirements::Requirements;
use crate::txn::{KnownUnit, Txn, create_unit, replace_unit, restart_unit, revive_unit, set_desired};
use crate::unit_file::{UnitFile, UnitOption};
use crate::unit_name::UnitName;

/// The prefix of proad's list of machines. A machine ID follows. The records have no lease, so a machine stays known
/// until it is retired.
pub const INVENTORY_PREFIX: &str = "/proa/machines/";
/// The default port of the machine API, which also serves this one.
pub const MACHINE_API_PORT: u16 = 2387;

/// The local socket of the machine API, for root only.
pub const MACHINE_API_SOCKET: &str = "/run/proa/api.sock";

/// A unit. Fields that are empty are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Unit {
    /// Its name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Its unit file.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "null_is_empty")]
    pub options: Vec<UnitOption>,
    /// What it should be: `inactive`, `loaded` or `launched`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub desired_state: String,
    /// What it is, in the same words.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub current_state: String,
    /// The machine it is scheduled to.
    #[serde(rename = "machineID", skip_serializing_if = "String::is_empty")]
    pub machine_id: String,
    /// Why it is on no machine although it should be. Not in fleet's API, whose
    /// clients pass over it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Replaces `options` for clients that request it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub summary: Option<Summary>,
}

/// What systemd says about a unit on one machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UnitState {
    /// Its name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Hash of the file that is loaded there.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub hash: String,
    /// The machine.
    #[serde(rename = "machineID", skip_serializing_if = "String::is_empty")]
    pub machine_id: String,
    /// systemd's LoadState.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub systemd_load_state: String,
    /// systemd's ActiveState.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub systemd_active_state: String,
    /// systemd's SubState.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub systemd_sub_state: String,
    /// The number of automatic restarts. Not in fleet's API, whose clients ignore it.
    #[serde(skip_serializing_if = "crate::service::is_default")]
    pub restarts: u32,
}

/// A machine that is alive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Machine {
    /// Its 32 digits.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub id: String,
    /// Address it is known by.
    #[serde(rename = "primaryIP", skip_serializing_if = "String::is_empty")]
    pub primary_ip: String,
    /// What units can ask for.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
    /// `cordoned`, `draining` or else `degraded`; empty when it takes units. Not in fleet's API,
    /// whose clients ignore it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub state: String,
    /// Why it cannot run units; empty unless it is degraded. Not in fleet's API either.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

/// Answer to `GET /units`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UnitPage {
    /// The items of this page.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub units: Vec<Unit>,
    /// Asks for the next page; empty on the last one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub next_page_token: String,
}

/// Answer to `GET /state`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UnitStatePage {
    /// The items of this page.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub states: Vec<UnitState>,
    /// Asks for the next page; empty on the last one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub next_page_token: String,
}

/// Answer to `GET /machines`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MachinePage {
    /// The items of this page.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub machines: Vec<Machine>,
    /// Asks for the next page; empty on the last one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub next_page_token: String,
}

/// The body of every refusal: `{"error":{"code":404,"message":"..."}}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorBody {
    /// The refusal.
    pub error: ApiError,
}

/// A refused request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message} ({code})")]
pub struct ApiError {
    /// The HTTP status.
    pub code: u16,
    /// One line for the user.
    #[serde(default)]
    pub message: String,
}

impl ApiError {
    /// A refusal with this status and text.
    pub fn new(code: u16, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    /// 404, with fleet's text.
    pub fn no_such_unit() -> Self {
        Self::new(404, "unit does not exist")
    }

    /// What is sent.
    pub fn body(self) -> ErrorBody {
        ErrorBody { error: self }
    }
}

/// Names of fields in requests, as they are in the types here.
const FIELDS: [&str; 11] = [
    "name",
    "options",
    "section",
    "value",
    "desiredState",
    "currentState",
    "machineID",
    "op",
    "path",
    "drain",
    "reason",
];

/// Reads the JSON of a request. Go's decoder, which the original has, takes the names of fields in any
/// case of letters, and so do the programs that were written for it.
///
/// # Errors
/// serde's, for what is no JSON or no `T`.
pub fn from_json<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, serde_json::Error> {
    serde_json::from_value(with_our_names(serde_json::from_slice(bytes)?))
}

fn with_our_names(value: serde_json::Value) -> serde_json::Value {
    use serde_json::Value;
    let ours = |name: String| match FIELDS.iter().find(|field| field.eq_ignore_ascii_case(&name)) {
        Some(field) => (*field).to_owned(),
        None => name,
    };
    match value {
        Value::Array(items) => items.into_iter().map(with_our_names).collect(),
        Value::Object(fields) => {
            fields.into_iter().map(|(name, value)| (ours(name), with_our_names(value))).collect()
        }
        plain => plain,
    }
}

fn null_is_empty<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Vec<UnitOption>, D::Error> {
    // Go's encoder writes a missing list as `null`.
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

/// Which page of a list, and how long it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageToken {
    /// Items on a page.
    pub limit: u16,
    /// The page, counted from 1.
    pub page: u16,
}

impl PageToken {
    /// The first page.
    pub fn first(limit: u16) -> Self {
        Self { limit, page: 1 }
    }

    /// Reads a `nextPageToken`.
    ///
    /// # Errors
    /// 400 for a token that this server has not made.
    pub fn decode(text: &str, limit: u16) -> Result<Self, ApiError> {
        let bytes = base64_decode(text).ok_or_else(|| ApiError::new(400, "invalid page token"))?;
        let token = Self {
            limit: u16::from_le_bytes([bytes[0], bytes[1]]),
            page: u16::from_le_bytes([bytes[2], bytes[3]]),
        };
        if token.limit != limit {
            return Err(ApiError::new(400, format!("token limit must be {limit}")));
        }
        if token.page == 0 {
            return Err(ApiError::new(400, "token page must be greater than zero"));
        }
        Ok(token)
    }

    /// The token as it is sent.
    pub fn encode(self) -> String {
        let [a, b] = self.limit.to_le_bytes();
        let [c, d] = self.page.to_le_bytes();
        base64_encode([a, b, c, d])
    }

    /// The items of this page, and the token of the next one (empty at the end).
    pub fn cut<T: Clone>(self, all: &[T]) -> (Vec<T>, String) {
        let limit = usize::from(self.limit);
        let start = usize::from(self.page - 1) * limit;
        let more = all.len() > start + limit && self.page < u16::MAX;
        let next = Self { limit: self.limit, page: self.page.saturating_add(1) };
        let items = all.iter().skip(start).take(limit).cloned().collect();
        (items, if more { next.encode() } else { String::new() })
    }
}

const BASE64URL: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Four bytes as base64url with padding: always six digits and `==`.
fn base64_encode(bytes: [u8; 4]) -> String {
    let bits = u64::from(u32::from_be_bytes(bytes)) << 4;
    let digit = |index: u32| char::from(BASE64URL[(bits >> (30 - 6 * index) & 63) as usize]);
    (0..6).map(digit).chain("==".chars()).collect()
}

fn base64_decode(text: &str) -> Option<[u8; 4]> {
    let digits = text.strip_suffix("==").filter(|digits| digits.len() == 6)?;
    let mut bits: u64 = 0;
    for byte in digits.bytes() {
        let value = BASE64URL.iter().position(|digit| *digit == byte)?;
        bits = bits << 6 | value as u64;
    }
    u32::try_from(bits >> 4).ok().map(u32::to_be_bytes)
}

/// All units, by name.
pub fn units(cluster: &Cluster, files: Files) -> Vec<Unit> {
    let reasons = reasons(cluster);
    let names = cluster.units().keys();
    names.filter_map(|name| describe(cluster, name, reasons.get(name), files)).collect()
}

/// One unit; `None` when there is none or its record is garbage.
pub fn unit(cluster: &Cluster, name: &UnitName) -> Option<Unit> {
    describe(cluster, name, reasons(cluster).get(name), Files::Whole)
}

pub(crate) fn describe(
    cluster: &Cluster,
    name: &UnitName,
    reason: Option<&String>,
    files: Files,
) -> Option<Unit> {
    let unit = cluster.units().get(name)?;
    let (known, asks) = (unit.known?, unit.requirements.as_ref().ok());
    let is_global = asks.is_some_and(|asks| asks.global);
    // A global unit is on many machines; fleet names none.
    // One that is handed over is where it is to stay.
    let staying = cluster.machines_of(name).find(|machine| !cluster.is_evicted(name, *machine));
    let machine = staying.or_else(|| cluster.machines_of(name).next()).filter(|_| !is_global);
    let states = cluster.states().get(name);
    let state = machine.and_then(|machine| states?.get(&machine));
    let everywhere = states.into_iter().flat_map(BTreeMap::values);
    let current = match (machine, state) {
        (Some(_), Some(state)) if state.hash == known.record.hash => Some(state.reached),
        (_, _) if is_global => None,
        (_, _) => Some(DesiredState::Inactive),
    };
    let problem = || match is_global {
        true => {
            everywhere.filter(|state| state.hash == known.record.hash).find_map(|state| state.problem.clone())
        }
        false => state.and_then(|state| state.problem.clone()),
    };
    let file = cluster.body(known.record.hash);
    Some(Unit {
        name: name.to_string(),
        summary: file
            .filter(|_| files == Files::Summarized)
            .map(|file| Summary::new(file, known.record.hash, is_global)),
        options: file.filter(|_| files == Files::Whole).map(|file| file.as_written()).unwrap_or_default(),
        desired_state: known.record.desired.to_string(),
        current_state: current.map(|state| state.to_string()).unwrap_or_default(),
        machine_id: machine.map(|machine| machine.to_string()).unwrap_or_default(),
        reason: reason.cloned().or_else(problem).unwrap_or_default(),
    })
}

/// All states, by unit and machine.
pub fn unit_states(cluster: &Cluster) -> Vec<UnitState> {
    cluster.states().keys().flat_map(|name| states_of(cluster, name)).collect()
}

/// The states of one unit, by machine.
pub fn states_of(cluster: &Cluster, name: &UnitName) -> Vec<UnitState> {
    let each = cluster.states().get(name).into_iter().flatten();
    each.map(|(machine, state)| UnitState {
        name: name.to_string(),
        hash: state.hash.to_string(),
        machine_id: machine.to_string(),
        systemd_load_state: state.load.clone(),
        systemd_active_state: state.active.clone(),
        systemd_sub_state: state.sub.clone(),
        restarts: state.detail.restarts,
    })
    .collect()
}

/// All machines that are alive, by id.
pub fn machines(cluster: &Cluster) -> Vec<Machine> {
    let ids = cluster.machines().keys();
    ids.map(|&id| Machine {
        id: id.to_string(),
        primary_ip: cluster.machine_ip(id).map(|ip| ip.to_string()).unwrap_or_default(),
        metadata: cluster.machine_metadata(id).unwrap_or_default(),
        state: match cluster.cordons().get(&id) {
            None if cluster.degradation(id).is_some() => "degraded".to_owned(),
            None => String::new(),
            Some(cordon) if cordon.drain => "draining".to_owned(),
            Some(_) => "cordoned".to_owned(),
        },
        reason: cluster.degradation(id).map(|degradation| degradation.reason.clone()).unwrap_or_default(),
    })
    .collect()
}

/// What a `PUT /units/NAME` does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Put {
    /// A new unit, or a new version of one: answer 201.
    Created(Txn),
    /// Another desired state: answer 204.
    Changed(Txn),
    /// All is as asked for: answer 204.
    Unchanged,
}

/// What a request to change a unit is judged by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Existing {
    /// The unit, if there is one.
    pub unit: Option<KnownUnit>,
    /// When it was read.
    pub read_at: Revision,
    /// Whether it does not run somewhere where it was started: see [`is_dead`].
    pub is_dead: bool,
}

/// Whether a unit that should run has ended, failed or never come up on a machine that did what it was
/// asked to, by the states that were reported of it.
pub fn is_dead<'a>(unit: &KnownUnit, states: impl IntoIterator<Item = &'a StateRecord>) -> bool {
    let is_of_this = |state: &&StateRecord| {
        state.hash == unit.record.hash && (state.launch == unit.record.launch || state.problem.is_some())
    };
    let mut states = states.into_iter().filter(is_of_this);
    unit.record.desired == DesiredState::Launched
        && states.any(|state| matches!(state.active.as_str(), "inactive" | "failed"))
}

/// Judges a `POST /units/NAME/restart`.
///
/// # Errors
/// 404 without the unit, 409 for one that is on no machine.
pub fn judge_restart(name: &UnitName, existing: Option<KnownUnit>) -> Result<Txn, ApiError> {
    let known = existing.ok_or_else(ApiError::no_such_unit)?;
    if known.record.desired == DesiredState::Inactive {
        let text = format!("unable to restart a unit in state inactive; use fleetctl start {name}");
        return Err(ApiError::new(409, text));
    }
    Ok(restart_unit(name, known))
}

/// Judges a `PUT /units/NAME`: `name` from the URL, `existing` as it was read.
///
/// Another file without a desired state makes the unit inactive, as with fleet: its clients ask for the
/// state after that, and wait for it.
///
/// # Errors
/// 400 for a bad name, body, unit file or state; 409 for a request that makes no
/// sense for what exists. Texts are fleet's where fleet had one.
pub fn judge_put(name: &str, body: &Unit, existing: Existing) -> Result<Put, ApiError> {
    let bad_request = |error: &dyn std::fmt::Display| ApiError::new(400, error.to_string());
    if !body.name.is_empty() && body.name != name {
        let inner = &body.name;
        let text = format!("name in URL {name:?} differs from unit name in request body {inner:?}");
        return Err(ApiError::new(400, text));
    }
    let name: UnitName = name.parse().map_err(|error| bad_request(&error))?;
    let desired = match body.desired_state.as_str() {
        "" => None,
        word => Some(word.parse::<DesiredState>().map_err(|error| bad_request(&error))?),
    };
    let is_active = desired.is_some_and(|desired| desired != DesiredState::Inactive);
    if name.is_template() && is_active {
        let text = format!("cannot activate template {:?}", name.as_str());
        return Err(ApiError::new(400, text));
    }
    let file = match body.options.as_slice() {
        [] => None,
        options => Some(read_options(&name, options)?),
    };
    match (existing.unit, file) {
        (None, None) => Err(ApiError::new(409, "unit does not exist and options field empty")),
        (None, Some(file)) => {
            Ok(Put::Created(create_unit(&name, existing.read_at, &file, desired.unwrap_or_default())))
        }
        (Some(known), Some(file)) if file.hash() != known.record.hash => {
            Ok(Put::Created(replace_unit(&name, known, &file, desired.unwrap_or_default())))
        }
        (Some(known), _) => {
            let text = "must provide DesiredState to update existing unit";
            let desired = desired.ok_or_else(|| ApiError::new(409, text))?;
            Ok(match set_desired(&name, known, desired) {
                Some(txn) => Put::Changed(txn),
                None if existing.is_dead => Put::Changed(revive_unit(&name, known)),
                None => Put::Unchanged,
            })
        }
    }
}

/// The unit file in a request, checked to be one that can be scheduled.
///
/// # Errors
/// 400 with the first thing that is wrong.
pub fn read_options(name: &UnitName, options: &[UnitOption]) -> Result<UnitFile, ApiError> {
    let file = UnitFile::from_options(options);
    let file = file.map_err(|error| ApiError::new(400, error.to_string()))?;
    check_file(name, &file)?;
    Ok(file)
}

/// Whether a unit file can be scheduled: what `fleetctl submit` checks first.
///
/// # Errors
/// 400 with the first thing that is wrong in `[X-Fleet]`.
pub fn check_file(name: &UnitName, file: &UnitFile) -> Result<(), ApiError> {
    let asks = Requirements::of(name, file);
    asks.map(drop).map_err(|error| ApiError::new(400, error.to_string()))
}
