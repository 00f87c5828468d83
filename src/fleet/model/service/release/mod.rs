//! Releases: the versions of all services of a project that were deployed together.
//!
//! A release only refers to versions, and the services' planners deploy those as always. What it adds is that each
//! tag is resolved once, and that a failure of one service takes the others back. A restart or a changed secret gives
//! a service a new version with the same definition, which is still the same release.

pub mod origin;
mod progress;
pub mod rollback;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

pub(super) use self::progress::steps;
use super::catalog::{Catalog, Stored};
use super::name::{Name, first_word};
use super::records::{CatalogKey, Failure, ServiceRecord, Version};
use super::submit::Report;
use super::{is_default, template};
use crate::registry::{Key, PREFIX, Revision};
use crate::txn::{Op, Txn, json, put, unchanged};
use origin::Origin;

/// The digests that are remembered as rejected. A tag has one at a time, so this covers 32 tags.
const MAX_REJECTED: usize = 32;

/// The record of a release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Release {
    /// Its progress.
    pub state: State,
    /// The command that created it.
    pub cause: Cause,
    /// The time of that command, unless it was not recorded.
    pub created_unix_s: Option<u64>,
    /// The name of that command's user, if it has one.
    pub user: String,
    /// The checkout that its files came from.
    #[serde(skip_serializing_if = "is_default")]
    pub origin: Option<Origin>,
    /// All services of the project.
    pub services: BTreeMap<Name, Member>,
    /// The services that it has removed.
    #[serde(skip_serializing_if = "is_default")]
    pub removed: BTreeSet<Name>,
    /// The last release that was deployed before it, to which a failure returns.
    pub base: Option<u32>,
    /// The reference by digest of each tag that it has resolved.
    #[serde(skip_serializing_if = "is_default")]
    pub digests: BTreeMap<String, String>,
    /// The first service that failed, and why.
    #[serde(skip_serializing_if = "is_default")]
    pub failure: Option<(Name, Failure)>,
    /// What its rollback has not undone.
    #[serde(skip_serializing_if = "is_default")]
    pub notes: Vec<String>,
    /// The digests that have failed or were rolled back up to this release, oldest first.
    #[serde(skip_serializing_if = "is_default")]
    pub rejected: Vec<String>,
}

/// One service of a release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Member {
    /// Its version.
    pub version: u32,
    /// That version's [`Version::submission`]. A service that is removed and created again reuses its numbers.
    pub submission: i64,
    /// Its image, as it was submitted.
    pub image: Option<String>,
    /// The reference that its replicas run, once that is resolved.
    pub digest: Option<String>,
    /// What the release changes in it. The release waits for each service that has one.
    #[serde(skip_serializing_if = "is_default")]
    pub change: Option<String>,
    /// Its replica count, for its return from a removal.
    pub replicas: u32,
    /// Its replica count before the release, if the release has changed that.
    #[serde(skip_serializing_if = "is_default")]
    pub replicas_before: Option<u32>,
}

/// The progress of a release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// Its services are being updated.
    Deploying,
    /// All of them have run it.
    #[default]
    Deployed,
    /// One has failed, and they are returning to its base.
    RollingBack,
    /// They have returned.
    RolledBack,
    /// One has failed, and they have not all returned.
    Failed,
    /// A later release has taken over before it was deployed.
    Superseded,
}

impl State {
    /// Whether the scheduler still works on it.
    pub fn is_open(self) -> bool {
        matches!(self, Self::Deploying | Self::RollingBack)
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The cause of a release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Cause {
    /// `fleetctl up`, or the dependencies of `fleetctl run`.
    Up,
    /// `fleetctl rollback` of the project, to this release.
    Rollback(u32),
    /// `fleetctl rollback` of this service.
    ServiceRollback(Name),
    /// `x-proa.auto_update`.
    AutoUpdate,
    /// The services ran these versions without a record, as after an upgrade from Proa 0.2.
    #[default]
    Found,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Up => f.write_str("up"),
            Self::Rollback(number) => write!(f, "rollback to {number}"),
            Self::ServiceRollback(name) => write!(f, "rollback of {name}"),
            Self::AutoUpdate => f.write_str("automatic update"),
            Self::Found => f.write_str("found running"),
        }
    }
}

