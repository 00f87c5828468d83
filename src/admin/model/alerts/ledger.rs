//! The record of alerts that the senders exchange. Merging gives the same result in any order.

use std::collections::{BTreeMap, BTreeSet};

use proa_fleet_model::glob::Glob;
use serde::{Deserialize, Serialize};

/// The time for which notifications are kept, also undelivered ones.
const RETENTION_S: u64 = 30 * 86_400;
/// The limit for all notifications, because the whole ledger is sent every few seconds.
const MAX_NOTICES: usize = 500;
const SILENCE_PREFIX: &str = "silence/";

/// The state of one problem.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Alert {
    /// Whether the problem has begun and not ended.
    pub firing: bool,
    /// The kind of its finding.
    pub kind: String,
    /// `error` or `warning`.
    pub severity: String,
    /// The machine, service or other object; empty for the whole cluster.
    pub subject: String,
    /// The cause when it began.
    pub cause: String,
    /// The remedy.
    pub remedy: String,
    /// The time at which it has begun or ended.
    pub time_unix_s: u64,
    /// A number that grows with each notification, whatever the machines' clocks say.
    pub sequence: u64,
    /// The ID of the [`super::Target`] that was notified.
    pub target_id: u32,
    /// Its notifications, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<Notice>,
    /// Set in an entry that is a silence and not a problem. Version 0.2 passes that on as a resolved alert.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub silence: Option<Silence>,
}

/// The reason for a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Event {
    /// The problem has begun.
    Firing,
    /// It is still there.
    Reminder,
    /// It has ended.
    Resolved,
}

/// A notification, without its subject.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// As in [`Alert`].
    pub sequence: u64,
    /// The reason for it.
    pub event: Event,
    /// The time at which it became due.
    pub time_unix_s: u64,
    /// As in [`Alert`].
    pub kind: String,
    /// As in [`Alert`].
    pub severity: String,
    /// As in [`Alert`].
    pub cause: String,
    /// As in [`Alert`].
    pub remedy: String,
    /// The IDs of the receivers that have not accepted it.
    pub undelivered: BTreeSet<u32>,
}

/// A [`Notice`] with its place in the ledger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Notification {
    /// The key of its alert.
    #[serde(skip)]
    pub key: String,
    /// Whether the problem was there at that time.
    pub firing: bool,
    /// As in [`Alert`].
    pub subject: String,
    /// The rest.
    #[serde(flatten)]
    pub notice: Notice,
}

/// A time in which some problems cause no notification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silence {
    /// A subject or a kind of finding, with shell wildcards.
    pub pattern: String,
    /// Its end.
    pub until_unix_s: u64,
    /// The operator's note.
    pub reason: String,
}

/// Alerts by a key that stays the same while the symptoms of a problem change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger(pub BTreeMap<String, Alert>);

impl Event {
    /// Its name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Firing => "firing",
            Self::Reminder => "reminder",
            Self::Resolved => "resolved",
        }
    }
}

impl Alert {
    fn merge(&mut self, mut other: Self) {
        let all = std::mem::take(&mut self.notices).into_iter().chain(std::mem::take(&mut other.notices));
        let mut notices: BTreeMap<(u64, Event), Notice> = BTreeMap::new();
        for new in all {
            let known = notices.entry((new.sequence, new.event)).or_insert_with(|| new.clone());
            known.undelivered.retain(|it| new.undelivered.contains(it));
        }
        let rank = |it: &Self| (it.sequence, it.firing, it.silence.as_ref().map(|it| it.until_unix_s));
        if rank(self) < rank(&other) {
            *self = other;
        }
        self.notices = notices.into_values().collect();
    }

    /// The time of its last notification.
    pub(super) fn notified_unix_s(&self) -> u64 {
        self.notices.iter().map(|it| it.time_unix_s).fold(self.time_unix_s, u64::max)
    }
}

