//! From doctor's findings to notifications: one when a problem begins, and one when it ends.
//!
//! A lost quorum must be reported too, so none of this is in the store. The keepers of snapshots exchange a
//! [`Ledger`] of what was sent, and the one with the lowest ID that responds evaluates.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use proa_machine_api::status::unreachable;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::doctor::{Finding, Observation, diagnose};

/// The secret that has the [`Target`].
pub const SECRET: &str = "alert-target";
/// The time for which a problem must last. A restart of a replica or a daemon is shorter.
const HOLD_S: u64 = 30;
/// The same for the findings of probes, which run once a minute and lag behind their cause.
const PROBE_HOLD_S: u64 = 150;
/// The same for a machine that still renews its registration. It may only be overloaded, as by writing an OS update.
const BUSY_HOLD_S: u64 = 150;
/// The same for a certificate that is being ordered, a snapshot that is about to be retried, and the check of a
/// backup, which also fails during a short outage of the target.
const RETRY_HOLD_S: u64 = 900;
/// The same for a failed deletion of expired backups. It is retried after an hour, and endangers no data.
const PRUNE_HOLD_S: u64 = 7200;
/// The same for the update feed and the age of the OS. A short outage of the feed only delays a release.
const UPDATE_HOLD_S: u64 = 7200;
/// The same for a failed run, which has already ended.
const RUN_HOLD_S: u64 = 5;
/// The time for which a problem must be absent.
const CLEAR_S: u64 = 15;
/// The longest planned reboot that causes no alert.
const MAX_REBOOT_S: u64 = 900;
/// The time for a machine's services to become healthy after it has released the reboot lock.
const AFTER_REBOOT_S: u64 = 90;
/// The time for which a resolved alert overrides the ledger of a machine that was away.
const RETENTION_S: u64 = 7 * 86_400;
/// ntfy turns a message of more than 4,096 bytes into an attachment.
const MAX_MESSAGE_BYTES: usize = 3500;
const MAX_LINE_CHARACTERS: usize = 700;
/// Findings that an operator's own work causes, and that need no call.
const SILENT: [&str; 7] = [
    "backup-on-same-machine",
    "no-backup-target",
    "unbound-tpm",
    "unencrypted-machine",
    "unfinished-recovery",
    "unfinished-rotation",
    "version-skew",
];

/// The receivers. The URLs are credentials.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Target {
    /// A random number that tells these receivers from earlier ones.
    pub id: u32,
    /// The cluster's name in messages.
    pub name: String,
    /// The URL that alerts are posted to.
    pub webhook: Option<String>,
    /// The URL that is requested once a minute.
    pub heartbeat: Option<String>,
}

impl Target {
    /// The [`origin`] of the webhook, and that of the heartbeat.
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

/// The last notification about one problem.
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
    /// The time of the notification.
    pub time_unix_s: u64,
    /// A number that grows with each notification, whatever the machines' clocks say.
    pub sequence: u64,
    /// The ID of the [`Target`] that was notified.
    pub target_id: u32,
}

/// Alerts by a key that stays the same while the symptoms of a problem change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger(pub BTreeMap<String, Alert>);

impl Ledger {
    /// Takes the later notification for each key, and forgets those that ended long ago.
    pub fn merge(&mut self, other: Self, now_unix_s: u64) {
        for (key, alert) in other.0 {
            if self.0.get(&key).is_none_or(|own| (own.sequence, own.firing) < (alert.sequence, alert.firing))
            {
                self.0.insert(key, alert);
            }
        }
        self.0.retain(|_, it| it.firing || now_unix_s < it.time_unix_s.saturating_add(RETENTION_S));
    }
}

/// One machine's part in alerting.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    /// The [`origin`] of the webhook.
    pub webhook: Option<String>,
    /// The [`origin`] of the heartbeat.
    pub heartbeat: Option<String>,
    /// Whether this machine evaluates.
    pub is_evaluating: bool,
    /// The failure of its last request to the webhook.
    pub webhook_error: Option<String>,
    /// The failure of its last heartbeat.
    pub heartbeat_error: Option<String>,
    /// The notifications.
    pub ledger: Ledger,
}

/// The evaluating machine's timers, by a monotonic clock. Losing them only delays a notification.
#[derive(Default)]
pub struct Evaluator {
    /// The ID of the current [`Target`]. It is told of the problems that only an earlier one knows.
    pub target_id: u32,
    /// The time since which each key has differed from the ledger.
    pending: BTreeMap<String, u64>,
    /// The time until which a planned reboot explains the problems of each machine ID.
    rebooting: BTreeMap<String, u64>,
}

