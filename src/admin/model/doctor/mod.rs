//! The rules of `proactl doctor`: from observations to causes and remedies.

mod backups;
mod cluster;
mod encryption;
mod firewall;
mod machines;
mod releases;
mod store;
mod updates;

use std::collections::BTreeMap;

use proa_machine_api::status::{Checks, Report};
use proa_machine_api::{context::EXPIRY_WARNING_S, view::View};
use serde::Serialize;

/// A finding names at most this many machines.
const MAX_NAMES: usize = 5;

/// Everything that is known about a cluster.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Observation {
    /// All machines.
    pub machines: Vec<Report>,
    /// The results of their probes, by machine ID.
    pub checks: BTreeMap<String, Checks>,
    /// The state in the store, if it is available.
    pub view: Option<View>,
    /// The state of scheduled backups, if it is available.
    pub backups: Option<proa_backup_model::records::Overview>,
    /// The cluster's own images.
    pub images: Vec<proa_image_model::Listed>,
    /// The expiry of the caller's identity.
    pub identity_expiry_unix_s: Option<u64>,
    /// The caller's clock.
    pub now_unix_s: u64,
}

/// The urgency of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Something is broken or exposed.
    Error,
    /// Something will break, or cannot make progress.
    Warning,
}

impl Severity {
    /// Its name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
        }
    }
}

/// A problem.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Finding {
    /// Its urgency.
    pub severity: Severity,
    /// A stable name for scripts, such as `no-quorum`.
    pub kind: &'static str,
    /// The cause.
    pub cause: String,
    /// The remedy.
    pub remedy: String,
    /// The machines, services or other objects that it concerns, if it is not about the whole cluster.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub subjects: Vec<String>,
}

impl Finding {
    /// Its subjects, or an empty one for the whole cluster.
    pub fn each_subject(&self) -> impl Iterator<Item = &str> {
        self.subjects.iter().map(String::as_str).chain(self.subjects.is_empty().then_some(""))
    }
}

/// All problems, errors first.
pub fn diagnose(observation: &Observation) -> Vec<Finding> {
    let mut findings = Findings::default();
    store::check(observation, &mut findings);
    machines::check(observation, &mut findings);
    encryption::check(&observation.machines, &mut findings);
    if let Some(view) = &observation.view {
        cluster::check(view, observation.now_unix_s, &mut findings);
        releases::check(&view.services, &mut findings);
        cluster::routes(view, &observation.machines, &mut findings);
        cluster::blocked_updates(view, &observation.machines, &mut findings);
        updates::feed(view, &observation.machines, observation.now_unix_s, &mut findings);
    }
    updates::release_age(&observation.machines, observation.now_unix_s, &mut findings);
    cluster::images(observation, &mut findings);
    if let Some(overview) = &observation.backups {
        backups::check(overview, &mut findings);
    }
    if let Some(expiry) = observation.identity_expiry_unix_s {
        let remedy = "run proactl identity renew";
        findings.expiry("your identity", expiry, observation.now_unix_s, remedy);
    }
    let others = observation.view.iter().flat_map(|it| &it.expiring_identities);
    for (name, expiry) in others.filter(|it| Some(*it.1) != observation.identity_expiry_unix_s) {
        let remedy =
            "its holder runs proactl identity renew; if it is no longer needed, run proactl identity revoke";
        findings.expiry(&format!("the identity of {name}"), *expiry, observation.now_unix_s, remedy);
    }
    for finding in &mut findings.0 {
        let is_machine = |name: &String| observation.machines.iter().any(|it| it.machine.name == *name);
        if let [name] = &finding.subjects[..]
            && is_machine(name)
            && name.chars().all(|it| it.is_ascii_alphanumeric() || "-.".contains(it))
        {
            finding.remedy = finding.remedy.replace("-m MACHINE", &format!("-m {name}"));
        }
    }
    findings.0.sort_by_key(|finding| finding.severity);
    findings.0
}

/// The finding for machines that accept any client.
pub fn unauthenticated(machines: &str) -> Finding {
    Finding {
        severity: Severity::Error,
        kind: "unauthenticated",
        cause: format!("anyone who can reach {machines} has root access to the cluster"),
        remedy: "run proactl auth enable --key-file key.txt; if there is a key already, proa-key status names the open ports".into(),
subjects: Vec::new(),
    }
}

#[derive(Default)]
struct Findings(Vec<Finding>);

impl Findings {
    fn error(&mut self, kind: &'static str, cause: String, remedy: impl Into<String>) {
        self.0.push(Finding {
            severity: Severity::Error,
            kind,
            cause,
            remedy: remedy.into(),
            subjects: Vec::new(),
        });
    }

    fn warning(&mut self, kind: &'static str, cause: String, remedy: impl Into<String>) {
        self.0.push(Finding {
            severity: Severity::Warning,
            kind,
            cause,
            remedy: remedy.into(),
            subjects: Vec::new(),
        });
    }

    /// Gives the findings that `check` adds their subjects.
    fn about<T: ToString>(&mut self, subjects: impl IntoIterator<Item = T>, check: impl FnOnce(&mut Self)) {
        let first = self.0.len();
        check(self);
        let subjects = Vec::from_iter(subjects.into_iter().map(|it| it.to_string()));
        self.0[first..]
            .iter_mut()
            .filter(|it| it.subjects.is_empty())
            .for_each(|it| it.subjects.clone_from(&subjects));
    }

    fn expiry(&mut self, subject: &str, expiry_unix_s: u64, now_unix_s: u64, remedy: &str) {
        match expiry_unix_s.saturating_sub(now_unix_s) {
            0 => self.error("expiring-certificate", format!("{subject} has expired"), remedy),
            left @ ..EXPIRY_WARNING_S => {
                self.warning(
                    "expiring-certificate",
                    format!("{subject} expires in {}", proa_machine_api::age(left)),
                    remedy,
                );
            }
            _ => {}
        }
    }
}

/// A short list of names; `None` if there are none.
fn list<T: ToString>(names: impl IntoIterator<Item = T>) -> Option<String> {
    let names: Vec<String> = names.into_iter().map(|name| name.to_string()).collect();
    match names.len() {
        0 => None,
        1..=MAX_NAMES => Some(names.join(", ")),
        count => Some(format!("{} and {} more", names[..MAX_NAMES].join(", "), count - MAX_NAMES)),
    }
}

#[cfg(test)]
mod tests;
