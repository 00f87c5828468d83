//! systemd unit files: reading, writing, hashing, and as options of the API.
//!
//! A unit file is a list of options in the order they were written. Comments,
//! empty lines and empty sections carry no meaning and are not kept. The text
//! written back groups options by section, which is what its hash is taken of.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};

/// Largest unit file in bytes. The largest real ones have some 10 KiB; 256 KiB
/// is far from the 1.5 MiB that etcd takes in one request.
pub const MAX_UNIT_FILE_BYTES: usize = 256 * 1024;

/// Most options in one unit file: 4096, one for every 64 bytes of the largest
/// file.
pub const MAX_OPTIONS: usize = 4096;

/// One `name=value` line under a `[section]`; also an option of the HTTP API.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UnitOption {
    /// Section, without brackets.
    #[serde(default)]
    pub section: String,
    /// Name, left of the `=`.
    #[serde(default)]
    pub name: String,
    /// Value; may be empty (systemd resets a list with that). It may go on over several lines, with a
    /// backslash at the end of each but the last.
    #[serde(default)]
    pub value: String,
}

/// A unit file that can be written back without loss.
///
/// Every section is non-empty and without `]`; names are non-empty, without
/// `=`; neither names nor values have white space around them, line breaks or an
/// unescaped backslash at the end of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnitFile {
    options: Vec<UnitOption>,
    /// Values that were written over several lines, as they were written, by the place of their option.
    folded: BTreeMap<usize, String>,
}

/// Why a text or a list of options is not a unit file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{place}: {what}; {right}")]
pub struct UnitFileError {
    /// Where.
    pub place: Place,
    /// What is wrong there.
    pub what: String,
    /// What would be right.
    pub right: &'static str,
}

/// A place in a unit file or in a list of options, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// The file as a whole.
    Whole,
    /// A line of the text.
    Line(usize),
    /// An option of the list.
    Option(usize),
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Whole => f.write_str("unit file"),
            Self::Line(line) => write!(f, "line {line}"),
            Self::Option(number) => write!(f, "option {number}"),
        }
    }
}

fn bad(place: Place, what: impl Into<String>, right: &'static str) -> UnitFileError {
    UnitFileError { place, what: what.into(), right }
}

impl UnitFile {
    /// Reads a unit file.
    ///
    /// An unescaped backslash at the end of a line joins it with the next one by a space;
    /// comment lines in between are skipped, as systemd does (systemd.syntax(7)).
    /// So are words before the first section, unless they look like an option.
    ///
    /// # Errors
    /// The first line that has no meaning: options outside of a section, lines
    /// without `=`, broken section headers; a file without any option; files
    /// over [`MAX_UNIT_FILE_BYTES`] or [`MAX_OPTIONS`].
    pub fn parse(text: &str) -> Result<Self, UnitFileError> {
        Self::parse_with(text, ends_in_unescaped_backslash)
    }

    /// Reads the output of [`Self::render`], from the registry or the units directory.
    ///
    /// Earlier releases continued a line after an escaped backslash too, and the hashes under which
    /// they stored units depend on that. `render` puts a space after such a backslash, so a text
    /// of either release gets the hash that its writer computed.
    ///
    /// # Errors
    /// As [`Self::parse`].
    pub fn parse_stored(text: &str) -> Result<Self, UnitFileError> {
        Self::parse_with(text, ends_in_backslash)
    }

