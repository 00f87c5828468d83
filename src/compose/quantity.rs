//! Sizes, durations and floating-point numbers in Docker Compose's notation.

const SECOND_NS: i64 = 1_000_000_000;

/// Parses `512m`, `1.5GB` or `1 GiB` to bytes. All units are binary, and -1 means unlimited.
pub fn parse_bytes(text: &str) -> Option<i64> {
    if let Ok(bytes) = text.parse() {
        return (bytes >= -1).then_some(bytes);
    }
    let text = text.to_ascii_lowercase();
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let exponent = match &text.as_bytes()[number.len()..] {
        [] | [b'b'] => 0,
        [prefix] | [prefix, b'b'] | [prefix, b'i', b'b'] => "kmgtp".find(char::from(*prefix))? + 1,
        _ => return None,
    };
    let bytes = number.trim_ascii_end().parse::<f64>().ok()? * (1_u64 << (10 * exponent)) as f64;
    (0.0..i64::MAX as f64).contains(&bytes).then_some(bytes as i64)
}

/// Parses a Go duration, optionally after weeks and days, to nanoseconds.
pub fn parse_duration(text: &str) -> Option<i64> {
    let (mut rest, mut hours) = (text, 0.0);
    for (unit, unit_hours) in [('w', 168.0), ('d', 24.0)] {
        if let Some((count, after)) = rest.split_once(unit) {
            // `parse` alone would also accept a sign and an exponent.
            if !count.chars().all(|c| c.is_ascii_digit() || c == '.') {
                return None;
            }
            hours += count.parse::<f64>().ok()? * unit_hours;
            rest = after;
        }
    }
    let text = if rest == text { text.to_owned() } else { format!("{hours}h{rest}") };
    proa_base::duration::parse(&text).ok()?.as_nanos().try_into().ok()
}

/// Formats nanoseconds as Go does: `100ms`, `1m30s`, `1h0m0s`.
pub fn format_duration(ns: i64) -> String {
    let minutes = ns / (60 * SECOND_NS);
    let seconds = (ns % (60 * SECOND_NS)) as f64 / 1e9;
    match (ns, minutes) {
        (1..1_000, _) => format!("{ns}ns"),
        (1_000..1_000_000, _) => format!("{}µs", ns as f64 / 1e3),
        (1_000_000..SECOND_NS, _) => format!("{}ms", ns as f64 / 1e6),
        (_, 0) => format!("{seconds}s"),
        (_, 1..60) => format!("{minutes}m{seconds}s"),
        _ => format!("{}h{}m{seconds}s", minutes / 60, minutes % 60),
    }
}

/// Formats a number as Go's `%g` does.
pub fn format_float(value: f64) -> String {
    let scientific = format!("{value:e}");
    match scientific.split_once('e').map(|(digits, exponent)| (digits, exponent.parse::<i32>())) {
        Some((digits, Ok(exponent @ (..-4 | 6..)))) => format!("{digits}e{exponent:+03}"),
        _ => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_part_of_a_quantity_is_ignored() {
        for text in ["512м", "512мб", "512Мb", "512mб", "1ｇ", "1兆", "1\u{212a}", "1\u{a0}m", "1x", "1bb"]
        {
            assert_eq!(parse_bytes(text), None, "{text}");
        }
        assert_eq!(["2", "2B", "2k", "2kB", "2 KiB"].map(parse_bytes), [2, 2, 2048, 2048, 2048].map(Some));
        for text in ["5с", "1dд", "1w-1d", "1e1d"] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
        assert_eq!(parse_duration("1w1.5d1h"), Some(205 * 3600 * SECOND_NS));
    }
}
