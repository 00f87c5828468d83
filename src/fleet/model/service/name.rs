//! Names of services, stacks and secrets.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// Leaves room for `@`, an instance number and `.service` in a unit name of 255 bytes.
const MAX_NAME_BYTES: usize = 200;

/// A name that is safe in a unit name, a store key, a file name and a command line.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Name(String);

/// A text that is not a valid [`Name`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid name {0:?}: expected a letter or digit followed by letters, digits, '-', '_' or '.', \
     at most {MAX_NAME_BYTES} in total"
)]
pub struct BadName(String);

impl Name {
    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The word with which a stack's name and those of all its services start.
pub fn first_word(name: &str) -> &str {
    name.split('-').next().unwrap_or_default()
}

impl FromStr for Name {
    type Err = BadName;

    fn from_str(text: &str) -> Result<Self, BadName> {
        let is_valid = text.len() <= MAX_NAME_BYTES
            && text.starts_with(|first: char| first.is_ascii_alphanumeric())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        if is_valid { Ok(Self(text.to_owned())) } else { Err(BadName(text.chars().take(60).collect())) }
    }
}

impl TryFrom<String> for Name {
    type Error = BadName;

    fn try_from(text: String) -> Result<Self, BadName> {
        text.parse()
    }
}

impl From<Name> for String {
    fn from(name: Name) -> Self {
        name.0
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}
