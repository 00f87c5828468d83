//! The decisions of a cluster that follows a feed: which release each channel gets, and which payloads it needs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use proa_base::utc::utc;
use serde::{Deserialize, Serialize};

use crate::hash::Sha256;
use crate::metadata::feed::{BadFeed, Entry, Feed, Position};
use crate::metadata::{KeySet, Payload, Release};
use crate::version::{Version, is_same};

/// The address at which a machine's updater reaches the cluster's own update server.
pub const UPDATE_ADDRESS: &str = "127.0.0.1:2388";
/// The age at which a release without security fixes is installed. Its publisher can withdraw it until then.
pub const DELAY_S: u64 = 2 * 86_400;

/// The value of `update.server` that selects the cluster's own update server.
pub fn update_server() -> String {
    format!("http://{UPDATE_ADDRESS}/v1/update/")
}

/// The cluster's record of its feed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Subscription {
    /// The feed's URL; `None` if an operator has turned it off.
    pub url: Option<String>,
    /// The newest keys that a feed has delivered.
    pub keys: Option<KeySet>,
    /// The fingerprint that an operator has approved, if those keys do not descend from the image's.
    pub adoption: Option<Sha256>,
    /// The newest feed that was accepted.
    pub seen: Position,
    /// The highest version that each channel got from the feed. It is not set again once an operator has moved
    /// the channel back.
    pub delivered: BTreeMap<String, String>,
}

/// Another publisher's keys, which take the place of the image's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptedKeys {
    /// The approved fingerprint. Epochs are comparable only within one adoption.
    pub adoption: Sha256,
    /// Those keys, or their successors.
    pub keys: KeySet,
}

impl AdoptedKeys {
    /// These keys, or the successors that the machine has stored.
    pub fn or_newer(&self, stored: Option<&Self>) -> KeySet {
        self.keys.clone().or_newer(stored.filter(|it| it.adoption == self.adoption).map(|it| &it.keys))
    }
}

impl Subscription {
    /// The keys that machines must use instead of their image's.
    pub fn adopted(&self) -> Option<AdoptedKeys> {
        Some(AdoptedKeys { adoption: self.adoption?, keys: self.keys.clone()? })
    }

    /// The keys that the cluster trusts.
    pub fn trusted(&self, image: KeySet) -> KeySet {
        self.adopted().map_or_else(|| image.or_newer(self.keys.as_ref()), |it| it.keys)
    }

    /// Reads a feed that an operator wants to follow, and returns it with the record to continue from. Its
    /// `adoption` differs from this one's if the feed is another publisher's.
    ///
    /// # Errors
    /// The feed is malformed, or it is the current publisher's with a forged key set.
    pub fn switch(&self, bytes: &[u8], image: KeySet) -> Result<(Self, Feed), BadFeed> {
        let trusted = self.trusted(image.clone());
        match Feed::authenticate(bytes, &trusted) {
            Err(BadFeed::UnknownKey) => {
                let feed = Feed::self_signed(bytes)?;
                // Its fingerprint was once the published one, so a comparison would pass.
                let shares_root = feed.keys.root_keys.iter().any(|it| trusted.root_keys.contains(it));
                let is_first = self.adoption.map_or(feed.keys == image, |it| it == feed.keys.fingerprint());
                if feed.keys.epoch < trusted.epoch && (shares_root || is_first) {
                    return Err(BadFeed::RetiredKey);
                }
                let (adoption, keys) = (Some(feed.keys.fingerprint()), Some(feed.keys.clone()));
                Ok((Self { adoption, keys, ..Self::default() }, feed))
            }
            feed => Ok((self.clone(), feed?)),
        }
    }
}

/// One channel of the cluster's update server.
#[derive(Clone, Debug, Default)]
pub struct Channel {
    /// The version that it points to.
    pub current: Option<Version>,
    /// Its value in [`Subscription::delivered`].
    pub delivered: Option<Version>,
    /// The versions that its machines run.
    pub running: Vec<Version>,
}