/// The circumstances of a command.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// The store revision of the catalog that it decides on.
    pub read_at: Revision,
    /// The time.
    pub now_unix_s: u64,
    /// The user's name.
    pub user: String,
    /// Whether it records a release. No scheduler of Proa 0.2 would finish one.
    pub is_recorded: bool,
}

/// A project's latest release, as each of its services reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// Its number.
    pub number: u32,
    /// Its progress.
    pub state: State,
    /// Its cause.
    pub cause: Cause,
    /// [`Release::base`].
    pub base: Option<u32>,
    /// [`Release::failure`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub failure: Option<(Name, Failure)>,
    /// [`Release::notes`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub notes: Vec<String>,
}

impl Summary {
    pub(super) fn of(catalog: &Catalog, stack: &Name) -> Option<Self> {
        let (number, Stored { record, .. }) = catalog.latest_release(stack)?;
        let Release { state, cause, base, failure, notes, .. } = record;
        let (cause, failure, notes) = (cause.clone(), failure.clone(), notes.clone());
        Some(Self { number, state: *state, cause, base: *base, failure, notes })
    }
}

impl Member {
    fn of(number: u32, version: &Version) -> Self {
        let (image, digest) = (template::image(&version.spec).map(|it| it.0), version.image.clone());
        Self { version: number, submission: version.submission, image, digest, ..Self::default() }
    }

    /// Its version, unless `fleetctl down` has removed that.
    pub fn find<'a>(&self, catalog: &'a Catalog, service: &Name) -> Option<&'a Version> {
        catalog.version(service, self.version).filter(|it| it.submission == self.submission)
    }
}

impl Release {
    /// Whether a digest is that of one of its services.
    fn has_digest(&self, digest: &str) -> bool {
        self.services.values().any(|it| it.digest.as_deref() == Some(digest))
    }

    /// Remembers the digests of `abandoned` that `kept` does not have.
    fn reject(&mut self, abandoned: &Self, kept: &Self) {
        let digests = abandoned.services.values().flat_map(|it| &it.digest).chain(abandoned.digests.values());
        for digest in digests.filter(|it| it.contains('@') && !kept.has_digest(it)) {
            if !self.rejected.contains(digest) {
                self.rejected.push(digest.clone());
            }
        }
        self.rejected.drain(..self.rejected.len().saturating_sub(MAX_REJECTED));
    }
}

/// The services that belong in a project's release.
fn services<'a>(
    catalog: &'a Catalog,
    stack: &'a Name,
) -> impl Iterator<Item = (&'a Name, &'a Stored<ServiceRecord>)> {
    let is_lasting = |name| catalog.target(name).is_some_and(|it| !it.spec.one_off);
    catalog.services_of(stack).filter(move |(name, record)| !record.removing && is_lasting(name))
}

/// A release of the version that `choose` selects for each service.
fn snapshot(
    catalog: &Catalog,
    stack: &Name,
    choose: impl Fn(&Name, &ServiceRecord) -> Option<u32>,
) -> Release {
    let member = |(name, record): (&Name, &Stored<ServiceRecord>)| {
        let number = choose(name, record)?;
        let replicas = record.stopped.unwrap_or(record.replicas);
        Some((name.clone(), Member { replicas, ..Member::of(number, catalog.version(name, number)?) }))
    };
    Release { services: services(catalog, stack).filter_map(member).collect(), ..Release::default() }
}

