//! Points in time, as operators and restic write them.

use proa_base::{duration, utc};

const EXPECTED: &str =
    "expected a time such as \"2027-01-31 12:00\" (UTC), 2027-01-31T12:00:00+01:00 or \"2h ago\"";

/// A duration of Go, or a number of days such as `7d`, in seconds.
pub fn parse_duration_s(text: &str) -> Option<u64> {
    match text.strip_suffix('d') {
        Some(days) => days.parse::<u16>().ok().map(|it| u64::from(it) * 86_400),
        None => duration::parse(text).ok().map(|it| it.as_secs()),
    }
}

/// The last second that a text covers: `2027-01-31` includes that whole day, and `12:00` that whole minute.
///
/// # Errors
/// The text is no time.
pub fn parse_until(text: &str, now_unix_s: u64) -> Result<u64, String> {
    let time = match text.trim().strip_suffix(" ago") {
        Some(age) => parse_duration_s(age).map(|age_s| now_unix_s.saturating_sub(age_s)),
        None => parse_absolute(text.trim()),
    };
    time.ok_or_else(|| EXPECTED.into())
}

/// RFC 3339, in which the parts from the right may be absent.
pub fn parse_absolute(text: &str) -> Option<u64> {
    let text = text.trim_end_matches(" UTC").trim_end_matches('Z');
    let (date, clock) = text.split_once([' ', 'T']).unwrap_or((text, "23:59"));
    let (clock, zone) = clock.split_at(clock.find(['+', '-']).unwrap_or(clock.len()));
    let numbers = |text: &str, separator: char| -> Option<Vec<i64>> {
        text.split(separator).map(|it| it.parse::<u16>().ok().map(i64::from)).collect()
    };
    let [year @ 1970..=9999, month @ 1..=12, day @ 1..=31] = numbers(date, '-')?[..] else { return None };
    let second_of_day = match numbers(clock.split('.').next()?.trim(), ':')?[..] {
        [hour @ ..24, minute @ ..60] => hour * 3600 + minute * 60 + 59,
        [hour @ ..24, minute @ ..60, second @ ..60] => hour * 3600 + minute * 60 + second,
        _ => return None,
    };
    let offset_s = match zone.split_at_checked(1) {
        None => 0,
        Some((sign, offset)) => match numbers(offset, ':')?[..] {
            [hours @ ..24, minutes @ ..60] => {
                (hours * 3600 + minutes * 60) * if sign == "-" { -1 } else { 1 }
            }
            _ => return None,
        },
    };
    u64::try_from(utc::days(year, month, day)? * 86_400 + second_of_day - offset_s).ok()
}

/// Such as `2027-01-31 12:00:00 UTC (3 h old)`.
pub fn describe(time_unix_s: u64, now_unix_s: u64) -> String {
    format!(
        "{} UTC ({} old)",
        utc::utc(time_unix_s),
        proa_machine_api::age(now_unix_s.saturating_sub(time_unix_s))
    )
}