    fn parse_with(text: &str, continues: fn(&str) -> bool) -> Result<Self, UnitFileError> {
        check_size(text.len())?;
        let mut options = Vec::new();
        let mut folded = BTreeMap::new();
        let mut section: Option<&str> = None;
        // Editors on other systems leave a byte order mark at the start.
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        let mut lines = text.split('\n').map(without_cr).enumerate();
        while let Some((index, first)) = lines.next() {
            let place = Place::Line(index + 1);
            let line = first.trim();
            if line.is_empty() || is_comment(line) {
                continue;
            }
            if line.starts_with('[') {
                section = Some(section_name(line, place)?);
                continue;
            }
            if section.is_none() && !line.contains('=') {
                continue;
            }
            let Some(section) = section else {
                let what = format!("{} is outside any section", quoted(line));
                return Err(bad(place, what, "start with a section such as [Service]"));
            };
            if !continues(first)
                && let Some((name, value)) = first.split_once('=')
            {
                options.push(option(place, section, name, value)?);
                continue;
            }
            let Folded { joined, written } = join_continued(first, &mut lines, continues);
            let Some((name, value)) = joined.split_once('=') else {
                let what = format!("{} is not an option", quoted(line));
                return Err(bad(place, what, "options have the form Name=value"));
            };
            let option = option(place, section, name, value)?;
            let written = written.split_once('=').map_or("", |(_, value)| value);
            folded.extend(as_folded(written, &option.value).map(|written| (options.len(), written)));
            options.push(option);
        }
        Self::checked(options, folded)
    }

    /// The unit file made of the options of an API request.
    ///
    /// # Errors
    /// The first option that could not be written to a file and read back.
    pub fn from_options(options: &[UnitOption]) -> Result<Self, UnitFileError> {
        let mut folded = BTreeMap::new();
        let checked = options.iter().enumerate().map(|(index, raw)| {
            let place = Place::Option(index + 1);
            let section = raw.section.trim();
            if section.is_empty() || section.contains(['[', ']', '\n', '\r', '\0']) {
                let what = format!("{} is not a valid section name", quoted(section));
                return Err(bad(place, what, "expected a name such as Service"));
            }
            let terminated = terminated(&raw.value);
            let mut lines = terminated.split('\n').map(without_cr).enumerate();
            let first = lines.next().map_or("", |(_, first)| first);
            let Folded { joined: mut value, written } = join_continued(first, &mut lines, ends_in_backslash);
            // A line after the last one that goes on is none of this value.
            lines.for_each(|(_, line)| value.extend(["\n", line]));
            let option = option(place, section, &raw.name, &value)?;
            folded.extend(as_folded(&written, &option.value).map(|written| (index, written)));
            Ok(option)
        });
        let file = Self::checked(checked.collect::<Result<_, _>>()?, folded)?;
        check_size(file.render().len())?;
        Ok(file)
    }

    fn checked(options: Vec<UnitOption>, folded: BTreeMap<usize, String>) -> Result<Self, UnitFileError> {
        if options.is_empty() {
            let right = "a unit needs at least one section with one option";
            return Err(bad(Place::Whole, "no options", right));
        }
        if options.len() > MAX_OPTIONS {
            let what = format!("too many options ({})", options.len());
            return Err(bad(Place::Whole, what, "at most 4096 options are allowed"));
        }
        Ok(Self { options, folded })
    }

    /// A file of options that were checked before, or are as good as those.
    pub(crate) fn of_checked(options: Vec<UnitOption>) -> Self {
        Self { options, folded: BTreeMap::new() }
    }

    /// The options, in the order they were written, each value on one line.
    pub fn options(&self) -> &[UnitOption] {
        &self.options
    }

    /// The options with their values over as many lines as they were written on.
    pub fn as_written(&self) -> Vec<UnitOption> {
        let mut options = self.options.clone();
        for (index, written) in &self.folded {
            options[*index].value.clone_from(written);
        }
        options
    }