/// The kinds that are symptoms of one problem share a key.
fn key(kind: &str, subject: &str) -> String {
    let class = match kind {
        "unreachable-machine" | "locked-machine" | "dead-member" | "unhealthy-machine" => "machine",
        "unschedulable" | "degraded-service" | "failed-deploy" | "failed-unit" | "stopped-service"
        | "failed-job" => "service",
        "failed-backup" | "overdue-backup" => "backup",
        other => other,
    };
    format!("{class}/{subject}")
}

fn hold_s(kind: &str) -> u64 {
    match kind {
        "broken-overlay"
        | "cannot-serve"
        | "crash-loop"
        | "disk-encryption"
        | "missing-image-copies"
        | "slow-disk"
        | "wrong-mtu" => PROBE_HOLD_S,
        "failed-backup-check" | "failed-image-check" | "missing-certificate" | "stale-backup" => RETRY_HOLD_S,
        "expired-update-feed"
        | "failed-update-feed"
        | "no-update-feed"
        | "old-release"
        | "overdue-security-update" => UPDATE_HOLD_S,
        "failed-backup-prune" => PRUNE_HOLD_S,
        "failed-backup" | "failed-job" => RUN_HOLD_S,
        _ => HOLD_S,
    }
}

fn is_registered(observation: &Observation, name: &str) -> bool {
    let named = observation.machines.iter().find(|it| it.machine.name == name);
    named
        .zip(observation.view.as_ref())
        .is_some_and(|(report, view)| view.machines.iter().any(|it| it.id == report.machine.id))
}

fn alert(finding: &Finding, subject: &str) -> Alert {
    let (kind, cause, remedy) = (finding.kind.into(), finding.cause.clone(), finding.remedy.clone());
    Alert {
        firing: true,
        kind,
        severity: finding.severity.as_str().into(),
        subject: subject.into(),
        cause,
        remedy,
        ..Alert::default()
    }
}

fn problems(observation: &Observation) -> BTreeMap<String, Alert> {
    let mut all = BTreeMap::new();
    let mut findings = diagnose(observation);
    // A machine that is down explains its member, and a service's state explains its units.
    findings.sort_by_key(|it| (["dead-member", "failed-unit"].contains(&it.kind), it.severity));
    for finding in findings.iter().filter(|it| !SILENT.contains(&it.kind)) {
        for subject in finding.each_subject() {
            all.entry(key(finding.kind, subject)).or_insert_with(|| alert(finding, subject));
        }
    }
    // A replica that keeps exiting while its service is reported as down is no news.
    let down =
        Vec::from_iter(all.keys().filter_map(|it| it.strip_prefix("service/")).map(|it| format!("{it}@")));
    all.retain(|_, it| it.kind != "crash-loop" || !down.iter().any(|prefix| it.cause.starts_with(prefix)));
    all
}

impl Evaluator {
    /// The notifications that are due. They stay due until the caller has merged them into the ledger.
    pub fn evaluate(&mut self, ledger: &Ledger, observation: &Observation, now_s: u64) -> Ledger {
        let (current, excused) = (problems(observation), self.excused(observation, now_s));
        let down = BTreeSet::from_iter(unreachable(&observation.machines).map(|it| it.name.as_str()));
        // Without the store or the machine, the absence of a finding proves nothing.
        let is_observable = |key: &str, it: &Alert| {
            (observation.view.is_some() || it.kind == "no-quorum")
                && (key.starts_with("machine/") || !down.contains(it.subject.as_str()))
        };
        let target_id = self.target_id;
        let is_firing =
            |key: &String| ledger.0.get(key).is_some_and(|it| it.firing && it.target_id == target_id);
        let begun = current.iter().filter(|(key, it)| !is_firing(key) && !excused.contains(&it.subject));
        // The cluster's own findings, such as a lost quorum, are excused only if the reboots explain them.
        let is_planned = !down.is_empty() && down.iter().all(|it| excused.contains(*it));
        let begun = begun.filter(|(_, it)| {
            !(is_planned && ["no-quorum", "missing-image-copies"].contains(&it.kind.as_str()))
        });
        let ended = ledger
            .0
            .iter()
            .filter(|(key, it)| it.firing && !current.contains_key(*key) && is_observable(key, it));
        let changes = Vec::from_iter(begun.map(|it| (it, true)).chain(ended.map(|it| (it, false))));
        self.pending.retain(|key, _| changes.iter().any(|((it, _), _)| *it == key));
        let sequence = ledger.0.values().map(|it| it.sequence).max().unwrap_or(0).saturating_add(1);
        let due = changes.into_iter().filter_map(|((key, it), firing)| {
            let since_s = *self.pending.entry(key.clone()).or_insert(now_s);
            let is_busy = key.starts_with("machine/") && is_registered(observation, &it.subject);
            let begin_s = if is_busy { BUSY_HOLD_S } else { hold_s(&it.kind) };
            let is_due = now_s >= since_s + if firing { begin_s } else { CLEAR_S };
            is_due.then(|| {
                (
                    key.clone(),
                    Alert { firing, sequence, target_id, time_unix_s: observation.now_unix_s, ..it.clone() },
                )
            })
        });
        Ledger(due.collect())
    }

