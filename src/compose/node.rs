//! A YAML tree in which every value has a source position.

use std::collections::BTreeMap;

use crate::diagnostic::{Diagnostic, Position};

/// The approximate memory of a node, without its text.
const NODE_BYTES: usize = 64;
/// The additional memory of a mapping, which allocates room for several entries.
const MAP_BYTES: usize = 256;

pub type Map = BTreeMap<String, Node>;

/// A value and its position.
#[derive(Clone, Default)]
pub struct Node {
    /// The value.
    pub value: Value,
    /// For a value in a mapping, the position of its key.
    pub at: Position,
    /// The explicit tag.
    pub tag: Option<Tag>,
    /// Marks a path on the client: one that was written as relative or starts with `$PWD`.
    pub(crate) is_local: bool,
    /// Marks text that may contain the value of a variable.
    pub(crate) is_interpolated: bool,
}

/// A scalar or collection.
#[derive(Clone, Default)]
#[allow(missing_docs, reason = "the variants are YAML's types")]
pub enum Value {
    #[default]
    Null,
    Bool(bool),
    /// Also a size in bytes or a duration in nanoseconds, after canonicalization.
    Int(i64),
    Float(f64),
    Text(String),
    /// An unquoted UTC timestamp, as `YYYY-MM-DD hh:mm:ss`.
    Timestamp(String),
    List(Vec<Node>),
    Map(Map),
}