    /// The values of one option, in order; a repeated option has several.
    pub fn values<'a>(&'a self, section: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> + 'a {
        self.options
            .iter()
            .filter(move |option| option.section == section && option.name == name)
            .map(|option| option.value.as_str())
    }

    /// The first `Description=` of `[Unit]`.
    pub fn description(&self) -> Option<&str> {
        self.values("Unit", "Description").next()
    }

    /// Whether systemd can enable this unit: it has an `[Install]` section.
    pub fn has_install_section(&self) -> bool {
        self.options.iter().any(|option| option.section == "Install")
    }

    /// The text of the file: sections in the order they first appear, each with
    /// all its options, one empty line between them.
    ///
    /// ```text
    /// [Unit]
    /// Description=hello
    ///
    /// [Service]
    /// ExecStart=/bin/sleep 100
    /// ```
    pub fn text(&self) -> String {
        render(&self.as_written())
    }

    /// [`Self::text`] in the form that is stored, for [`Self::parse_stored`] and systemd.
    pub fn render(&self) -> String {
        let mut options = self.as_written();
        options.iter_mut().for_each(|option| option.value = terminated(&option.value));
        render(&options)
    }

    /// What fleet calls the hash of a unit: the SHA-1 of its text, each value on one line. So two files
    /// that differ in the layout of a command are the same unit.
    pub fn hash(&self) -> UnitHash {
        UnitHash(Sha1::digest(render(&self.options)).into())
    }
}

fn render(options: &[UnitOption]) -> String {
    let mut sections: Vec<(&str, String)> = Vec::new();
    for UnitOption { section, name, value } in options {
        let known = sections.iter().position(|(known, _)| known == section);
        let at = known.unwrap_or_else(|| {
            sections.push((section, format!("[{section}]\n")));
            sections.len() - 1
        });
        sections[at].1.extend([name, "=", value, "\n"]);
    }
    let texts: Vec<String> = sections.into_iter().map(|(_, text)| text).collect();
    texts.join("\n")
}

fn check_size(size_bytes: usize) -> Result<(), UnitFileError> {
    if size_bytes <= MAX_UNIT_FILE_BYTES {
        return Ok(());
    }
    let what = format!("too large ({size_bytes} bytes)");
    Err(bad(Place::Whole, what, "at most 256 KiB are allowed"))
}

fn without_cr(line: &str) -> &str {
    line.strip_suffix('\r').unwrap_or(line)
}

fn is_comment(trimmed: &str) -> bool {
    trimmed.starts_with(['#', ';'])
}

/// A piece of the user's text, short enough for one line of a message.
fn quoted(text: &str) -> String {
    const SHOWN: usize = 60;
    let mut shown: String = text.chars().take(SHOWN).collect();
    if shown.len() < text.len() {
        shown.push_str("...");
    }
    format!("{shown:?}")
}

fn section_name(line: &str, place: Place) -> Result<&str, UnitFileError> {
    let right = "a section header is a name in brackets on its own line, such as [Service]";
    let inner = line.strip_prefix('[').unwrap_or(line);
    let Some((name, rest)) = inner.split_once(']') else {
        return Err(bad(place, format!("{} has no closing bracket", quoted(line)), right));
    };
    if !rest.is_empty() {
        let what = format!("unexpected {} after the section header", quoted(rest));
        return Err(bad(place, what, right));
    }
    let name = name.trim();
    if name.is_empty() || name.contains(['[', '\0', '\r']) {
        return Err(bad(place, format!("{} is not a valid section name", quoted(line)), right));
    }
    Ok(name)
}

/// A line with those that it goes on over.
#[derive(Default)]
struct Folded {
    /// As one.
    joined: String,
    /// As they are, without comments in between.
    written: String,
}

/// systemd's rule for a continued line: an odd number of backslashes at its end.
fn ends_in_unescaped_backslash(line: &str) -> bool {
    (line.len() - line.trim_end_matches('\\').len()) % 2 == 1
}

fn ends_in_backslash(line: &str) -> bool {
    line.ends_with('\\')
}

/// `value` with a space after a final escaped backslash, so that no parser continues the line.
fn terminated(value: &str) -> String {
    let is_escaped = ends_in_backslash(value) && !ends_in_unescaped_backslash(value);
    format!("{value}{}", if is_escaped { " " } else { "" })
}

