//! Points in time as people read them.

use time::{Date, Month, UtcDateTime};

/// The seconds since 1970 on this machine's clock, or 0 if it is set to an earlier time.
pub fn now_unix_s() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// `2026-11-28 06:50:04`, in UTC, of seconds since 1970. The last year is 9999.
pub fn utc(unix_s: u64) -> String {
    let time =
        UtcDateTime::from_unix_timestamp(unix_s.try_into().unwrap_or(i64::MAX)).unwrap_or(UtcDateTime::MAX);
    format!("{} {:02}:{:02}:{:02}", time.date(), time.hour(), time.minute(), time.second())
}

/// The days from 1970 to a date, which may be earlier; `None` if the calendar has no such date.
pub fn days(year: i64, month: i64, day: i64) -> Option<i64> {
    let month = Month::try_from(u8::try_from(month).ok()?).ok()?;
    let date = Date::from_calendar_date(year.try_into().ok()?, month, day.try_into().ok()?).ok()?;
    Some((date - UtcDateTime::UNIX_EPOCH.date()).whole_days())
}

#[cfg(test)]
mod tests {
    use super::{days, utc};

    #[test]
    fn times_are_those_of_the_calendar() {
        #[rustfmt::skip]
        let rows = [
            (0,             "1970-01-01 00:00:00"),
            (951_782_399,   "2000-02-28 23:59:59"),
            (951_782_400,   "2000-02-29 00:00:00"),
            (1_795_435_199, "2026-11-23 11:59:59"),
            (4_107_542_400, "2100-03-01 00:00:00"),
        ];
        for (unix_s, want) in rows {
            assert_eq!(utc(unix_s), want, "{unix_s}");
            let date: Vec<i64> = want[..10].split('-').map(|part| part.parse().expect("a number")).collect();
            assert_eq!(days(date[0], date[1], date[2]), Some(unix_s as i64 / 86_400), "{want}");
        }
    }
}
