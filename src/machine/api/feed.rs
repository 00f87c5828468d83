//! The state of the cluster's update feed, and the requests that change it.

use serde::{Deserialize, Serialize};

/// The result of the last check of the feed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FeedStatus {
    /// The feed that the cluster follows.
    pub url: Option<String>,
    /// Whether an operator has chosen to follow none.
    pub is_off: bool,
    /// The time of the last check; `None` before the first.
    pub checked_unix_s: Option<u64>,
    /// The reason why that check failed.
    pub error: Option<String>,
    /// The expiry of the last feed that was accepted.
    pub expires_unix_s: Option<u64>,
    /// The fingerprint of its keys.
    pub fingerprint: String,
    /// Its releases that some machine lacked at that time, newest first in each channel.
    pub releases: Vec<FeedRelease>,
}

/// A release in the feed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FeedRelease {
    /// Its channel.
    pub channel: String,
    /// Its version.
    pub version: String,
    /// The time of its publication.
    pub published_unix_s: u64,
    /// Whether it has security fixes.
    pub is_security: bool,
    /// The packages that it fixes. A long list ends with the number of the others.
    pub fixes: Vec<String>,
    /// Whether it is offered or why not, in words.
    pub state: String,
}

/// A feed as a machine found it, before the operator's confirmation.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Probe {
    /// The URL of its file.
    pub url: String,
    /// The fingerprint of its keys.
    pub fingerprint: String,
    /// Whether they are another publisher's.
    pub is_adoption: bool,
    /// Each channel with its newest version.
    pub channels: Vec<(String, String)>,
}

/// An operator's choice of the feed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Follow {
    /// The feed; `None` turns it off.
    pub url: Option<String>,
    /// The fingerprint that its keys must have.
    pub fingerprint: String,
}
