//! Values that may be out of date or incomplete, so that a report cannot show either as a fact.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The knowledge of a value that is read from elsewhere.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "lowercase")]
pub enum Known<T> {
    /// The last read has succeeded.
    Current {
        /// Its result.
        value: T,
        /// Its time.
        time_unix_s: u64,
    },
    /// An earlier read has succeeded.
    Stale {
        /// Its result.
        value: T,
        /// Its time.
        time_unix_s: u64,
        /// The reason why there is no later one.
        cause: String,
    },
    /// No read has succeeded.
    Unavailable {
        /// The reason.
        cause: String,
    },
}

impl<T> Default for Known<T> {
    fn default() -> Self {
        Self::Unavailable { cause: "it has not been read yet".to_owned() }
    }
}

impl<T> Known<T> {
    /// Takes the result of a read. A failure keeps the earlier value, as a stale one.
    pub fn update(&mut self, result: Result<T, impl fmt::Display>, now_unix_s: u64) {
        *self = match (result, std::mem::take(self)) {
            (Ok(value), _) => Self::Current { value, time_unix_s: now_unix_s },
            (Err(error), Self::Unavailable { .. }) => Self::Unavailable { cause: error.to_string() },
            (Err(error), Self::Current { value, time_unix_s } | Self::Stale { value, time_unix_s, .. }) => {
                Self::Stale { value, time_unix_s, cause: error.to_string() }
            }
        };
    }

    /// Makes a value stale that is older than `max_age_s`, as while a read hangs. Returns whether it was.
    pub fn expire(&mut self, max_age_s: u64, now_unix_s: u64) -> bool {
        let is_old =
            matches!(self, Self::Current { time_unix_s, .. } if *time_unix_s + max_age_s <= now_unix_s);
        if is_old {
            self.update(Err("the cluster does not respond"), now_unix_s);
        }
        is_old
    }

    /// The value if it is current, and otherwise the cause.
    ///
    /// # Errors
    /// It is stale or unavailable.
    pub fn current(&self) -> Result<&T, &str> {
        match self {
            Self::Current { value, .. } => Ok(value),
            Self::Stale { cause, .. } | Self::Unavailable { cause } => Err(cause),
        }
    }

    /// The last value, whatever its age.
    pub fn last(&self) -> Option<&T> {
        match self {
            Self::Current { value, .. } | Self::Stale { value, .. } => Some(value),
            Self::Unavailable { .. } => None,
        }
    }

    /// Something that is derived from the value, and so is known as well as that.
    pub fn map<U>(&self, derive: impl FnOnce(&T) -> U) -> Known<U> {
        match self {
            Self::Current { value, time_unix_s } => {
                Known::Current { value: derive(value), time_unix_s: *time_unix_s }
            }
            Self::Stale { value, time_unix_s, cause } => {
                Known::Stale { value: derive(value), time_unix_s: *time_unix_s, cause: cause.clone() }
            }
            Self::Unavailable { cause } => Known::Unavailable { cause: cause.clone() },
        }
    }
}

/// A part that a result lacks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Gap {
    /// The part, such as `the log of machine 4f1d7c02`.
    pub what: String,
    /// The reason.
    pub cause: String,
}

impl Gap {
    /// The gap that an error leaves.
    pub fn new(what: impl Into<String>, cause: impl fmt::Display) -> Self {
        Self { what: what.into(), cause: cause.to_string() }
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&crate::text::printable(&format!("cannot read {}: {}", self.what, self.cause)))
    }
}

/// A result from several sources, of which some may have failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partial<T> {
    /// The part that was read.
    pub value: T,
    /// The rest.
    pub gaps: Vec<Gap>,
}

impl<T> Partial<T> {
    /// Adds what one source has returned, or its gap.
    pub fn add<I>(
        &mut self,
        what: impl Into<String>,
        result: Result<impl IntoIterator<Item = I>, impl fmt::Display>,
    ) where
        T: Extend<I>,
    {
        match result {
            Ok(items) => self.value.extend(items),
            Err(error) => self.gaps.push(Gap::new(what, error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_current_only_while_reads_succeed() {
        let mut known = Known::default();
        known.update(Err("down"), 1);
        assert_eq!((known.current(), known.last()), (Err("down"), None));
        known.update(Ok::<_, &str>(7), 2);
        assert!(!known.expire(10, 11) && known.current() == Ok(&7));
        assert!(known.expire(10, 12) && !known.expire(10, 13));
        known.update(Err("refused"), 20);
        assert_eq!(
            known.map(|it| it + 1),
            Known::Stale { value: 8, time_unix_s: 2, cause: "refused".into() }
        );
    }
}
