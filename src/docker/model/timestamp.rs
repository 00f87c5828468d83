//! Durations and points in time as Docker and systemd write them. A time is a duration since 1970.

use std::time::Duration;

/// Parses `1h30m`, `1min30s` or `1.5s`.
pub fn duration(mut text: &str) -> Option<Duration> {
    let mut seconds = 0.0;
    loop {
        let (number, rest) = text.split_at(text.find(char::is_alphabetic)?);
        let (unit, rest) = rest.split_at(rest.find(|c: char| !c.is_alphabetic()).unwrap_or(rest.len()));
        let units = [
            ("us", 1e-6),
            ("ms", 1e-3),
            ("s", 1.0),
            ("m", 60.0),
            ("min", 60.0),
            ("h", 3600.0),
            ("d", 86400.0),
        ];
        seconds += number.parse::<f64>().ok()? * units.iter().find(|(name, _)| *name == unit)?.1;
        if rest.is_empty() {
            return Duration::try_from_secs_f64(seconds).ok();
        }
        text = rest;
    }
}

/// Parses decimal seconds without losing nanoseconds.
fn seconds(text: &str) -> Option<Duration> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    Some(Duration::new(whole.parse().ok()?, format!("{fraction:0<9.9}").parse().ok()?))
}

/// Parses RFC 3339. Trailing parts may be missing; the default zone is `local_offset_s` east of UTC.
pub fn rfc3339(text: &str, local_offset_s: i64) -> Option<Duration> {
    let number = |text: &str, max: u16| text.parse::<u16>().ok().filter(|n| *n <= max).map(i64::from);
    let (date, rest) = text.split_at_checked(10)?;
    let mut date = date.split('-');
    let (year, month, day) =
        (number(date.next()?, 9999)?, number(date.next()?, 12)?, number(date.next()?, 31)?);
    let (time, zone) = rest.split_at(rest.find(['Z', '+', '-']).unwrap_or(rest.len()));
    let offset_s = match zone {
        "" => local_offset_s,
        "Z" => 0,
        _ => {
            let (hours, minutes) = zone[1..].split_once(':')?;
            (number(hours, 23)? * 60 + number(minutes, 59)?) * if zone.starts_with('-') { -60 } else { 60 }
        }
    };
    let mut time = if time.is_empty() { "0" } else { time.strip_prefix('T')? }.splitn(3, ':');
    let mut next = || time.next().unwrap_or("0");
    let minutes = number(next(), 23)? * 60 + number(next(), 59)?;
    // With years that start in March, the leap day is the last one.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let days = year * 365 + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day - 719_469;
    let whole = u64::try_from(days * 86_400 + minutes * 60 - offset_s).unwrap_or(0);
    Duration::from_secs(whole).checked_add(seconds(next())?)
}

/// Parses the value of `--since` or `--until`: a Unix time, a date or a duration before `now`.
pub fn parse(text: &str, now: Duration, local_offset_s: i64) -> Option<Duration> {
    let relative = || duration(text).map(|ago| now.saturating_sub(ago));
    seconds(text).or_else(|| rfc3339(text, local_offset_s)).or_else(relative)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_a_time_is_parsed() {
        #[rustfmt::skip]
        let cases = [
            ("12.5",                      Some(12_500)),
            ("1min30s",                   Some(10_000)),
            ("2024-02-29T12:00:01.25Z",   Some(1_709_208_001_250)),
            ("2024-02-29T06:30:00-05:30", Some(1_709_208_000_000)),
            ("1970-01-02",                Some(82_800_000)),
            ("2024-13-01",                None),
            ("infinity",                  None),
            ("",                          None),
        ];
        for (text, want) in cases {
            assert_eq!(
                parse(text, Duration::from_secs(100), 3600),
                want.map(Duration::from_millis),
                "{text}"
            );
        }
    }
}
