//! Typed access to a document that records what was read, and reports everything else.
//!
//! Looking a key up does not count: a scalar must be converted, or dismissed with a reason.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::str::FromStr;

use proa_compose::{Diagnostic, Node, Position, Tag, Value};

use crate::Result;

/// The limit for any value except a file's content, a script or a key.
const MAX_LINE_BYTES: usize = 16 << 10;
/// Longer keys are truncated in messages.
const MAX_KEY_CHARS: usize = 64;
/// Spelling suggestions are slow, so only the first warnings get one.
const MAX_SUGGESTIONS: usize = 100;

#[derive(Default)]
struct Usage {
    /// The value and everything below it is accounted for.
    consumed: bool,
    /// The keys that were looked up in it.
    keys: Vec<&'static str>,
}

#[derive(Default)]
struct Ledger {
    visited: RefCell<BTreeMap<*const Node, Usage>>,
    warnings: RefCell<Vec<Diagnostic>>,
}

/// A place in a document. It may be absent; null and empty values count as absent.
#[derive(Clone)]
pub struct Field<'a> {
    node: Option<&'a Node>,
    /// The position of the key, or of the parent if there is no such key.
    pub at: &'a Position,
    path: String,
    ledger: &'a Ledger,
}

/// Runs `translate`, and returns its warnings and one for each value that it did not read.
pub fn read(root: &Node, path: &str, translate: &mut dyn FnMut(&Field) -> Result) -> Result<Vec<Diagnostic>> {
    let ledger = Ledger::default();
    let field = Field { node: Some(root), at: &root.at, path: path.to_owned(), ledger: &ledger }.visit();
    translate(&field)?;
    field.report_unread(&[])?;
    Ok(ledger.warnings.take())
}

/// Compares keys without regard to case, `-` and `_`, all of which vary in real files.
fn is_same_key(one: &str, other: &str) -> bool {
    let [one, other] = [one, other]
        .map(|key| key.bytes().filter(|it| !matches!(it, b'-' | b'_')).map(|it| it.to_ascii_lowercase()));
    one.eq(other)
}

/// Ignoring such a value would start the machine without authentication.
fn has_cluster_key(node: &Node) -> bool {
    node.as_text().is_some_and(crate::parameters::has_cluster_key)
        || node.items().iter().chain(node.entries().map(|(_, it)| it)).any(has_cluster_key)
}

pub fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" | "1" => Some(true),
        "false" | "no" | "n" | "off" | "0" => Some(false),
        _ => None,
    }
}

impl<'a> Field<'a> {
    fn record(&self, update: impl FnOnce(&mut Usage)) {
        if let Some(node) = self.node {
            update(self.ledger.visited.borrow_mut().entry(node).or_default());
        }
    }

    fn visit(self) -> Self {
        self.record(|_| ());
        self
    }

    fn child(&self, key: &str, node: Option<&'a Node>) -> Self {
        let dot = if self.path.is_empty() || key.starts_with('[') { "" } else { "." };
        let path = format!("{}{dot}{key:.MAX_KEY_CHARS$}", self.path);
        Self { node, at: node.map_or(self.at, |it| &it.at), path, ledger: self.ledger }
    }

    /// The entries of a mapping, or the items of a list with empty keys.
    fn children(&self) -> Vec<(&'a str, Self)> {
        let Some(node) = self.node else { return Vec::new() };
        let items = node
            .items()
            .iter()
            .enumerate()
            .map(|(index, it)| ("", self.child(&format!("[{index}]"), Some(it))));
        items.chain(node.entries().map(|(key, it)| (key, self.child(key, Some(it))))).collect()
    }

    fn report_unread(&self, known: &[&str]) -> Result {
        let usage =
            self.node.and_then(|node| self.ledger.visited.borrow_mut().remove(&std::ptr::from_ref(node)));
        match usage {
            None if self.node.is_some_and(has_cluster_key) => {
                return Err(
                    self.error("unknown key that contains a cluster key; check its spelling and indentation")
                );
            }
            None => self.report_unknown(known),
            Some(usage) if usage.consumed || !self.is_set() => {}
            Some(usage) if !usage.keys.is_empty() && !self.is_map() => {
                return Err(self.error("expected a mapping"));
            }
            Some(usage) if self.peek().is_none() => {
                self.children().iter().try_for_each(|(_, child)| child.report_unread(&usage.keys))?;
            }
            Some(_) => self.no_effect("it does not apply together with the other keys"),
        }
        Ok(())
    }

    fn report_unknown(&self, known: &[&str]) {
        let key = self.path.rsplit('.').next().unwrap_or_default();
        let known = if self.ledger.warnings.borrow().len() < MAX_SUGGESTIONS { known } else { &[] };
        self.no_effect(&match proa_base::near::nearest(key, known.iter().copied()) {
            Some(near) if is_same_key(near, key) => "it is also defined with another spelling".to_owned(),
            Some(near) => format!("unknown key; did you mean {near}?"),
            None => "unknown or unsupported key".to_owned(),
        });
    }

    fn no_effect(&self, reason: &str) {
        self.ledger
            .warnings
            .borrow_mut()
            .push(self.at.diagnostic(format!("{} has no effect: {reason}", self.path)));
    }