/// `first` and the lines it is continued on.
fn join_continued<'a>(
    first: &'a str,
    lines: &mut impl Iterator<Item = (usize, &'a str)>,
    continues: fn(&str) -> bool,
) -> Folded {
    let mut whole = Folded::default();
    let mut line = first;
    while let Some(part) = line.strip_suffix('\\').filter(|_| continues(line)) {
        whole.joined.extend([part, " "]);
        whole.written.extend([line, "\n"]);
        // A comment inside of a continued line is no part of it.
        let mut rest = lines.by_ref().map(|(_, next)| next);
        match rest.find(|next| !is_comment(next.trim_start())) {
            Some(next) => line = next,
            None => return whole,
        }
    }
    whole.joined.push_str(line);
    whole.written.push_str(line);
    whole
}

/// What was `written` over several lines, if that can be written back and then still means `value`.
fn as_folded(written: &str, value: &str) -> Option<String> {
    let written = Some(written.trim()).filter(|written| written.contains('\n'))?;
    let stored = terminated(written);
    let mut lines = stored.split('\n').enumerate();
    let (_, first) = lines.next()?;
    let again = join_continued(first, &mut lines, ends_in_backslash).joined;
    let comes_back = again.trim() == value && lines.next().is_none() && !ends_in_backslash(&stored);
    comes_back.then(|| written.to_owned())
}

fn option(place: Place, section: &str, name: &str, value: &str) -> Result<UnitOption, UnitFileError> {
    let (name, value) = (name.trim(), value.trim());
    let has_break = |text: &str| text.bytes().any(|byte| matches!(byte, b'\n' | b'\r' | 0));
    if name.is_empty() || name.starts_with(['[', '#', ';']) || name.contains('=') || has_break(name) {
        let what = format!("{} is not a valid option name", quoted(name));
        return Err(bad(place, what, "options have the form Name=value"));
    }
    if has_break(value) {
        let what = format!("the value of {name} contains a line break or a NUL byte");
        return Err(bad(place, what, "write the value on one line"));
    }
    if ends_in_unescaped_backslash(value) {
        let what = format!("the value of {name} ends in a backslash");
        return Err(bad(place, what, "it would continue on the next line; write the value on one line"));
    }
    Ok(UnitOption { section: section.to_owned(), name: name.to_owned(), value: value.to_owned() })
}

/// The SHA-1 that names a unit file: 40 hex digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct UnitHash([u8; 20]);

/// A text that is no hash of a unit file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a unit hash must be 40 lowercase hexadecimal digits")]
pub struct BadUnitHash;

impl UnitHash {
    /// The hash with these bytes.
    pub fn from_bytes(bytes: [u8; 20]) -> Self {
        Self(bytes)
    }

    /// The first seven hex digits: what tables show.
    pub fn short(&self) -> String {
        let mut text = self.to_string();
        text.truncate(7);
        text
    }
}

impl FromStr for UnitHash {
    type Err = BadUnitHash;

    fn from_str(text: &str) -> Result<Self, BadUnitHash> {
        let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        if text.len() != 40 || !text.bytes().all(is_digit) {
            return Err(BadUnitHash);
        }
        let digit = |index: usize| char::from(text.as_bytes()[index]).to_digit(16).unwrap_or(0) as u8;
        Ok(Self(std::array::from_fn(|index| digit(2 * index) << 4 | digit(2 * index + 1))))
    }
}

impl TryFrom<String> for UnitHash {
    type Error = BadUnitHash;

    fn try_from(text: String) -> Result<Self, BadUnitHash> {
        text.parse()
    }
}

impl From<UnitHash> for String {
    fn from(hash: UnitHash) -> Self {
        hash.to_string()
    }
}

impl fmt::Display for UnitHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [high @ .., a, b, c, d] = self.0;
        write!(f, "{:032x}{:08x}", u128::from_be_bytes(high), u32::from_be_bytes([a, b, c, d]))
    }
}

impl fmt::Debug for UnitHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.short())
    }
}
