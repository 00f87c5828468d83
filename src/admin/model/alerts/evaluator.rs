//! The decision that a problem has begun or ended, from its record over a window of time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proa_machine_api::status::unreachable;

use super::crashes::{CRASHES, Crashes};
use super::{Alert, Event, Ledger, Notice, Target};
use crate::doctor::{Finding, Observation, diagnose};

/// The time over which the episodes of a problem add up.
pub(super) const WINDOW_S: u64 = 600;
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
/// A problem has ended once it is absent for as long as it has lasted, within these bounds. So one that is there half
/// of the time does not end in between.
const CLEAR_S: [u64; 2] = [15, WINDOW_S / 2 + 15];
const REMINDER_S: u64 = 86_400;
/// The longest planned reboot that causes no alert.
const MAX_REBOOT_S: u64 = 900;
/// The time for a machine's services to become healthy after it has released the reboot lock.
const AFTER_REBOOT_S: u64 = 90;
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

/// The evaluating machine's timers, by a monotonic clock. Losing them only delays a notification.
#[derive(Default)]
pub struct Evaluator {
    records: BTreeMap<String, Record>,
    crashes: Crashes,
    /// The time until which a planned reboot explains the problems of each machine ID.
    rebooting: BTreeMap<String, u64>,
    is_busy: bool,
}

/// The recent past of one problem.
#[derive(Default)]
struct Record {
    /// The start and the end of each episode that is over, oldest first.
    episodes: VecDeque<(u64, u64)>,
    /// The start of the current one.
    present_s: Option<u64>,
    /// The time since which it is known to be absent.
    absent_s: Option<u64>,
}

/// What one observation says about a problem.
#[derive(Clone, Copy, PartialEq)]
enum Sample {
    Present,
    Absent,
    /// It cannot be observed, or planned work explains it.
    Unknown,
}

impl Record {
    fn add(&mut self, sample: Sample, now_s: u64) {
        if sample == Sample::Present {
            self.present_s.get_or_insert(now_s);
        } else {
            self.episodes.extend(self.present_s.take().map(|it| (it, now_s)));
        }
        self.absent_s = (sample == Sample::Absent).then(|| self.absent_s.unwrap_or(now_s));
        self.episodes.retain(|it| it.1 + WINDOW_S > now_s);
    }

    /// The time within the window for which it was there.
    fn total_s(&self, now_s: u64) -> u64 {
        let all = self.episodes.iter().copied().chain(self.present_s.map(|it| (it, now_s)));
        all.map(|(start_s, end_s)| end_s - start_s.max(now_s.saturating_sub(WINDOW_S))).sum()
    }

    /// `open_s` is the age of its alert, which a new sender knows too.
    fn has_ended(&self, open_s: u64, now_s: u64) -> bool {
        self.absent_s.is_some_and(|absent_s| {
            let (quiet_s, first_s) = (now_s - absent_s, self.episodes.front().map_or(absent_s, |it| it.0));
            let lasted_s = (absent_s - first_s).max(open_s.saturating_sub(quiet_s));
            quiet_s >= lasted_s.clamp(CLEAR_S[0], CLEAR_S[1])
        })
    }
}

