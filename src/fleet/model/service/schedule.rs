//! Jobs that run at the times of a cron expression, in UTC.
//!
//! The leader begins a run by setting [`Runs::is_active`] in a guarded transaction, so a change of leader neither
//! repeats nor loses one. The planner then runs the job as any other, and clears the flag.

use chrono::DateTime;
use croner::parser::{CronParser, Seconds, Year};
use serde::{Deserialize, Serialize};

use super::catalog::Catalog;
use super::commands::write_service;
use super::plan::Step;
use super::records::{Failure, ServiceRecord};
use super::spec::Spec;

const MAX_EXPRESSION_BYTES: usize = 200;
/// The difference between two leaders' clocks beyond which a stored time is not trusted.
const MAX_SKEW_S: u64 = 3600;

/// The state of a scheduled job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Runs {
    /// The expression that `next_unix_s` is derived from.
    pub schedule: String,
    /// The time of the next run.
    pub next_unix_s: u64,
    /// Whether a run is in progress.
    pub is_active: bool,
    /// The start of the last run.
    pub started_unix_s: Option<u64>,
    /// The failure of the last run that has ended.
    pub failure: Option<Failure>,
}

/// The first time of an expression after `unix_s`.
///
/// # Errors
/// The expression is invalid, or matches no date.
pub fn next(expression: &str, unix_s: u64) -> Result<u64, String> {
    // "Sloppy" ranges are steps without an end, such as `5/20`.
    let parser =
        CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed).sloppy_ranges(true).build();
    let find = || {
        let cron = parser.parse(Some(expression).filter(|it| it.len() <= MAX_EXPRESSION_BYTES)?).ok()?;
        let after = DateTime::from_timestamp(unix_s.try_into().ok()?, 0)?;
        cron.find_next_occurrence(&after, false).ok()?.timestamp().try_into().ok()
    };
    find().ok_or_else(|| {
        "invalid schedule: expected MINUTE HOUR DAY MONTH WEEKDAY with a date that exists, such as \"30 3 * * *\", or @daily".into()
    })
}

pub(super) fn validate(spec: &Spec) -> Result<(), String> {
    match &spec.schedule {
        Some(_) if !spec.job => Err("only a job can have a schedule".into()),
        Some(expression) => next(expression, 0).map(drop),
        None => Ok(()),
    }
}

/// The steps that begin the runs that are due. Times that were missed cause one run, and a time at which the
/// previous run has not ended causes none.
pub fn steps(catalog: &Catalog, now_unix_s: u64) -> Vec<Step> {
    let steps = catalog.services.iter().filter(|(_, it)| !it.removing).filter_map(|(name, record)| {
        let schedule = catalog.target(name)?.spec.schedule.as_ref()?;
        let mut runs = record.runs.clone().unwrap_or_default();
        let is_valid =
            runs.schedule == *schedule && runs.next_unix_s <= next(schedule, now_unix_s + MAX_SKEW_S).ok()?;
        if is_valid && now_unix_s < runs.next_unix_s {
            return None;
        }
        (runs.schedule, runs.next_unix_s) = (schedule.clone(), next(schedule, now_unix_s).ok()?);
        let mut events = Vec::new();
        if is_valid && runs.is_active {
            events.push(format!("service {name}: skipping a run, because the previous one has not ended"));
        } else if is_valid && record.replicas > 0 {
            (runs.is_active, runs.started_unix_s) = (true, Some(now_unix_s));
            events.push(format!("service {name}: starting a scheduled run"));
        }
        let record = ServiceRecord { runs: Some(runs), ..record.record.clone() };
        Some(Step { txn: write_service(catalog, name, record, None), events })
    });
    steps.collect()
}

#[cfg(test)]
mod tests {
    use super::next;

    #[test]
    fn expressions_mean_what_they_mean_to_cron() {
        const FRIDAY: u64 = 1_798_761_600; // 2027-01-01 00:00:00
        #[rustfmt::skip]
        let cases = [
            ("* * * * *",     Some(60)),
            ("30 3 * * *",    Some(3 * 3600 + 1800)),
            ("@daily",        Some(86_400)),
            ("0 0 * * 7",     Some(2 * 86_400)),
            ("0 0 15 * MON",  Some(3 * 86_400)),
            ("*/20 1 * * *",  Some(3600)),
            ("5/20 * * * *",  Some(300)),
            ("0 0 30 2 *",    None),
            ("* * * * * *",   None),
            ("*/0 * * * *",   None),
            ("61 * * * *",    None),
            ("",              None),
        ];
        for (expression, want) in cases {
            assert_eq!(next(expression, FRIDAY).ok().map(|it| it - FRIDAY), want, "{expression}");
        }
    }
}