/// A YAML tag that controls merging or decoding.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Tag {
    /// `!reset`.
    Reset,
    /// `!override`.
    Override,
    /// `!!binary`: the text is base64. Compose files do not have it.
    Binary,
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl Node {
    pub(crate) fn new(at: &Position, value: Value) -> Self {
        Self { value, at: at.clone(), tag: None, is_local: false, is_interpolated: false }
    }

    /// A value that is derived from this one and has its position.
    pub(crate) fn derive(&self, value: impl Into<Value>) -> Self {
        Self {
            is_local: self.is_local,
            is_interpolated: self.is_interpolated,
            ..Self::new(&self.at, value.into())
        }
    }

    /// A mapping whose values are derived from this one.
    pub(crate) fn mapping<'a>(&self, entries: impl IntoIterator<Item = (&'a str, Value)>) -> Value {
        Value::Map(entries.into_iter().map(|(key, value)| (key.to_owned(), self.derive(value))).collect())
    }

    pub(crate) fn diagnostic(&self, message: impl Into<String>) -> Diagnostic {
        self.at.diagnostic(message)
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self.value, Value::Null)
    }

    /// Whether this is null, false, zero or empty.
    pub fn is_zero(&self) -> bool {
        match &self.value {
            Value::Null => true,
            Value::Bool(value) => !value,
            Value::Int(value) => *value == 0,
            Value::Float(value) => *value == 0.0,
            Value::Text(text) | Value::Timestamp(text) => text.is_empty(),
            Value::List(items) => items.is_empty(),
            Value::Map(map) => map.is_empty(),
        }
    }

    /// The text of a string.
    pub fn as_text(&self) -> Option<&str> {
        if let Value::Text(text) = &self.value { Some(text) } else { None }
    }

    pub(crate) fn as_int(&self) -> Option<i64> {
        if let Value::Int(value) = self.value { Some(value) } else { None }
    }

    pub(crate) fn as_map(&self) -> Option<&Map> {
        if let Value::Map(map) = &self.value { Some(map) } else { None }
    }

    pub(crate) fn as_map_mut(&mut self) -> Option<&mut Map> {
        if let Value::Map(map) = &mut self.value { Some(map) } else { None }
    }

    /// A scalar as Docker Compose converts it to a string. Empty for other values.
    pub(crate) fn string(&self) -> String {
        match &self.value {
            Value::Null | Value::List(_) | Value::Map(_) => String::new(),
            Value::Bool(value) => value.to_string(),
            Value::Int(value) => value.to_string(),
            Value::Float(value) => crate::quantity::format_float(*value),
            Value::Text(text) => text.clone(),
            Value::Timestamp(text) => format!("{text} +0000 UTC"),
        }
    }

    /// The items of a list; empty for other values.
    pub fn items(&self) -> &[Node] {
        if let Value::List(items) = &self.value { items } else { &[] }
    }

    /// The entries of a mapping; empty for other values.
    pub fn entries(&self) -> impl Iterator<Item = (&str, &Node)> {
        self.as_map().into_iter().flatten().map(|(key, value)| (key.as_str(), value))
    }

    /// The items of a list or the values of a mapping.
    pub(crate) fn children_mut(&mut self) -> Vec<&mut Node> {
        match &mut self.value {
            Value::List(items) => items.iter_mut().collect(),
            Value::Map(map) => map.values_mut().collect(),
            _ => Vec::new(),
        }
    }

    /// The value at a dot-separated path of keys. Use [`Self::entry`] for names, which may contain dots.
    pub(crate) fn get(&self, path: &str) -> Option<&Node> {
        path.split('.').try_fold(self, |node, key| node.as_map()?.get(key))
    }

    pub(crate) fn get_mut(&mut self, path: &str) -> Option<&mut Node> {
        path.split('.').try_fold(self, |node, key| node.as_map_mut()?.get_mut(key))
    }

    /// The value at `path`, unless it [is zero](Self::is_zero).
    pub(crate) fn nonzero(&self, path: &str) -> Option<&Node> {
        self.get(path).filter(|node| !node.is_zero())
    }

    pub(crate) fn is_set(&self, path: &str) -> bool {
        self.nonzero(path).is_some()
    }

    /// The value of `name` in the mapping at `path`.
    pub(crate) fn entry(&self, path: &str, name: &str) -> Option<&Node> {
        self.get(path)?.as_map()?.get(name)
    }

    /// The string at `path`, or an empty one.
    pub(crate) fn text(&self, path: &str) -> &str {
        self.get(path).and_then(Self::as_text).unwrap_or_default()
    }

    pub(crate) fn int(&self, path: &str) -> Option<i64> {
        self.get(path)?.as_int()
    }

    pub(crate) fn list(&self, path: &str) -> &[Node] {
        self.get(path).map_or(&[], Self::items)
    }

    pub(crate) fn map<'a>(&'a self, path: &str) -> impl Iterator<Item = (&'a str, &'a Node)> + use<'a> {
        self.get(path).into_iter().flat_map(Self::entries)
    }

    /// The value of `key`, after inserting `default` if there is none. A non-mapping becomes a mapping.
    pub(crate) fn or_insert(&mut self, key: &str, default: impl Into<Value>) -> &mut Node {
        if self.as_map().is_none() {
            self.value = Value::Map(Map::new());
        }
        let default = self.derive(default);
        self.as_map_mut().expect("it was made a mapping").entry(key.to_owned()).or_insert(default)
    }

    pub(crate) fn insert(&mut self, key: &str, node: Node) {
        *self.or_insert(key, Value::Null) = node;
    }

    /// Takes a value out of a mapping.
    pub fn remove(&mut self, key: &str) -> Option<Node> {
        self.as_map_mut()?.remove(key)
    }

    /// The approximate memory of a copy.
    pub(crate) fn size_bytes(&self) -> usize {
        NODE_BYTES
            + match &self.value {
                Value::Text(text) => text.len(),
                Value::List(items) => items.iter().map(Self::size_bytes).sum(),
                Value::Map(map) => {
                    map.iter().fold(MAP_BYTES, |sum, (key, value)| sum + key.len() + value.size_bytes())
                }
                _ => 0,
            }
    }

    pub(crate) fn depth(&self) -> usize {
        match &self.value {
            Value::List(items) => 1 + items.iter().map(Self::depth).max().unwrap_or(0),
            Value::Map(map) => 1 + map.values().map(Self::depth).max().unwrap_or(0),
            _ => 0,
        }
    }
}
