//! FleetLock: the lock over HTTP, as Zincati's machines ask for it.
//!
//! Source: Zincati's documentation, "FleetLock protocol": a POST with the header
//! `fleet-lock-protocol: true` and `{"client_params":{"id":..,"group":..}}`;
//! both requests may be repeated.
//!
//! Nobody proves who it is. So a client has only what it took this way itself, which
//! its record says: no request frees the lock of a machine of ours or of a person.
//!
//! Caller's duties:
//! 1. Read the lock and then the records, and ask [`judge`].
//! 2. Write the record before the lock is taken; give the lock back before the record
//!    goes. No lease ends it: whoever does not come back has its slot until a person
//!    frees it.

use serde::{Deserialize, Serialize};

use super::{
    lease::{Intent, Phase, Record},
    semaphore::{MAX_HOLDER_BYTES, Refused, Semaphore},
};

/// Who writes the records of these clients: [`Intent::by`].
pub const BY: &str = "FleetLock";

/// The largest body that is read: an id and a group of 256 bytes, four times over.
pub const MAX_BODY_BYTES: usize = 2048;

/// The group of clients that name none of their own; it is the lock of the cluster.
pub const DEFAULT_GROUP: &str = "default";

/// What is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// `/v1/pre-reboot`: take a slot.
    PreReboot,
    /// `/v1/steady-state`: give it back.
    SteadyState,
}

impl Operation {
    /// The word for programs when it fails.
    pub fn failure(self) -> &'static str {
        match self {
            Self::PreReboot => "failed_lock",
            Self::SteadyState => "failed_unlock",
        }
    }
}

/// Who asks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Client {
    /// Its id.
    pub id: String,
    /// The lock it uses, as locksmith names it.
    pub group: String,
}

/// A refusal: the status, and the body `{"kind":..,"value":..}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Refusal {
    /// The HTTP status.
    #[serde(skip)]
    pub status: u16,
    /// A word for programs.
    pub kind: &'static str,
    /// A line for people.
    pub value: String,
}

#[derive(Deserialize)]
struct Body {
    client_params: Params,
}

#[derive(Deserialize)]
struct Params {
    id: String,
    group: String,
}

impl Refusal {
    /// A refusal with this status, word and line.
    pub fn new(status: u16, kind: &'static str, value: impl Into<String>) -> Self {
        Self { status, kind, value: value.into() }
    }

    /// The body.
    pub fn json(&self) -> String {
        serde_json::to_string(self).expect("two strings become JSON")
    }
}

/// Finds out what is asked for.
///
/// # Errors
/// 404 for another path, 405 for another method, 400 without the header.
pub fn operation(method: &str, path: &str, protocol: Option<&str>) -> Result<Operation, Refusal> {
    let operation = match path {
        "/v1/pre-reboot" => Operation::PreReboot,
        "/v1/steady-state" => Operation::SteadyState,
        _ => {
            let text = "no such path; expected /v1/pre-reboot or /v1/steady-state";
            return Err(Refusal::new(404, "unknown_endpoint", text));
        }
    };
    if method != "POST" {
        return Err(Refusal::new(405, "bad_method", "FleetLock requests must use POST"));
    }
    if protocol != Some("true") {
        return Err(Refusal::new(400, "bad_request", "the header fleet-lock-protocol must be true"));
    }
    Ok(operation)
}

/// Reads the body of a request.
///
/// # Errors
/// 400 with what is wrong.
pub fn client(body: &[u8]) -> Result<Client, Refusal> {
    let bad = |text: String| Refusal::new(400, "bad_request", text);
    let Body { client_params: Params { id, group } } =
        serde_json::from_slice(body).map_err(|error| bad(format!("invalid request body: {error}")))?;
    let is_group = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-');
    if group.is_empty() || group.len() > MAX_HOLDER_BYTES || !group.bytes().all(is_group) {
        let text = "client_params.group must be 1 to 256 letters, digits, dots and dashes";
        return Err(bad(text.to_owned()));
    }
    if id.is_empty() || id.len() > MAX_HOLDER_BYTES || !id.bytes().all(|byte| byte.is_ascii_graphic()) {
        let text = "client_params.id must be 1 to 256 printable characters without spaces";
        return Err(bad(text.to_owned()));
    }
    let group = if group == DEFAULT_GROUP { String::new() } else { group };
    Ok(Client { id, group })
}

