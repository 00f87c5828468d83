//! People who were shut out, by name.

use std::collections::BTreeMap;

/// Where the store has them: the name follows, and the value is a time.
pub const OUT_PREFIX: &str = "/proa/shut-out/";

/// The start of the name under which a retired machine is in the list. Its machine ID follows.
pub const RETIRED_MACHINE: &str = "machine:";

/// Who was shut out, and when: no file counts that was made for him until then.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShutOut(pub BTreeMap<String, u64>);

/// Whether a name in the list is not a user's.
pub(crate) fn is_reserved(name: &str) -> bool {
    name.starts_with(RETIRED_MACHINE) || name.starts_with(crate::kept::PREFIX)
}

impl ShutOut {
    /// Reads lines of a time, in seconds since 1970, and a name. What is none is left out.
    pub fn parse(text: &str) -> Self {
        let line = |line: &str| {
            let (unix_s, name) = line.split_once(' ')?;
            Some((name.to_owned(), unix_s.parse().ok()?))
        };
        Self(text.lines().filter_map(line).collect())
    }

    /// The list that the keys and values below [`OUT_PREFIX`] make. Malformed entries are ignored, and so
    /// are names with control characters: no identity has one, and a line break would revoke a second name.
    pub fn from_entries<'a>(entries: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Self {
        let entry = |(key, value): (&[u8], &[u8])| {
            let name = std::str::from_utf8(key).ok()?.strip_prefix(OUT_PREFIX)?;
            crate::check_name(name).ok()?;
            Some((name.to_owned(), std::str::from_utf8(value).ok()?.parse().ok()?))
        };
        Self(entries.filter_map(entry).collect())
    }

    /// The lines that [`Self::parse`] reads.
    pub fn render(&self) -> String {
        self.0.iter().map(|(name, unix_s)| format!("{unix_s} {name}\n")).collect()
    }

    /// The users' names, without retired machines and the entries of [`crate::kept`].
    pub fn users(&self) -> impl Iterator<Item = &String> {
        self.0.keys().filter(|name| !is_reserved(name))
    }

    /// Whether somebody's file that was made then does not count. Of one from the future nobody knows
    /// when it was made: a clock was off.
    pub fn has(&self, name: &str, made_unix_s: u64, now_unix_s: u64) -> bool {
        self.0.get(name).is_some_and(|out_unix_s| made_unix_s <= *out_unix_s || made_unix_s > now_unix_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_a_line_break_revokes_nobody() {
        let entries =
            [("/proa/shut-out/x\n9 bob", "5"), ("/proa/shut-out/anna", "7"), ("/proa/shut-out/c", "?")];
        let out =
            ShutOut::from_entries(entries.iter().map(|(key, value)| (key.as_bytes(), value.as_bytes())));
        assert_eq!(out.render(), "7 anna\n");
    }

    #[test]
    fn a_new_file_counts_again() {
        let out = ShutOut([("anna b".to_owned(), 1_000)].into());
        assert_eq!(ShutOut::parse(&(out.render() + "nonsense\n")), out);
        #[rustfmt::skip]
        let cases = [("anna b", 999, true), ("anna b", 1_001, false), ("anna b", 2_001, true), ("anna", 1, false)];
        for (name, made, want) in cases {
            assert_eq!(out.has(name, made, 2_000), want, "{name} {made}");
        }
    }
}