/// What a project of Proa 0.2 ran before its last command.
fn predecessor(catalog: &Catalog, stack: &Name) -> Option<Release> {
    let submission = |name: &Name, record: &ServiceRecord| {
        let [stable, previous] = [record.stable?, record.previous?].map(|it| catalog.version(name, it));
        (!stable?.has_definition_of(previous?)).then_some(stable?.submission)
    };
    let last = services(catalog, stack).filter_map(|(name, it)| submission(name, it)).max()?;
    Some(snapshot(
        catalog,
        stack,
        |name, it| if submission(name, it) == Some(last) { it.previous } else { it.stable },
    ))
}

/// A project's releases by number. If what it runs has no record, that is added as [`Cause::Found`], and stored by
/// the next command that changes the project.
pub fn history(catalog: &Catalog, stack: &Name) -> BTreeMap<u32, Release> {
    let mut all = BTreeMap::from_iter(catalog.releases_of(stack).map(|(number, it)| (number, it.clone())));
    let mut running = snapshot(catalog, stack, |_, it| it.stable);
    let Some((&last, latest)) = all.last_key_value() else {
        let found = predecessor(catalog, stack).into_iter().chain([running]);
        return (1..).zip(found.filter(|it| !it.services.is_empty())).collect();
    };
    let is_settled = !latest.state.is_open() && services(catalog, stack).all(|(_, it)| !it.is_deploying());
    let is_complete = |it: &Release| it.services.keys().all(|name| running.services.contains_key(name));
    let is_recorded = current(&all)
        .is_some_and(|(_, it)| is_complete(it) && rollback::differences(catalog, stack, it).is_empty());
    if is_settled && !is_recorded && !running.services.is_empty() {
        (running.origin, running.rejected) = (latest.origin.clone(), latest.rejected.clone());
        all.insert(last + 1, running);
    }
    all
}

/// The last release that was deployed.
pub fn current(history: &BTreeMap<u32, Release>) -> Option<(u32, &Release)> {
    history.iter().rev().find(|(_, it)| it.state == State::Deployed).map(|(number, it)| (*number, it))
}

/// The prefix of the release records of the stack with this name or service, and perhaps of others.
pub fn prefix_of(name: &str) -> String {
    format!("{PREFIX}releases/{}", first_word(name))
}

fn key(stack: &Name, number: u32) -> Key {
    CatalogKey::Release(stack.clone(), number).into()
}

/// Writes a release's record, unless it has changed since the catalog was read.
pub(super) fn write(catalog: &Catalog, stack: &Name, number: u32, release: &Release) -> Txn {
    let (key, stored) = (key(stack, number), catalog.releases.get(&(stack.clone(), number)));
    Txn {
        guards: vec![unchanged(&key, stored.map(|it| it.revision))],
        ops: vec![put(&key, json(release), None)],
    }
}

/// The services and versions of a project once `txns` are committed.
fn after(catalog: &Catalog, stack: &Name, txns: &[Txn]) -> Catalog {
    let mut after = Catalog::default();
    for (name, record) in catalog.services_of(stack) {
        after.services.insert(name.clone(), record.clone());
        let versions = record.stable.into_iter().chain([record.target]).map(|it| (name.clone(), it));
        after
            .versions
            .extend(versions.filter_map(|key| Some((key.clone(), catalog.versions.get(&key)?.clone()))));
    }
    for op in txns.iter().flat_map(|it| &it.ops) {
        let Op::Put { key, value, .. } = op else { continue };
        fn stored<T: serde::de::DeserializeOwned>(value: &[u8]) -> Stored<T> {
            Stored {
                record: serde_json::from_slice(value).expect("it was just written"),
                revision: Revision(0),
            }
        }
        match key.parse() {
            Ok(Key::Catalog(CatalogKey::Service(name))) => drop(after.services.insert(name, stored(value))),
            Ok(Key::Catalog(CatalogKey::Version(name, number))) => {
                after.versions.insert((name, number), stored(value));
            }
            Ok(_) | Err(_) => {}
        }
    }
    after
}

