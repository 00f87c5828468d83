//! The file in which a machine keeps its cluster's key.
//!
//! The machine's own key comes first. Behind it, on lines of their own or parted by commas,
//! there may be keys that are believed as well, and the word `open`: machines without a key
//! are believed, too. So a cluster goes from one key to the next, and from none to its first,
//! while it runs.

use std::str::FromStr;

use crate::{BadKey, ClusterKey};

/// The word for those without a key.
const OPEN: &str = "open";

/// The keys that a machine goes by.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    /// The one that it shows itself by.
    pub own: ClusterKey,
    /// Those that it believes as well.
    pub others: Vec<ClusterKey>,
    /// Whether it believes machines that have none.
    pub takes_open: bool,
}

/// A file that holds something else.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadFile {
    /// Nothing at all.
    #[error("no cluster key found; create one with `proa-key generate`")]
    Empty,
    /// Something that is none.
    #[error("key {number}: {source}")]
    Key {
        /// Which one, from 1.
        number: usize,
        /// What is wrong with it.
        source: BadKey,
    },
}

impl Keys {
    /// One key, and nobody else.
    pub fn new(own: ClusterKey) -> Self {
        Self { own, others: Vec::new(), takes_open: false }
    }

    /// All that are believed, the machine's own first.
    pub fn all(&self) -> impl Iterator<Item = &ClusterKey> {
        std::iter::once(&self.own).chain(&self.others)
    }

    /// These keys together with all of `other`.
    #[must_use]
    pub fn including(&self, other: Option<&Self>) -> Self {
        let added = other.into_iter().flat_map(Self::all).filter(|key| self.all().all(|own| own != *key));
        Self { others: self.others.iter().chain(added).cloned().collect(), ..self.clone() }
    }

    /// What tells them from others, and says nothing of them.
    pub fn names(&self) -> String {
        let mut names: Vec<String> = self.all().map(ClusterKey::cluster).collect();
        names.extend(self.takes_open.then(|| OPEN.to_owned()));
        names.join(",")
    }

    /// The file's text.
    pub fn render(&self) -> String {
        let mut lines: Vec<String> = self.all().map(ClusterKey::reveal).collect();
        lines.extend(self.takes_open.then(|| OPEN.to_owned()));
        lines.join("\n") + "\n"
    }
}

impl FromStr for Keys {
    type Err = BadFile;

    fn from_str(text: &str) -> Result<Self, BadFile> {
        let mut found = Vec::new();
        let mut takes_open = false;
        // Some editors begin a file with this mark.
        let text = text.trim_start_matches('\u{feff}');
        let words = text.split(['\n', ',']).map(str::trim).filter(|word| !word.is_empty());
        for (number, word) in (1..).zip(words) {
            match word {
                OPEN if !found.is_empty() => takes_open = true,
                key => found.push(key.parse().map_err(|source| BadFile::Key { number, source })?),
            }
        }
        let mut found = found.into_iter();
        let own = found.next().ok_or(BadFile::Empty)?;
        Ok(Self { own, others: found.collect(), takes_open })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_as_it_was_written() {
        let [own, other] = [1, 2].map(|byte| ClusterKey::from_random([byte; 16]));
        for (others, takes_open) in [(vec![], false), (vec![], true), (vec![other], true)] {
            let keys = Keys { own: own.clone(), others, takes_open };
            assert_eq!(keys.render().parse(), Ok(keys));
        }
    }

    #[test]
    fn a_file_is_read_as_editors_write_it() {
        let own = ClusterKey::from_random([1; 16]);
        let key = own.reveal();
        for text in [format!("\u{feff}{key}\r\n\r\n"), format!("  {}\t", key.replace('-', " "))] {
            assert_eq!(text.parse(), Ok(Keys::new(own.clone())), "{text:?}");
        }
    }

    #[test]
    fn a_file_without_a_key_opens_nothing() {
        let key = ClusterKey::from_random([1; 16]).reveal();
        let bad = |number| BadFile::Key { number, source: BadKey };
        let slip = format!("{key},opne");
        let cases =
            [("", BadFile::Empty), ("\u{feff}\r\n", BadFile::Empty), ("open\n", bad(1)), (&slip, bad(2))];
        for (text, want) in cases {
            assert_eq!(text.parse::<Keys>(), Err(want), "{text:?}");
        }
    }
}
