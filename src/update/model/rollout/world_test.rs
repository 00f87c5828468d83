//! The fixture of the rollout's tests: one group and its machines.

#![allow(clippy::unwrap_used)]

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Deref, DerefMut},
};

use super::*;
use crate::omaha::{AppRequest, Event, EventResult, EventType, UpdateCheck};

/// The records of a group, with those of all its machines.
#[derive(Clone)]
pub struct World {
    records: Records,
    instances: BTreeMap<String, Instance>,
}

impl Deref for World {
    type Target = Records;

    fn deref(&self) -> &Records {
        &self.records
    }
}

impl DerefMut for World {
    fn deref_mut(&mut self) -> &mut Records {
        &mut self.records
    }
}

/// A Monday, noon.
pub const NOON: u64 = 1_795_435_200;

/// A group whose channel names 2.0.
pub fn records(settings: &str) -> World {
    let mut group = Group::following("stable");
    for pair in settings.split(';').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap();
        group.set(name, value).unwrap();
    }
    let records = Records {
        group_name: "g".into(),
        group,
        target: Some(Target { version: "2.0".into(), ..Target::default() }),
        releases: BTreeSet::from(["1.0".to_owned(), "2.0".to_owned(), "3.0".to_owned()]),
        ..Records::default()
    };
    World { records, instances: BTreeMap::new() }
}

pub fn asking(version: &str) -> AppRequest {
    asking_for(version, "")
}

pub fn asking_for(version: &str, prefix: &str) -> AppRequest {
    let check = UpdateCheck { target_version_prefix: prefix.into(), is_staged: false };
    AppRequest { version: version.into(), update_check: Some(check), ..AppRequest::default() }
}

/// `3/0 44 x` is an event with a code and a failed version.
pub fn telling(version: &str, words: &str) -> AppRequest {
    let words: Vec<&str> = words.split(' ').collect();
    let (kind, result) = words[0].split_once('/').unwrap();
    let event = Event {
        kind: EventType(kind.parse().unwrap()),
        result: EventResult(result.parse().unwrap()),
        error_code: words.get(1).map(|code| code.parse().unwrap()),
        failed_version: words.get(2).copied().unwrap_or_default().into(),
        previous_version: "1.0".into(),
        ..Event::default()
    };
    AppRequest { version: version.into(), events: vec![event], ..AppRequest::default() }
}

pub fn go(records: &mut World, machine: &str, app: &AppRequest, now_unix_s: u64) -> Outcome {
    records.instance = records.instance.take().or_else(|| records.instances.get(machine).cloned());
    let outcome = visit(records, &Visit { app, address: "10.0.0.1", now_unix_s }, machine);
    records.rollout = outcome.rollout.clone();
    records.instance = None;
    records.instances.insert(machine.to_owned(), outcome.instance.clone());
    let failed = outcome.failed.iter().map(|failed| (failed.version.clone(), failed.clone()));
    records.failed.extend(failed);
    outcome
}

/// What a machine of version 1.0 is told at noon.
pub fn ask(records: &mut World, machine: &str) -> String {
    tell(go(records, machine, &asking("1.0"), NOON))
}

pub fn tell(outcome: Outcome) -> String {
    outcome.offer.unwrap().map_or_else(|refusal| refusal.to_string(), |()| "offered".into())
}

pub fn goes_first(machine: &str) -> String {
    format!(
        "waiting for {machine} to update first; if it no longer exists, run omahactl instance remove {machine}"
    )
}