/// Adds the release that a command's transactions amount to, if they change a definition. `origin` defaults to that
/// of the latest release.
pub(super) fn record(
    catalog: &Catalog,
    (stack, request): (&Name, &Request),
    (cause, origin): (Cause, Option<Origin>),
    txns: &mut Vec<Txn>,
    report: &mut Report,
) {
    if !request.is_recorded {
        return;
    }
    let (after, history) = (after(catalog, stack, txns), history(catalog, stack));
    let open = history.iter().next_back().filter(|(_, it)| it.state.is_open());
    let is_retargeted = |name: &Name| {
        catalog.services.get(name).is_none_or(|old| old.removing || old.target != after.services[name].target)
    };
    let is_awaited =
        |name: &Name, it: &ServiceRecord| is_retargeted(name) || (it.is_deploying() && it.failure.is_none());
    let mut release =
        snapshot(&after, stack, |name, it| if is_awaited(name, it) { Some(it.target) } else { it.stable });
    release.removed =
        services(catalog, stack).map(|it| it.0).filter(|it| after.services[*it].removing).cloned().collect();
    // Without an open release, a deployment is the committed part of a command that is being repeated.
    let is_new = |(name, it): (&Name, &Stored<ServiceRecord>)| {
        is_retargeted(name) || (open.is_none() && is_awaited(name, it))
    };
    if release.removed.is_empty() && !services(&after, stack).any(is_new) {
        report.release = open.filter(|(_, it)| it.state == State::Deploying).map(|(number, _)| *number);
        return;
    }
    for (name, member) in &mut release.services {
        let (record, earlier) = (&after.services[name], open.and_then(|(_, it)| it.services.get(name)));
        let own = report.changes.iter().find(|it| it.service == *name && is_retargeted(name));
        let change = own.map(|it| it.summary.clone()).or_else(|| earlier?.change.clone());
        member.change = change.or_else(|| is_awaited(name, record).then(|| "update".to_owned()));
        let before = catalog.services.get(name).map(|it| it.stopped.unwrap_or(it.replicas));
        let before = earlier.and_then(|it| it.replicas_before).or(before);
        member.replicas_before = before.filter(|it| *it != member.replicas);
        if member.digest.is_none() && !is_retargeted(name) {
            let resolved =
                open.zip(member.image.as_ref()).and_then(|((_, it), tag)| it.digests.get_key_value(tag));
            release.digests.extend(resolved.map(|(tag, digest)| (tag.clone(), digest.clone())));
        }
    }
    let (number, latest) = history.last_key_value().map_or((1, None), |(number, it)| (number + 1, Some(it)));
    release.removed.extend(open.into_iter().flat_map(|(_, it)| &it.removed).cloned());
    release.removed.retain(|it| !release.services.contains_key(it));
    release.rejected = latest.map(|it| it.rejected.clone()).unwrap_or_default();
    if matches!(cause, Cause::Rollback(_) | Cause::ServiceRollback(_)) {
        release.reject(&snapshot(catalog, stack, |_, it| Some(it.target)), &release.clone());
    }
    let release = Release {
        state: State::Deploying,
        cause,
        created_unix_s: Some(request.now_unix_s),
        user: request.user.clone(),
        origin: origin.or_else(|| latest?.origin.clone()),
        base: current(&history).map(|it| it.0),
        ..release
    };
    let mut txn = write(catalog, stack, number, &release);
    for (number, found) in
        history.iter().filter(|(it, _)| !catalog.releases.contains_key(&(stack.clone(), **it)))
    {
        txn.append(write(catalog, stack, *number, found));
    }
    if let Some((&number, open)) = open {
        let state = if open.failure.is_some() { State::Failed } else { State::Superseded };
        txn.append(write(catalog, stack, number, &Release { state, ..open.clone() }));
    }
    // Last, so that it never names a version that does not exist yet.
    txns.push(txn);
    report.release = Some(number);
}

/// Deletes all releases of a project.
pub(super) fn remove_all(catalog: &Catalog, stack: &Name) -> Txn {
    let ops = catalog.releases_of(stack).map(|(number, _)| crate::txn::delete(&key(stack, number)));
    Txn { guards: Vec::new(), ops: ops.collect() }
}