/// The kinds that are symptoms of one problem share a key.
fn key(kind: &str, subject: &str) -> String {
    let class = match kind {
        "unreachable-machine" | "locked-machine" | "dead-member" | "unhealthy-machine" => "machine",
        "unschedulable" | "degraded-service" | "failed-deploy" | "failed-unit" | "stopped-service"
        | "failed-job" | "skipped-job" | "failing-route" | CRASHES => "service",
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
        "failed-backup" | "failed-job" | CRASHES => RUN_HOLD_S,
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

fn problems(mut findings: Vec<Finding>) -> BTreeMap<String, Alert> {
    let mut all = BTreeMap::new();
    // A machine that is down explains its member, and a service's state explains its units and its routes.
    findings.sort_by_key(|it| {
        (["dead-member", "failed-unit", "failing-route"].contains(&it.kind), it.kind != CRASHES, it.severity)
    });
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
    /// The changes to the ledger that are due. They stay due until the caller has merged them.
    pub fn evaluate(
        &mut self,
        ledger: &Ledger,
        target: &Target,
        observation: &Observation,
        now_s: u64,
    ) -> Ledger {
        let excused = self.excused(observation, now_s);
        if let Some(view) = &observation.view {
            self.crashes.observe(view, |it| excused.contains(it), now_s);
        }
        let current =
            problems(diagnose(observation).into_iter().chain(self.crashes.findings(now_s)).collect());
        let down = BTreeSet::from_iter(unreachable(&observation.machines).map(|it| it.name.as_str()));
        // The cluster's own findings, such as a lost quorum, are excused only if the reboots explain them.
        let is_planned = !down.is_empty() && down.iter().all(|it| excused.contains(*it));
        let is_excused = |it: &Alert| {
            excused.contains(&it.subject)
                || (is_planned && ["no-quorum", "missing-image-copies"].contains(&it.kind.as_str()))
        };
        // Without the store or the machine, the absence of a finding proves nothing.
        let is_observable = |key: &str, it: &Alert| {
            (observation.view.is_some() || it.kind == "no-quorum")
                && (key.starts_with("machine/") || !down.contains(it.subject.as_str()))
        };
        let firing = BTreeMap::from_iter(ledger.problems().filter(|it| it.1.firing));
        let keys = current.keys().chain(firing.keys().copied()).chain(self.records.keys());
        let (now_unix_s, sequence, mut due) =
            (observation.now_unix_s, ledger.next_sequence(), Ledger::default());
        self.is_busy = false;
        for key in BTreeSet::from_iter(keys.cloned()) {
            let (problem, open) = (current.get(&key), firing.get(&key).copied());
            let sample = match problem {
                Some(it) if !is_excused(it) => Sample::Present,
                None if open.is_none_or(|it| is_observable(&key, it)) => Sample::Absent,
                Some(_) | None => Sample::Unknown,
            };
            let record = self.records.entry(key.clone()).or_default();
            record.add(sample, now_s);
            let is_told = open.is_some_and(|it| it.target_id == target.id);
            let audible =
                problem.filter(|it| sample == Sample::Present && !ledger.is_silenced(it, now_unix_s));
            self.is_busy |= if is_told {
                sample == Sample::Absent
            } else {
                audible.is_some() || !record.episodes.is_empty()
            };
            let change = match (audible, open) {
                (Some(problem), _) if !is_told => {
                    let is_overloaded =
                        key.starts_with("machine/") && is_registered(observation, &problem.subject);
                    let hold_s = if is_overloaded { BUSY_HOLD_S } else { hold_s(&problem.kind) };
                    let (total_s, mut alert) = (record.total_s(now_s), problem.clone());
                    let is_lasting = record.present_s.is_some_and(|it| it + hold_s <= now_s);
                    if !is_lasting {
                        alert.cause += &format!(", on and off for {total_s} s in {} minutes", WINDOW_S / 60);
                    }
                    (is_lasting || total_s >= 2 * hold_s).then_some((Event::Firing, alert))
                }
                (Some(problem), Some(open)) if problem.severity == "error" => {
                    (open.notified_unix_s() + REMINDER_S <= now_unix_s)
                        .then(|| (Event::Reminder, problem.clone()))
                }
                (_, Some(open)) if record.has_ended(now_unix_s.saturating_sub(open.time_unix_s), now_s) => {
                    Some((Event::Resolved, open.clone()))
                }
                _ => None,
            };
            if open.is_none() && record.present_s.is_none() && record.episodes.is_empty() {
                self.records.remove(&key);
            }
            let Some((event, Alert { kind, severity, cause, remedy, subject, .. })) = change else {
                continue;
            };
            let undelivered = target.webhooks().map(|it| it.0).collect();
            let notice = Notice {
                sequence,
                event,
                time_unix_s: now_unix_s,
                kind,
                severity,
                cause,
                remedy,
                undelivered,
            };
            let state = open.filter(|_| event == Event::Reminder).cloned().unwrap_or_else(|| {
                let Notice { kind, severity, cause, remedy, time_unix_s, .. } = notice.clone();
                let (firing, target_id) = (event == Event::Firing, target.id);
                Alert {
                    firing,
                    kind,
                    severity,
                    subject,
                    cause,
                    remedy,
                    time_unix_s,
                    sequence,
                    target_id,
                    ..Alert::default()
                }
            });
            due.0.insert(key, Alert { notices: vec![notice], ..state });
        }
        due
    }

    /// Whether no decision is waiting for its time.
    pub fn is_idle(&self) -> bool {
        !self.is_busy
    }

    /// Forgets the episodes of the problems that a change has resolved.
    pub fn recorded(&mut self, change: &Ledger) {
        self.records.retain(|key, _| change.0.get(key).is_none_or(|it| it.firing));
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