    /// Whether no notification is waiting for its time.
    pub fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Restarts the timers of notifications that were delivered.
    pub fn delivered(&mut self, sent: &Ledger) {
        self.pending.retain(|key, _| !sent.0.contains_key(key));
    }

    /// The machines in a planned reboot, and the services and units that have a replica or their data there.
    fn excused(&mut self, observation: &Observation, now_s: u64) -> BTreeSet<String> {
        let mut subjects = BTreeSet::new();
        if let Some(view) = &observation.view {
            self.rebooting.values_mut().for_each(|until_s| *until_s = (*until_s).min(now_s + AFTER_REBOOT_S));
            for lock in &view.locks {
                let Some(age_s) = lock.since_unix_s.map(|it| observation.now_unix_s.saturating_sub(it))
                else {
                    continue;
                };
                self.rebooting.insert(lock.holder.clone(), now_s + MAX_REBOOT_S.saturating_sub(age_s));
            }
        }
        self.rebooting.retain(|_, until_s| *until_s > now_s);
        let is_rebooting = |id: &String| self.rebooting.contains_key(id);
        subjects.extend(
            observation
                .machines
                .iter()
                .filter(|it| is_rebooting(&it.machine.id))
                .map(|it| it.machine.name.clone()),
        );
        if let Some(view) = &observation.view {
            let services =
                view.services.iter().filter(|it| it.replicas.iter().any(|it| is_rebooting(&it.machine)));
            subjects.extend(services.map(|it| it.name.to_string()));
            let volumes = view.volumes.iter().filter(|it| is_rebooting(&it.machine));
            subjects.extend(volumes.flat_map(|it| it.users.iter().chain([&it.source])).cloned());
        }
        subjects
    }
}

/// The body of a notification. Slack reads `text`, and ntfy reads `title` and `message` through a template.
pub fn payload(cluster: &str, alerts: &Ledger) -> Value {
    let line = |it: &Alert| match it.firing {
        true => format!(
            "{}: {:.MAX_LINE_CHARACTERS$}. To fix it: {}",
            it.severity.to_uppercase(),
            it.cause,
            it.remedy
        ),
        false if it.cause.contains(&it.subject) && !it.cause.contains(", ") => {
            format!("RESOLVED: {:.MAX_LINE_CHARACTERS$}", it.cause)
        }
        false => format!(
            "RESOLVED for {}: {:.MAX_LINE_CHARACTERS$}",
            if it.subject.is_empty() { "the cluster" } else { &it.subject },
            it.cause
        ),
    };
    let (lines, mut message) = (BTreeSet::from_iter(alerts.0.values().map(line)), String::new());
    for (index, line) in lines.iter().map(|it| proa_base::text::printable(it)).enumerate() {
        if message.len() + line.len() > MAX_MESSAGE_BYTES {
            message += &format!("and {} more; run proactl alert status\n", lines.len() - index);
            break;
        }
        message += &format!("{line}\n");
    }
    let (begun, message) = (alerts.0.values().filter(|it| it.firing).count(), message.trim_end());
    let counts = [(begun, "firing"), (alerts.0.len() - begun, "resolved")];
    let counts = Vec::from_iter(
        counts.iter().filter(|(count, _)| *count > 0).map(|(count, state)| format!("{count} {state}")),
    );
    let title = format!("Proa cluster {cluster}: {}", counts.join(", "));
    // Otherwise Slack would turn <!channel> in a user's text into a mention.
    let text = format!("{title}\n{message}").replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    json!({"text": text, "title": title, "message": message, "cluster": cluster, "alerts": Vec::from_iter(alerts.0.values())})
}
