//! From doctor's findings to notifications: one when a problem begins, and one when it ends.
//!
//! A lost quorum must be reported too, so none of this is in the store. The keepers of snapshots exchange a
//! [`Ledger`], and the one with the lowest ID that responds evaluates and sends. A notification is recorded before it is
//! sent, so it outlasts a failing receiver and its sender.

mod crashes;
mod delivery;
mod evaluator;
mod ledger;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use delivery::{Backoff, payload};
pub use evaluator::Evaluator;
pub use ledger::{Alert, Event, Ledger, Notice, Notification, Silence};

/// The secret that has the [`Target`].
pub const SECRET: &str = "alert-target";
/// The limit for the webhooks of a cluster.
pub const MAX_WEBHOOKS: usize = 8;

/// The receivers. The URLs are credentials.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Target {
    /// A random number that tells these receivers from earlier ones.
    pub id: u32,
    /// The cluster's name in messages.
    pub name: String,
    /// The first URL that alerts are posted to.
    pub webhook: Option<String>,
    /// The other ones, which version 0.2 does not know.
    pub more_webhooks: Vec<String>,
    /// The URL that is requested once a minute.
    pub heartbeat: Option<String>,
}

impl Target {
    /// The ID and the URL of each webhook.
    pub fn webhooks(&self) -> impl Iterator<Item = (u32, &str)> {
        let urls = (0..).zip(self.webhook.iter().chain(&self.more_webhooks));
        urls.map(|(index, url)| (self.id.wrapping_add(index), url.as_str()))
    }

    /// The [`origin`] of the first webhook, and that of the heartbeat.
    pub fn origins(&self) -> [Option<String>; 2] {
        [&self.webhook, &self.heartbeat].map(|it| origin(it.as_ref()?).ok())
    }
}

/// Checks a receiver's URL, and returns its scheme and host, which are not secret.
///
/// # Errors
/// The expected form. The message does not quote the URL.
pub fn origin(url: &str) -> Result<String, String> {
    let parse = || {
        let (scheme, rest) =
            url.split_once("://").filter(|(scheme, _)| ["http", "https"].contains(scheme))?;
        let host = rest.split(['/', '?', '#']).next()?.rsplit('@').next().filter(|it| !it.is_empty())?;
        let is_plain =
            url.len() <= 2048 && url.bytes().all(|it| it.is_ascii_graphic() && !b"\"\\".contains(&it));
        is_plain.then(|| format!("{scheme}://{host}"))
    };
    parse().ok_or_else(|| "expected an http:// or https:// URL without spaces or quotes".into())
}

/// One machine's part in alerting.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    /// The [`origin`] of the first webhook.
    pub webhook: Option<String>,
    /// All webhooks.
    pub receivers: Vec<Receiver>,
    /// The [`origin`] of the heartbeat.
    pub heartbeat: Option<String>,
    /// Whether this machine evaluates.
    pub is_evaluating: bool,
    /// The failure of its last request to the first webhook.
    pub webhook_error: Option<String>,
    /// The failure of its last heartbeat.
    pub heartbeat_error: Option<String>,
    /// The notifications.
    pub ledger: Ledger,
}

/// A webhook, without its secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Receiver {
    /// Its number in [`Notice::undelivered`].
    pub id: u32,
    /// Its [`origin`].
    pub origin: String,
    /// The failure of this machine's last request to it.
    pub error: Option<String>,
}
