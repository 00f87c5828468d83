//! `x-proa.auto_update`: the deployment of a tag's new digest as a release.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::catalog::Catalog;
use super::commands::write_service;
use super::name::Name;
use super::records::{Cause, ServiceRecord, Version};
use super::release::{self, Request};
use super::schedule::{self, Zones};
use super::submit::{Change, Report, merge};
use super::volumes::operations;
use super::{is_default, tags};
use crate::txn::Txn;

/// The name of the feature; see [`proa_base::cluster_version`].
pub const FEATURE: &str = "an automatic image update";
/// The longest time after a failed check.
const RETRY_S: u64 = 900;

/// A service's setting, and the state of its checks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AutoUpdate {
    /// The times of the checks; see [`schedule`].
    pub schedule: String,
    /// The time of the next one, once that is planned.
    pub next_unix_s: Option<u64>,
    /// The reason why the last one failed.
    #[serde(skip_serializing_if = "is_default")]
    pub error: Option<String>,
}

/// The services whose check is due, by project. One that is stopped could not prove an image healthy.
pub fn due(catalog: &Catalog, now_unix_s: u64) -> BTreeMap<&Name, Vec<&Name>> {
    let mut due = BTreeMap::<_, Vec<_>>::new();
    for (name, record) in catalog.services.iter().filter(|(_, it)| !it.removing && it.replicas > 0) {
        if record.auto_update.as_ref().and_then(|it| it.next_unix_s).is_some_and(|it| it <= now_unix_s) {
            due.entry(&record.stack).or_default().push(name);
        }
    }
    due
}

/// The transactions that plan the first check of each service that has none yet.
pub fn first_checks(catalog: &Catalog, now_unix_s: u64, zones: &Zones) -> Vec<Txn> {
    let is_new = |it: &ServiceRecord| it.auto_update.as_ref().is_some_and(|it| it.next_unix_s.is_none());
    let new = catalog.services.iter().filter(|(_, it)| is_new(it));
    new.filter_map(|(name, _)| checked(catalog, name, None, now_unix_s, zones)).collect()
}

/// The transaction that records the result of a check, and plans the next one.
pub fn checked(
    catalog: &Catalog,
    name: &Name,
    error: Option<&str>,
    now_unix_s: u64,
    zones: &Zones,
) -> Option<Txn> {
    let mut record = catalog.services.get(name)?.record.clone();
    let state = record.auto_update.as_mut()?;
    let next = schedule::next(&state.schedule, now_unix_s, zones);
    state.error = error.map(str::to_owned).or(next.clone().err());
    // A deployment outside the schedule could come at a time that its owner has ruled out.
    state.next_unix_s = Some(next.unwrap_or(now_unix_s + RETRY_S));
    Some(write_service(catalog, name, record, None))
}

/// The services of a project that the digests of some tags would change.
pub struct Update<'a> {
    catalog: &'a Catalog,
    stack: &'a Name,
    versions: BTreeMap<&'a Name, Version>,
}

impl<'a> Update<'a> {
    /// `latest` has the reference by digest of each tag. All services with a tag follow it, such as a migration.
    ///
    /// # Errors
    /// The project is being changed. The message is for users.
    pub fn plan(
        catalog: &'a Catalog,
        stack: &'a Name,
        latest: &BTreeMap<String, String>,
    ) -> Result<Self, String> {
        let last = catalog.latest_release(stack).map(|it| it.1);
        let is_wanted = |digest: &&String| last.is_none_or(|it| !it.rejected.contains(digest));
        let mut versions = BTreeMap::new();
        for (name, record) in catalog.services_of(stack).filter(|(_, it)| !it.removing) {
            let Some(target) = catalog.target(name).filter(|it| !it.spec.one_off) else { continue };
            let digest = tags::movable(&target.spec).and_then(|it| latest.get(&it)).filter(is_wanted);
            if digest.is_none_or(|it| Some(it) == target.image.as_ref()) {
                continue;
            }
            if record.is_deploying() || last.is_some_and(|it| it.state.is_open()) {
                return Err(format!("a deployment of {stack} has not finished"));
            }
            operations::check_idle(catalog, &target.spec.all_sources()).map_err(|it| it.message)?;
            let (image, cause) = (digest.cloned(), Cause::Pull);
            versions
                .insert(name, Version { image, inspected: false, cause, restart_of: None, ..target.clone() });
        }
        Ok(Self { catalog, stack, versions })
    }

    /// Whether any service changes.
    pub fn is_empty(&self) -> bool {
        self.versions.is_empty()
    }

    /// The services whose data the new images may change: their own, and that of their dependencies.
    pub fn affected(&self) -> BTreeSet<&'a Name> {
        self.versions
            .keys()
            .flat_map(|name| self.catalog.dependencies(name).into_iter().chain([*name]))
            .collect()
    }

    /// The transactions of the release, and its number.
    pub fn release(self, request: &Request) -> (Vec<Txn>, Option<u32>) {
        let (catalog, mut txns, mut report) = (self.catalog, Vec::new(), Report::default());
        for (name, version) in self.versions {
            let version = Version { submission: request.read_at.0, ..version };
            txns.push(write_service(catalog, name, catalog.services[name].record.clone(), Some(&version)));
            report.changes.push(Change::new(name, "update (image)", &[]));
        }
        release::record(
            catalog,
            (self.stack, request),
            (release::Cause::AutoUpdate, None),
            &mut txns,
            &mut report,
        );
        (merge(catalog, txns), report.release)
    }
}
