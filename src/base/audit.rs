//! The audit log: one line for each change that a user makes through an API, and for refusals.
//!
//! ```text
//! audit: user="anna" role=operator op="destroy unit" object="web.service" result="ok"
//! audit: user="vera" role=viewer op="put" object="/a" refused="permission denied"
//! ```
//!
//! Callers pass names only, never values or secrets. Every field that a client controls is quoted,
//! escaped and truncated, so that a request can forge neither a line nor a field.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Longest field; a key may be as large as a request.
const MAX_FIELD_BYTES: usize = 1024;
/// Refusals that are logged for one caller in each [`WINDOW`].
const REFUSALS_PER_WINDOW: u32 = 10;
const WINDOW: Duration = Duration::from_secs(10);
/// Callers with a rate limit of their own; further ones share one.
const MAX_CALLERS: usize = 256;

static REFUSALS: Mutex<RateLimit> = Mutex::new(RateLimit(BTreeMap::new()));

/// One request, as the audit log describes it.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    /// The caller's name; empty for one that has none.
    pub user: &'a str,
    /// The caller's role, such as `operator`. Never a client's own text.
    pub role: &'a str,
    /// The operation, such as `put` or `destroy unit`.
    pub operation: &'a str,
    /// The name of the key, unit, member or group that it applies to.
    pub object: &'a [u8],
}

impl Entry<'_> {
    /// Logs a change that was made.
    pub fn changed(&self) {
        self.ended("ok");
    }

    /// Logs a change that was authorized, with its result: an error, or that the result is unknown.
    pub fn ended(&self, result: &str) {
        tracing::info!("{self} result={}", Quoted(result.as_bytes()));
    }

    /// Logs a refusal, at most ten in ten seconds for each caller. The next line that is logged for
    /// the caller counts those that were suppressed.
    pub fn refused(&self, reason: &str) {
        let caller = format!("{} {}", self.role, Quoted(self.user.as_bytes()));
        let admitted = REFUSALS.lock().unwrap_or_else(PoisonError::into_inner).admit(caller, Instant::now());
        let reason = Quoted(reason.as_bytes());
        match admitted {
            None => {}
            Some(0) => tracing::warn!("{self} refused={reason}"),
            Some(suppressed) => tracing::warn!("{self} refused={reason} suppressed={suppressed}"),
        }
    }
}

impl fmt::Display for Entry<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [user, operation, object] =
            [self.user.as_bytes(), self.operation.as_bytes(), self.object].map(Quoted);
        write!(f, "audit: user={user} role={} op={operation} object={object}", self.role)
    }
}

/// Bytes in double quotes, with escapes for quotes, unprintable characters and invalid UTF-8.
struct Quoted<'a>(&'a [u8]);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (shown, cut) = self.0.split_at(self.0.len().min(MAX_FIELD_BYTES));
        f.write_char('"')?;
        for chunk in shown.utf8_chunks() {
            for letter in chunk.valid().chars() {
                match letter {
                    '\'' => f.write_char(letter)?,
                    _ => write!(f, "{}", letter.escape_debug())?,
                }
            }
            write!(f, "{}", chunk.invalid().escape_ascii())?;
        }
        f.write_str(if cut.is_empty() { "\"" } else { "\"..." })
    }
}

/// The current window of each caller that was refused.
struct RateLimit(BTreeMap<String, Window>);

struct Window {
    start: Instant,
    logged: u32,
    suppressed: u64,
}

impl RateLimit {
    /// The number of refusals suppressed since the caller's last line; `None` to suppress this one.
    fn admit(&mut self, mut caller: String, now: Instant) -> Option<u64> {
        let is_over = |window: &Window| now.saturating_duration_since(window.start) >= WINDOW;
        if self.0.len() >= MAX_CALLERS && !self.0.contains_key(&caller) {
            self.0.retain(|_, window| !is_over(window));
            if self.0.len() >= MAX_CALLERS {
                caller.clear();
            }
        }
        let window = self.0.entry(caller).or_insert(Window { start: now, logged: 0, suppressed: 0 });
        if is_over(window) {
            (window.start, window.logged) = (now, 0);
        }
        if window.logged == REFUSALS_PER_WINDOW {
            window.suppressed += 1;
            return None;
        }
        window.logged += 1;
        Some(std::mem::take(&mut window.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_can_forge_neither_a_line_nor_a_field() {
        let object = b"a\n\x1b[2J\xff\\\xe2\x80\xae";
        let entry = Entry { user: "zoë o'n\" role=x", role: "app", operation: "put", object };
        let want = r#"audit: user="zoë o'n\" role=x" role=app op="put" object="a\n\u{1b}[2J\xff\\\u{202e}""#;
        assert_eq!(entry.to_string(), want);
        assert_eq!(Quoted(&[b'a'; 5000]).to_string(), format!("\"{}\"...", "a".repeat(MAX_FIELD_BYTES)));
    }

    #[test]
    fn a_flood_of_refusals_is_counted_and_hides_no_other_caller() {
        let (mut limit, now) = (RateLimit(BTreeMap::new()), Instant::now());
        assert_eq!((0..100).filter_map(|_| limit.admit("app".into(), now)).count(), 10);
        assert_eq!(limit.admit("vera".into(), now), Some(0));
        assert_eq!(limit.admit("app".into(), now + WINDOW), Some(90));
        let logged = (0..5000).filter_map(|number| limit.admit(number.to_string(), now)).count();
        assert!(logged <= MAX_CALLERS + 10 && limit.0.len() <= MAX_CALLERS + 1, "{logged}");
    }
}
