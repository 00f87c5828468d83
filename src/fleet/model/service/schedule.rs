//! Jobs that run at the times of a cron expression, in UTC unless it starts with `CRON_TZ=ZONE`.
//!
//! The leader begins a run by setting [`Runs::is_active`] in a guarded transaction, so a change of leader neither
//! repeats nor loses one. The planner then runs the job as any other, and clears the flag.

use croner::parser::{CronParser, Seconds, Year};
pub use jiff::tz::TimeZoneDatabase as Zones;
use jiff::{Timestamp, tz::TimeZone};
use serde::{Deserialize, Serialize};

use super::catalog::Catalog;
use super::commands::write_service;
use super::plan::Step;
use super::records::{Failure, ServiceRecord};
use super::spec::Spec;

const ZONE_PREFIX: &str = "CRON_TZ=";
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
    /// The times that have passed during that run.
    #[serde(skip_serializing_if = "super::is_default")]
    pub skipped: u32,
    /// The failure of the last run that has ended.
    pub failure: Option<Failure>,
}

/// The time zones of this machine.
pub fn zones() -> &'static Zones {
    jiff::tz::db()
}

/// An expression whose times are those of a zone, such as `Europe/Berlin`.
pub fn in_zone(expression: &str, zone: &str) -> String {
    format!("{ZONE_PREFIX}{zone} {expression}")
}

/// An expression's zone, if it has one, and the rest.
pub fn split_zone(expression: &str) -> (Option<&str>, &str) {
    let zoned = expression.strip_prefix(ZONE_PREFIX).and_then(|it| it.split_once(' '));
    zoned.map_or((None, expression), |(zone, rest)| (Some(zone), rest))
}

/// Checks an expression, apart from the name of its zone.
///
/// # Errors
/// It is invalid, or matches no date.
pub fn check(expression: &str) -> Result<(), String> {
    next(split_zone(expression).1, 0, &Zones::none()).map(drop)
}

/// The first time of an expression after `unix_s`.
///
/// # Errors
/// The expression is invalid or matches no date, or its zone is unknown.
pub fn next(expression: &str, unix_s: u64, zones: &Zones) -> Result<u64, String> {
    let (zone, expression) = split_zone(expression);
    let unknown = |name: &str| format!("unknown time zone {name:.64}: expected a name such as Europe/Berlin");
    let zone = zone.map_or(Ok(TimeZone::UTC), |name| zones.get(name).map_err(|_| unknown(name)))?;
    // "Sloppy" ranges are steps without an end, such as `5/20`.
    let parser =
        CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed).sloppy_ranges(true).build();
    let find = || {
        let cron = parser.parse(Some(expression).filter(|it| it.len() <= MAX_EXPRESSION_BYTES)?).ok()?;
        let after = Timestamp::from_second(unix_s.try_into().ok()?).ok()?.to_zoned_datetime(zone);
        cron.find_next_occurrence(&after, false).ok()?.timestamp().as_second().try_into().ok()
    };
    find().ok_or_else(|| {
        "invalid schedule: expected MINUTE HOUR DAY MONTH WEEKDAY with a date that exists, such as \"30 3 * * *\", or @daily".into()
    })
}

pub(super) fn validate(spec: &Spec) -> Result<(), String> {
    match &spec.schedule {
        Some(_) if !spec.job => Err("only a job can have a schedule".into()),
        Some(expression) => check(expression),
        None => Ok(()),
    }
}

/// The steps that begin the runs that are due. Times that were missed cause one run, and a time at which the
/// previous run has not ended causes none.
pub fn steps(catalog: &Catalog, now_unix_s: u64, zones: &Zones) -> Vec<Step> {
    let steps = catalog.services.iter().filter(|(_, it)| !it.removing).filter_map(|(name, record)| {
        let schedule = catalog.target(name)?.spec.schedule.as_ref()?;
        let mut runs = record.runs.clone().unwrap_or_default();
        let is_valid = runs.schedule == *schedule
            && runs.next_unix_s <= next(schedule, now_unix_s + MAX_SKEW_S, zones).ok()?;
        if is_valid && now_unix_s < runs.next_unix_s {
            return None;
        }
        (runs.schedule, runs.next_unix_s) = (schedule.clone(), next(schedule, now_unix_s, zones).ok()?);
        let mut events = Vec::new();
        if is_valid && runs.is_active {
            runs.skipped = runs.skipped.saturating_add(1);
            events.push(format!("service {name}: skipping a run, because the previous one has not ended"));
        } else if is_valid && record.replicas > 0 {
            (runs.is_active, runs.started_unix_s, runs.skipped) = (true, Some(now_unix_s), 0);
            events.push(format!("service {name}: starting a scheduled run"));
        }
        let record = ServiceRecord { runs: Some(runs), ..record.record.clone() };
        Some(Step { txn: write_service(catalog, name, record, None), events })
    });
    steps.collect()
}

#[cfg(test)]
mod tests {
    use super::{Zones, next};

    #[test]
    fn a_daily_job_runs_once_on_the_days_when_the_clocks_change() {
        let zones = Zones::from_dir("/usr/share/zoneinfo").expect("tzdata is installed");
        let runs = |after: &str| {
            let mut unix_s = after.parse::<jiff::Timestamp>().expect("a time").as_second() as u64;
            [(); 2].map(|()| {
                unix_s = next("CRON_TZ=Europe/Berlin 30 2 * * *", unix_s, &zones).expect("a run");
                proa_base::utc::utc(unix_s)
            })
        };
        assert_eq!(runs("2027-03-27T12:00:00Z"), ["2027-03-28 01:00:00", "2027-03-29 00:30:00"]);
        assert_eq!(runs("2027-10-30T12:00:00Z"), ["2027-10-31 00:30:00", "2027-11-01 01:30:00"]);
        assert!(
            next("CRON_TZ=Mars/Olympus @daily", 0, &zones).is_err_and(|it| it.contains("unknown time zone"))
        );
    }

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
            assert_eq!(
                next(expression, FRIDAY, &Zones::none()).ok().map(|it| it - FRIDAY),
                want,
                "{expression}"
            );
        }
    }
}
