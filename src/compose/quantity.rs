//! Sizes, durations and floating-point numbers in Docker Compose's notation.

const SECOND_NS: i64 = 1_000_000_000;

/// Parses `512m`, `1.5GB` or `1 GiB` to bytes. All units are binary, and -1 means unlimited.
pub fn parse_bytes(text: &str) -> Option<i64> {
    if let Ok(bytes) = text.parse() {
        return (bytes >= -1).then_some(bytes);
    }
    let text = text.to_ascii_lowercase();
    let number = text.trim_end_matches(char::is_alphabetic);
    let exponent = match text[number.len()..].split_at_checked(1) {
        None | Some(("b", "")) => 0,
        Some((prefix, "" | "b" | "ib")) => "kmgtp".find(prefix)? + 1,
        Some(_) => return None,
    };
    let bytes = number.trim_end().parse::<f64>().ok()? * (1_u64 << (10 * exponent)) as f64;
    (0.0..i64::MAX as f64).contains(&bytes).then_some(bytes as i64)
}

/// Parses a Go duration, optionally after weeks and days, to nanoseconds.
pub fn parse_duration(text: &str) -> Option<i64> {
    let (mut rest, mut hours) = (text, 0.0);
    for (unit, unit_hours) in [('w', 168.0), ('d', 24.0)] {
        if let Some((count, after)) = rest.split_once(unit) {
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
