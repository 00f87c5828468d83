//! The projects to which an identity or a grant is limited.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The length of a DNS label.
const MAX_NAME_BYTES: usize = 63;
/// The patterns of one identity, which are part of its certificate.
const MAX_PATTERNS: usize = 32;

/// A project's name, or the start of names followed by `*`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Pattern(String);

/// One or more patterns. The text form is comma-separated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Projects(Vec<Pattern>);

/// Whether Compose accepts this name for a project. Unit files can give stacks other names, which no pattern matches.
pub fn is_name(text: &str) -> bool {
    let is_letter = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit();
    text.starts_with(is_letter) && text.chars().all(|it| is_letter(it) || "-_".contains(it))
}

impl Pattern {
    /// Whether it includes a project.
    pub fn matches(&self, project: &str) -> bool {
        is_name(project) && self.0.strip_suffix('*').map_or(self.0 == project, |it| project.starts_with(it))
    }

    /// Whether some project matches both.
    pub fn overlaps(&self, other: &Self) -> bool {
        let includes =
            |outer: &Self, inner: &Self| outer.0.strip_suffix('*').is_some_and(|it| inner.0.starts_with(it));
        self == other || includes(self, other) || includes(other, self)
    }
}

impl Projects {
    /// Whether they include a project.
    pub fn contains(&self, project: &str) -> bool {
        self.0.iter().any(|it| it.matches(project))
    }

    /// The patterns.
    pub fn patterns(&self) -> &[Pattern] {
        &self.0
    }
}

impl TryFrom<String> for Pattern {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match text.len() <= MAX_NAME_BYTES
            && (text == "*" || is_name(text.strip_suffix('*').unwrap_or(&text)))
        {
            true => Ok(Self(text)),
            false => Err(format!(
                "invalid project {:?}: expected up to {MAX_NAME_BYTES} lowercase letters, digits, '-' and '_', \
                 optionally followed by '*'",
                format!("{text:.70}")
            )),
        }
    }
}

impl FromStr for Pattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        text.to_owned().try_into()
    }
}

impl FromStr for Projects {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let patterns: Vec<Pattern> = text.split(',').map(|it| it.trim().parse()).collect::<Result<_, _>>()?;
        match patterns.len() {
            ..=MAX_PATTERNS => Ok(Self(patterns)),
            count => Err(format!("{count} projects are too many; expected at most {MAX_PATTERNS} patterns")),
        }
    }
}

impl TryFrom<String> for Projects {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Projects> for String {
    fn from(projects: Projects) -> Self {
        projects.to_string()
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Display for Projects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&Vec::from_iter(self.0.iter().map(|it| it.0.as_str())).join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_whole_names_or_their_start() {
        #[rustfmt::skip]
        let rows = [
            ("shop",         "shop",         Some(true)),
            ("shop",         "shop-a",       Some(false)),
            ("shop-*",       "shop",         Some(false)),
            ("blog, shop-*", "shop-staging", Some(true)),
            ("shop*",        "shop.2",       Some(false)),
            ("*",            "Shop",         Some(false)),
            ("*",            "",             Some(false)),
            ("",             "shop",         None),
            ("shop,",        "shop",         None),
            ("*-shop",       "a-shop",       None),
            ("shop/..",      "shop",         None),
            ("shop:x",       "shop",         None),
        ];
        for (patterns, project, want) in rows {
            assert_eq!(
                patterns.parse().ok().map(|it: Projects| it.contains(project)),
                want,
                "{patterns} {project}"
            );
        }
    }

    #[test]
    fn mutated_patterns_are_refused_or_read_back() {
        proa_test_mutation::check_text(2000, &["shop-*,blog_1,*"], |text| {
            let parsed = text.parse::<Projects>();
            parsed.inspect(|it| assert_eq!(it.to_string().parse().as_ref(), Ok(it))).is_ok()
        });
    }
}
