//! The embedded server's side of following a feed: releases that have only some of their payloads.

use std::collections::{BTreeMap, BTreeSet};

use http::Method;
use proa_update_model::omaha::PROA_APP;
use proa_update_model::rollout::{Group, Instance, Refusal, Rollout};
use proa_update_model::version::Version;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::release::{NewPackage, NewRelease, Stored};
use crate::store::{Change, Record};
use crate::{Embedded, error::Refused, serve::now_unix_s};

/// The imported releases that are kept although no channel points to them.
const SPARE_RELEASES: usize = 1;

/// The server's records of Proa's application.
pub struct Overview {
    /// The groups by name.
    pub groups: BTreeMap<String, Group>,
    /// The version of each channel.
    pub channels: BTreeMap<String, String>,
    /// The versions that have failed.
    pub failed: Vec<String>,
}

impl Embedded {
    async fn list<T: DeserializeOwned>(&self, kind: &str) -> Result<BTreeMap<String, T>, Refused> {
        let mut all = BTreeMap::new();
        let take =
            |record: &Record| record.parse().map(|value| drop(all.insert(record.name().to_owned(), value)));
        self.api.store.each(&format!("{kind}/{PROA_APP}/"), take).await?;
        Ok(all)
    }

    async fn change(&self, method: Method, path: &[&str], body: Value) -> Result<(), Refused> {
        self.api.change(PROA_APP, &method, path, body, now_unix_s()).await.map(drop)
    }

    /// Reads the groups, the channels and the failures.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn overview(&self) -> Result<Overview, Refused> {
        let failed = self.list::<Value>("failed").await?.into_keys().collect();
        Ok(Overview { groups: self.list("groups").await?, channels: self.list("channels").await?, failed })
    }

    /// The running versions whose machines ask for the full payload of `version` although it has their delta.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn misfits(&self, version: &str) -> Result<BTreeSet<String>, Refused> {
        let found = self.api.store.get(&format!("releases/{PROA_APP}/{version}")).await?;
        let Some(release) = found.one().map(Record::parse::<Stored>).transpose()? else {
            return Ok(BTreeSet::new());
        };
        let (refusal, mut misfits) = (Refusal::Missing(version.to_owned()).to_string(), BTreeSet::new());
        let take = |record: &Record| {
            let it: Instance = record.parse()?;
            // An earlier refusal may have been for want of the delta.
            let is_refused = it.refusal == refusal && it.last_seen_unix_s > release.added_unix_s;
            if is_refused && release.packages.iter().any(|package| package.from == it.version) {
                misfits.insert(it.version);
            }
            Ok(())
        };
        self.api.store.each(&format!("instances/{PROA_APP}/"), take).await?;
        Ok(misfits)
    }

    /// Adds a release with the local payloads `names`, or adds those to it. `envelope` replaces its metadata.
    ///
    /// # Errors
    /// The version exists with other payloads, or a file or the store cannot be read.
    pub async fn import(&self, envelope: String, names: &[&str]) -> Result<(), Refused> {
        let mut packages = BTreeMap::new();
        for name in names {
            let sha1 = self.api.packages.digests(name).await?.sha1;
            packages.insert((*name).to_owned(), NewPackage { sha1, ..NewPackage::default() });
        }
        let new = Stored::imported(
            PROA_APP,
            NewRelease { envelope, packages, ..NewRelease::default() },
            now_unix_s(),
        )?;
        let key = format!("releases/{PROA_APP}/{}", new.version);
        let found = self.api.store.get(&key).await?;
        let release = match found.one().map(Record::parse::<Stored>).transpose()? {
            Some(old) => old.extended(new)?,
            None => new,
        };
        let mut change = Change::default();
        change.guard(&key, found.revision());
        change.put(&key, &release);
        let is_done = self.api.store.commit(change).await?;
        is_done.then_some(()).ok_or_else(|| Refused::conflict("the release was changed during its import"))
    }

    /// Points a channel to a version unless it has a higher one, and resumes the groups that a lower one has halted.
    /// A pause and an operator's own halt stay.
    ///
    /// # Errors
    /// The version has failed, or the store is unavailable.
    pub async fn advance(&self, channel: &str, version: &Version) -> Result<(), Refused> {
        let is_lower = |text: &str| text.parse::<Version>().is_ok_and(|it| it < *version);
        let Overview { groups, channels, .. } = self.overview().await?;
        if channels.get(channel).is_none_or(|it| is_lower(it)) {
            self.change(Method::PUT, &["channels", channel], json!({"version": version.as_str()})).await?;
            tracing::info!("channel {channel} now points to {version} from the feed");
        }
        for (name, rollout) in self.list::<Rollout>("rollouts").await? {
            let follows = groups.get(&name).is_some_and(|it| it.channel == channel);
            if follows && rollout.halt.is_some_and(|it| is_lower(&it.version)) {
                self.change(Method::POST, &["groups", &name, "clear"], Value::Null).await?;
                tracing::info!("resumed the rollout of group {name} with {version}");
            }
        }
        Ok(())
    }

    /// Removes an imported release, and the channels that point to it. Returns whether there was one.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn retract(&self, version: &Version) -> Result<bool, Refused> {
        if !self
            .list::<Stored>("releases")
            .await?
            .values()
            .any(|it| it.is_imported && it.version == version.as_str())
        {
            return Ok(false);
        }
        for (name, _) in self.list::<String>("channels").await?.iter().filter(|it| it.1 == version.as_str()) {
            self.change(Method::DELETE, &["channels", name], Value::Null).await?;
            tracing::info!("channel {name} no longer offers {version}, which the feed does not have");
        }
        self.change(Method::DELETE, &["releases", version.as_str()], Value::Null).await.map(|()| true)
    }

    /// Creates the group of a channel.
    ///
    /// # Errors
    /// It exists, or the store is unavailable.
    pub async fn add_group(&self, name: &str) -> Result<(), Refused> {
        self.change(Method::PUT, &["groups", name], json!({"new": true, "settings": {}})).await
    }

    /// Removes the old imported releases. Those that an operator has published stay.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn prune(&self) -> Result<(), Refused> {
        let (channels, releases) =
            (self.list::<String>("channels").await?, self.list::<Stored>("releases").await?);
        let unused = releases
            .values()
            .filter(|it| it.is_imported && channels.values().all(|used| *used != it.version));
        let unused = BTreeSet::from_iter(unused.filter_map(|it| it.version.parse::<Version>().ok()));
        for version in unused.iter().rev().skip(SPARE_RELEASES) {
            self.change(Method::DELETE, &["releases", version.as_str()], Value::Null).await?;
        }
        Ok(())
    }
}