    fn value(&self) -> Option<&'a Value> {
        self.node.filter(|it| !it.is_zero()).map(|it| &it.value)
    }

    pub fn is_set(&self) -> bool {
        self.value().is_some()
    }

    /// This field if its key is present, even with an empty value.
    pub fn explicit(self) -> Option<Self> {
        self.node.map(|_| self)
    }

    pub fn is_map(&self) -> bool {
        matches!(self.value(), Some(Value::Map(_)))
    }

    pub fn is_list(&self) -> bool {
        matches!(self.value(), Some(Value::List(_)))
    }

    pub fn is_binary(&self) -> bool {
        self.node.is_some_and(|it| it.tag == Some(Tag::Binary))
    }

    /// The text of a scalar, without counting it as read.
    pub fn peek(&self) -> Option<&'a str> {
        self.node?.as_text()
    }

    pub fn get(&self, key: &'static str) -> Self {
        self.record(|usage| usage.keys.push(key));
        match self.node.and_then(|node| node.entries().find(|(name, _)| is_same_key(name, key))) {
            Some((name, node)) => self.child(name, Some(node)).visit(),
            None => self.child(key, None),
        }
    }

    /// This field, or `other` if it is absent.
    pub fn or(self, other: Self) -> Self {
        if self.is_set() || !other.is_set() { self } else { other }
    }

    /// The items of a list. Any other value is a list of one.
    pub fn items(&self) -> Vec<Self> {
        let mut items = match self.is_list() {
            true => self.children().into_iter().map(|(_, it)| it.visit()).collect(),
            false => vec![self.clone()],
        };
        items.retain(Self::is_set);
        items
    }

    pub fn entries(&self) -> Result<Vec<(&'a str, Self)>> {
        if self.is_set() && !self.is_map() {
            return Err(self.error("expected a mapping"));
        }
        Ok(self.children().into_iter().map(|(key, it)| (key, it.visit())).collect())
    }

    /// A list of scalars in which the position matters, so that empty ones are kept.
    pub fn tuple(&self) -> Result<Vec<&'a str>> {
        if self.is_set() && !self.is_list() {
            return Err(self.error("expected a list"));
        }
        self.children().iter().map(|(_, it)| Ok(it.text()?.unwrap_or_default())).collect()
    }

    pub fn text(&self) -> Result<Option<&'a str>> {
        self.accept();
        match self.value() {
            None => Ok(None),
            Some(Value::Text(text)) => Ok(Some(text)),
            Some(Value::Map(_)) => {
                Err(self.error("expected a string; quote text that contains \": \" or starts with {"))
            }
            Some(_) => Err(self.error("expected a string, not a list")),
        }
    }

    /// Trimmed text that is safe as the end of a line in a configuration file.
    pub fn line(&self) -> Result<Option<&'a str>> {
        match self.text()?.map(str::trim) {
            Some(text) if text.contains(char::is_control) || text.ends_with('\\') => {
                Err(self.error("expected one line without control characters or a final backslash"))
            }
            Some(text) if text.len() > MAX_LINE_BYTES => {
                Err(self.error(&format!("expected at most {MAX_LINE_BYTES} bytes")))
            }
            text => Ok(text),
        }
    }

    pub fn required(&self) -> Result<&'a str> {
        self.line()?.ok_or_else(|| self.error("a value is required"))
    }

    pub fn lines(&self) -> Result<Vec<&'a str>> {
        self.items().iter().map(Self::required).collect()
    }

    /// A list, or a string that is separated by commas or spaces.
    pub fn words(&self) -> Result<Vec<&'a str>> {
        Ok(self
            .lines()?
            .into_iter()
            .flat_map(|it| it.split([',', ' ']))
            .filter(|it| !it.is_empty())
            .collect())
    }

    /// The result of `convert`, or an error that says what is `expected`.
    pub fn convert<T>(
        &self,
        expected: &str,
        convert: impl FnOnce(&'a str) -> Option<T>,
    ) -> Result<Option<T>> {
        self.line()?
            .map(|text| convert(text).ok_or_else(|| self.error(&format!("expected {expected}"))))
            .transpose()
    }

    pub fn matching(&self, expected: &str, is_valid: fn(&str) -> bool) -> Result<Option<String>> {
        self.convert(expected, |text| is_valid(text).then(|| text.to_owned()))
    }

    pub fn number<T: FromStr>(&self) -> Result<Option<T>> {
        self.convert("a non-negative integer in the range of this key", |text| text.parse().ok())
    }

    pub fn flag(&self) -> Result<Option<bool>> {
        self.convert("true or false", boolean)
    }

    pub fn is_on(&self) -> Result<bool> {
        Ok(self.flag()? == Some(true))
    }

    pub fn is_off(&self) -> Result<bool> {
        Ok(self.flag()? == Some(false))
    }

    pub fn error(&self, message: &str) -> Diagnostic {
        self.at.diagnostic(if self.path.is_empty() {
            message.to_owned()
        } else {
            format!("{}: {message}", self.path)
        })
    }

    pub fn warn(&self, message: &str) {
        self.ledger.warnings.borrow_mut().push(self.error(message));
    }

    /// Marks a value as read that configures nothing, or asks for what Proa does anyway.
    pub fn accept(&self) {
        self.record(|usage| usage.consumed = true);
    }

    /// Reports that the value and everything below it has no effect.
    pub fn ignore(&self, reason: &str) {
        self.accept();
        if self.is_set() {
            self.no_effect(reason);
        }
    }

    /// Like [`Self::ignore`], for a switch whose value on Proa is always `actual`.
    pub fn ignore_unless(&self, actual: bool, reason: &str) {
        if self.peek().and_then(boolean) == Some(actual) { self.accept() } else { self.ignore(reason) }
    }

    /// Reports each of the space-separated `keys` that is present and not false.
    pub fn ignore_keys(&self, keys: &'static str, reason: &str) {
        keys.split_whitespace().for_each(|key| self.get(key).ignore_unless(false, reason));
    }

    /// Fails if the value is present.
    pub fn refuse(&self, reason: &str) -> Result {
        if self.is_set() { Err(self.error(reason)) } else { Ok(()) }
    }
}