/// What a request comes to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Write this record, and take the lock if the client does not have it.
    Take(Intent),
    /// Give the lock back if the client has it, and remove its record.
    GiveBack,
}

/// What becomes of this request of `client`, whose record is `record`.
///
/// # Errors
/// 409 when the id is that of a machine of ours or of a lock that was taken by hand, and
/// when no slot is free.
pub fn judge(
    operation: Operation,
    client: &Client,
    lock: &Semaphore,
    record: Option<&Record>,
    now_unix_s: u64,
) -> Result<Verdict, Refusal> {
    let (Client { id, group }, kind) = (client, operation.failure());
    let is_held = lock.is_held_by(id);
    let known = record.and_then(|record| record.intent.as_ref());
    match known {
        Some(known) if known.by != BY => {
            let text = format!("{id} is a machine whose lock is managed by {}", known.by);
            return Err(Refusal::new(409, kind, text));
        }
        None if is_held => {
            let text =
                format!("the lock of {id} was acquired manually; release it with locksmithctl unlock {id}");
            return Err(Refusal::new(409, kind, text));
        }
        Some(_) | None => {}
    }
    match operation {
        Operation::SteadyState => Ok(Verdict::GiveBack),
        Operation::PreReboot if !is_held && lock.semaphore <= 0 => Err(full(lock)),
        Operation::PreReboot => Ok(Verdict::Take(Intent {
            // It asks once, and goes down when it likes.
            phase: Phase::Rebooting,
            version: String::new(),
            group: group.clone(),
            member: 0,
            boot: String::new(),
            by: BY.to_owned(),
            since_unix_s: known.filter(|_| is_held).map_or(now_unix_s, |known| known.since_unix_s),
            is_shared: false,
            machines: 0,
        })),
    }
}

/// The lock after the request; `None` when it need not change.
///
/// # Errors
/// 409 when no slot is free.
pub fn apply(operation: Operation, lock: &Semaphore, id: &str) -> Result<Option<Semaphore>, Refusal> {
    let changed = match operation {
        Operation::PreReboot if lock.is_held_by(id) => return Ok(None),
        Operation::SteadyState if !lock.is_held_by(id) => return Ok(None),
        Operation::PreReboot => lock.lock(id),
        Operation::SteadyState => lock.unlock(id),
    };
    changed.map(Some).map_err(|error| match error {
        Refused::Full(_) => full(lock),
        other => Refusal::new(400, "bad_request", other.to_string()),
    })
}