impl Ledger {
    /// Takes the later state and all notifications for each key, and forgets the oldest ones.
    pub fn merge(&mut self, other: Self, now_unix_s: u64) {
        for (key, alert) in other.0 {
            self.0.entry(key).or_insert_with(|| alert.clone()).merge(alert);
        }
        let is_recent = |time_unix_s: u64| now_unix_s < time_unix_s.saturating_add(RETENTION_S);
        let mut sequences = Vec::from_iter(self.0.values().flat_map(|it| &it.notices).map(|it| it.sequence));
        sequences.sort_unstable();
        let oldest = sequences.iter().rev().nth(MAX_NOTICES - 1).copied().unwrap_or(0);
        self.0.retain(|_, alert| {
            // An open problem is told however many others there are.
            let is_owed =
                |it: &Notice| alert.firing && it.sequence == alert.sequence && !it.undelivered.is_empty();
            let kept = alert
                .notices
                .iter()
                .filter(|it| is_owed(it) || (it.sequence >= oldest && is_recent(it.time_unix_s)));
            alert.notices = kept.cloned().collect();
            alert.firing || is_recent(alert.silence.as_ref().map_or(alert.time_unix_s, |it| it.until_unix_s))
        });
    }

    /// The number for the next change.
    pub(super) fn next_sequence(&self) -> u64 {
        let of = |alert: &Alert| alert.notices.iter().map(|it| it.sequence).fold(alert.sequence, u64::max);
        self.0.values().map(of).max().unwrap_or(0).saturating_add(1)
    }

    /// All notifications, oldest first.
    pub fn history(&self) -> Vec<Notification> {
        let all = self.0.iter().flat_map(|(key, alert)| {
            alert.notices.iter().map(|it| Notification {
                key: key.clone(),
                firing: it.event != Event::Resolved,
                subject: alert.subject.clone(),
                notice: it.clone(),
            })
        });
        let mut all = Vec::from_iter(all);
        all.sort_by_key(|it| it.notice.sequence);
        all
    }

    /// The notifications that a receiver has yet to accept, oldest first.
    pub fn undelivered(&self, receiver: u32) -> Vec<Notification> {
        self.history().into_iter().filter(|it| it.notice.undelivered.contains(&receiver)).collect()
    }

    /// The change that records a delivery.
    pub fn delivered(&self, receiver: u32, sent: &[Notification]) -> Self {
        let mut change = BTreeMap::new();
        for Notification { key, notice, .. } in sent {
            let Some(known) = self.0.get(key) else { continue };
            let alert: &mut Alert = change.entry(key.clone()).or_insert_with(|| known.clone());
            let same = alert
                .notices
                .iter_mut()
                .filter(|it| (it.sequence, it.event) == (notice.sequence, notice.event));
            same.for_each(|it| it.undelivered.retain(|it| *it != receiver));
        }
        Self(change)
    }

    /// The change that begins a silence, or replaces that with the same pattern.
    pub fn with_silence(&self, silence: Silence, now_unix_s: u64) -> Self {
        let alert = Alert {
            kind: "silence".into(),
            time_unix_s: now_unix_s,
            sequence: self.next_sequence(),
            silence: Some(silence.clone()),
            ..Alert::default()
        };
        Self([(format!("{SILENCE_PREFIX}{}", silence.pattern), alert)].into())
    }

    /// The silences that have not ended.
    pub fn silences(&self, now_unix_s: u64) -> impl Iterator<Item = &Silence> {
        self.0.values().filter_map(|it| it.silence.as_ref()).filter(move |it| now_unix_s < it.until_unix_s)
    }

    /// The problems, without the silences.
    pub fn problems(&self) -> impl Iterator<Item = (&String, &Alert)> {
        self.0.iter().filter(|it| !it.0.starts_with(SILENCE_PREFIX))
    }

    /// Whether a silence covers a problem.
    pub fn is_silenced(&self, alert: &Alert, now_unix_s: u64) -> bool {
        let mut patterns = self.silences(now_unix_s).filter_map(|it| Glob::new(&it.pattern).ok());
        patterns.any(|it| it.matches(&alert.subject) || it.matches(&alert.kind))
    }
}