impl Channel {
    /// Whether the release that it has from a feed must no longer be offered: the publisher has withdrawn it, or the
    /// cluster has adopted another publisher since.
    pub fn is_retracted(&self, feed: &Feed, is_adopted: bool) -> bool {
        let Some(current) = &self.current else { return false };
        let is_withdrawn = feed.withdrawn.iter().any(|it| it.version == *current)
            && feed.releases.iter().all(|it| it.version != *current);
        is_withdrawn || (is_adopted && self.delivered.is_none())
    }
}

/// What happens to a release that some machine lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The channel is to point to it.
    Deliver,
    /// It is not old enough before this time.
    Wait(u64),
    /// A machine must first reach this version.
    BelowMinimum(Version),
    /// It has failed on a machine.
    Failed,
    /// An operator has moved the channel back from it.
    TakenBack,
    /// A higher version is delivered.
    Superseded,
}

impl fmt::Display for Verdict {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deliver => write!(out, "offered to the machines"),
            Self::Wait(until) => {
                write!(out, "waits until {} UTC, because it has no security fixes", utc(*until))
            }
            Self::BelowMinimum(version) => write!(out, "waits until all machines run {version} or later"),
            Self::Failed => write!(out, "has failed, and is not tried again"),
            Self::TakenBack => write!(out, "was taken off the channel, and is not offered again"),
            Self::Superseded => write!(out, "superseded by a later release"),
        }
    }
}

/// The verdict on each release in `listed`, newest first, that some machine lacks. At most one is to be delivered,
/// and the channel never moves back.
pub fn plan<'a>(
    listed: &[&'a Entry],
    channel: &Channel,
    failed: &[String],
    now_unix_s: u64,
) -> Vec<(&'a Entry, Verdict)> {
    let Some(lowest) = channel.running.iter().min() else { return Vec::new() };
    let has_failed = |version: &Version| failed.iter().any(|it| is_same(it, version.as_str()));
    let current = channel.current.as_ref();
    // A release also carries the fixes of those before it, which may have failed.
    let on_its_way = current.filter(|it| !has_failed(it)).map_or(lowest, |it| it.max(lowest));
    let first_urgent =
        listed.iter().filter(|it| it.is_security && it.version > *on_its_way).map(|it| &it.version).min();
    let mut plan: Vec<(&Entry, Verdict)> = Vec::new();
    for &entry in listed.iter().filter(|it| it.version > *lowest) {
        let (version, due_unix_s) = (Some(&entry.version), entry.published_unix_s.saturating_add(DELAY_S));
        let verdict = if has_failed(&entry.version) {
            Verdict::Failed
        } else if version < current || plan.iter().any(|(_, it)| *it == Verdict::Deliver) {
            Verdict::Superseded
        } else if version == current {
            Verdict::Deliver
        } else if version <= channel.delivered.as_ref() {
            Verdict::TakenBack
        } else if *lowest < entry.minimum {
            Verdict::BelowMinimum(entry.minimum.clone())
        } else if now_unix_s < due_unix_s && first_urgent.is_none_or(|it| entry.version < *it) {
            Verdict::Wait(due_unix_s)
        } else {
            Verdict::Deliver
        };
        plan.push((entry, verdict));
    }
    plan
}

/// The payloads that take the `running` versions to a release: their deltas, and the full one only for a version
/// that has no delta or is among `misfits`, whose machines could not apply it.
pub fn payloads<'a>(
    release: &'a Release,
    running: &[Version],
    misfits: &BTreeSet<String>,
) -> Vec<&'a Payload> {
    let choose = |version: &Version| {
        let is_delta =
            |it: &&Payload| it.from.as_ref().is_some_and(|it| it.version.as_str() == version.as_str());
        let delta = release.payloads.iter().find(is_delta).filter(|_| !misfits.contains(version.as_str()));
        delta.or(release.whole())
    };
    let chosen = running.iter().filter(|it| **it < release.version).filter_map(choose);
    BTreeMap::from_iter(chosen.map(|it| (&it.name, it))).into_values().collect()
}