fn full(lock: &Semaphore) -> Refusal {
    let text = match lock.holders() {
        [] => "the maximum number of lock holders is 0".to_owned(),
        holders => format!("all {} lock slots are held by {}", lock.max, holders.join(", ")),
    };
    Refusal::new(409, "failed_lock_semaphore_full", text)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_those_of_the_protocol() {
        #[rustfmt::skip]
        let cases = [
            ("POST", "/v1/pre-reboot",   Some("true"),  Ok(Operation::PreReboot)),
            ("POST", "/v1/steady-state", Some("true"),  Ok(Operation::SteadyState)),
            ("POST", "/v1/pre-reboot",   None,          Err(400)),
            ("POST", "/v1/pre-reboot",   Some("false"), Err(400)),
            ("GET",  "/v1/pre-reboot",   Some("true"),  Err(405)),
            ("POST", "/v1/pre-reboot/",  Some("true"),  Err(404)),
            ("POST", "/",                Some("true"),  Err(404)),
        ];
        for (method, path, protocol, want) in cases {
            let got = operation(method, path, protocol).map_err(|refusal| refusal.status);
            assert_eq!(got, want, "{method} {path} {protocol:?}");
        }
    }

    #[test]
    fn bodies_are_read_or_refused() {
        let read = |id: &str, group: &str| {
            let body = serde_json::json!({"client_params": {"id": id, "group": group}});
            client(body.to_string().as_bytes()).map_err(|refusal| refusal.status)
        };
        let named = |group: &str| Ok(Client { id: "a".to_owned(), group: group.to_owned() });
        assert_eq!(read("a", "default"), named(""));
        assert_eq!(read("a", "workers-1.eu"), named("workers-1.eu"));
        for (id, group) in
            [("a", ""), ("a", "b/c"), ("a", "b c"), ("", "b"), ("a b", "b"), (&"x".repeat(257), "b")]
        {
            assert_eq!(read(id, group), Err(400), "{id:?} {group:?}");
        }
        for body in ["", "{}", "null", r#"{"client_params":{"id":1,"group":"x"}}"#] {
            assert_eq!(client(body.as_bytes()).unwrap_err().status, 400, "{body}");
        }
    }

    #[test]
    fn both_requests_may_be_repeated() {
        use Operation::{PreReboot, SteadyState};
        let free = Semaphore::default();
        assert_eq!(apply(SteadyState, &free, "a"), Ok(None));
        let held = apply(PreReboot, &free, "a").unwrap().unwrap();
        assert_eq!(apply(PreReboot, &held, "a"), Ok(None));
        let full = apply(PreReboot, &held, "b").unwrap_err();
        let want = r#"{"kind":"failed_lock_semaphore_full","value":"all 1 lock slots are held by a"}"#;
        assert_eq!((full.status, full.json().as_str()), (409, want));
        let back = apply(SteadyState, &held, "a").unwrap().unwrap();
        assert_eq!(back.render(), r#"{"semaphore":1,"max":1,"holders":[]}"#);
    }
    #[test]
    fn a_client_has_only_what_it_took_itself() {
        use Operation::{PreReboot, SteadyState};
        let client = Client { id: "n1".to_owned(), group: String::new() };
        let of = |by: &str, phase: &str| {
            let intent = format!(r#"{{"phase":"{phase}","by":"{by}","since_unix_s":1}}"#);
            Some(Record { is_alive: phase == "rebooting", intent: serde_json::from_str(&intent).unwrap() })
        };
        let (ours, lost) = (of(BY, "rebooting"), of(BY, "given-up"));
        let machine = of("locksmithd", "held");
        let since = |verdict: Verdict| match verdict {
            Verdict::Take(intent) => format!("take since {}", intent.since_unix_s),
            Verdict::GiveBack => "give back".to_owned(),
        };
        let (free, held, other) = ("", "n1", "n2");
        #[rustfmt::skip]
        let cases = [
            ("free",                        PreReboot,   free,  &None,    "take since 9"),
            ("once more",                   PreReboot,   held,  &ours,    "take since 1"),
            ("another one has it",          PreReboot,   other, &None,    "all 1 lock slots are held by n2"),
            ("after it was given up",       PreReboot,   free,  &lost,    "take since 9"),
            ("a person has locked it",      PreReboot,   held,  &None,    "the lock of n1 was acquired manually; release it with locksmithctl unlock n1"),
            ("a machine of ours, idle",     PreReboot,   free,  &machine, "n1 is a machine whose lock is managed by locksmithd"),
            ("back",                        SteadyState, held,  &ours,    "give back"),
            ("back, late",                  SteadyState, held,  &lost,    "give back"),
            ("back, never away",            SteadyState, free,  &None,    "give back"),
            ("a person's lock is no one's", SteadyState, held,  &None,    "the lock of n1 was acquired manually; release it with locksmithctl unlock n1"),
            ("a live machine's lock, too",  SteadyState, held,  &machine, "n1 is a machine whose lock is managed by locksmithd"),
        ];
        for (name, operation, holder, record, want) in cases {
            let lock = Semaphore::default();
            let lock = if holder.is_empty() { lock } else { lock.lock(holder).unwrap() };
            let got = judge(operation, &client, &lock, record.as_ref(), 9);
            assert_eq!(got.map_or_else(|refusal| refusal.value, since), want, "{name}");
        }
    }
}
