//! Type checking of one document, and its conversion to the long syntax with absolute paths.

use crate::diagnostic::{Report, Result};
use crate::files::{is_windows_path, join};
use crate::interpolate::{self, Environment};
use crate::node::{Node, Tag, Value};
use crate::schema::{self, Kind};
use crate::{merge, quantity, shell_words};

/// The key under which a secret or config keeps the value of its `environment` variable. It is not printed.
pub const VARIABLE_VALUE: &str = "x-variable-value";
/// Keys are repeated in the path of each value below them.
const MAX_KEY_BYTES: usize = 1024;

/// The context in which a document is interpreted.
#[derive(Clone, Copy)]
pub struct Scope<'a> {
    pub directory: &'a str,
    pub environment: &'a Environment,
}

impl Scope<'_> {
    /// Interpolates and converts a whole document.
    pub fn project(self, project: &mut Node, report: &mut Report) -> Result<()> {
        interpolate::tree(project, self.environment, report)?;
        self.convert(project, &schema::PROJECT, "", report)?;
        for service in children(project, "services") {
            self.bind_sources(service);
        }
        for volume in children(project, "volumes") {
            let is_bind = volume.text("driver") == "local" && volume.text("driver_opts.o") == "bind";
            if let Some(device) = volume.get_mut("driver_opts.device").filter(|_| is_bind) {
                self.resolve_path(device);
            }
        }
        for section in ["secrets", "configs"] {
            for resource in children(project, section) {
                if let Some(value) = self.environment.get(resource.text("environment")) {
                    report.charge(&resource.at, value.len())?;
                    resource.or_insert(VARIABLE_VALUE, value.as_str());
                }
            }
        }
        Ok(())
    }

    /// Interpolates and converts one service of a file that `extends` names.
    pub fn service(self, name: &str, service: &mut Node, report: &mut Report) -> Result<()> {
        interpolate::tree(service, self.environment, report)?;
        self.convert(service, &schema::SERVICE, &format!("services.{name}"), report)?;
        self.bind_sources(service);
        Ok(())
    }

    fn bind_sources(self, service: &mut Node) {
        let binds = children(service, "volumes").into_iter().filter(|mount| mount.text("type") == "bind");
        binds.filter_map(|mount| mount.get_mut("source")).for_each(|source| self.resolve_path(source));
    }

    fn resolve_path(self, node: &mut Node) {
        let Value::Text(path) = &mut node.value else { return };
        if let (Some(rest), Some(home)) = (path.strip_prefix('~'), self.environment.get("HOME")) {
            *path = join(home, rest.trim_start_matches('/'));
        } else if !path.is_empty()
            && !path.starts_with('/')
            && !is_windows_path(path)
            && !path.contains("://")
        {
            *path = join(self.directory, path);
            node.is_local = true;
        }
    }

    fn convert(self, node: &mut Node, kind: &Kind, path: &str, report: &mut Report) -> Result<()> {
        // Null is valid in an override file, so it is checked after merging.
        if node.is_null() || matches!(kind, Kind::Any) {
            return Ok(());
        }
        if let Value::List(items) = &mut node.value {
            items.retain(|item| item.tag != Some(Tag::Reset));
        }
        let at = node.at.clone();
        let expected = |what: &str| at.diagnostic(format!("{path}: expected {what}"));
        for layer in kind.layers() {
            if let Kind::Short(expand, _) = layer
                && let Some(value) = expand(node).map_err(expected)?
            {
                let short_bytes = node.size_bytes();
                node.value = value;
                report.charge(&at, node.size_bytes().saturating_sub(short_bytes))?;
            }
        }
        match (kind.base(), &mut node.value) {
            (Kind::Object(_) | Kind::Named(_), Value::Map(map)) => {
                for (key, value) in map {
                    self.convert_entry(key, value, kind, path, report)?;
                }
            }
            (Kind::List(_) | Kind::Keyed(..) | Kind::Command, Value::List(items)) => {
                items.iter_mut().try_for_each(|item| self.convert(item, kind.element(), path, report))?;
                if let Kind::Keyed(key, _) = kind.base() {
                    merge::deduplicate(items, *key);
                }
            }
            (Kind::Command, Value::Text(text)) => {
                let split = shell_words::split(text)
                    .ok_or_else(|| expected("balanced quotes, and quotes around parentheses"))?;
                if let Some(operator) = split.operator {
                    report.warn(&at, format!("{path}: the text from '{operator}' on has no effect: no shell runs the command; use sh -c"));
                }
                node.value = Value::List(split.words.iter().map(|word| node.derive(word.as_str())).collect());
                report.charge(&at, node.size_bytes())?;
            }
            (Kind::BuildContext, Value::Text(text))
                if ["git@", "github.com/", "service:"].iter().any(|start| text.starts_with(start)) => {}
            (Kind::Path | Kind::BuildContext, Value::Text(_)) => self.resolve_path(node),
            (kind, _) => node.value = scalar(node, kind).ok_or_else(|| expected(&describe(kind)))?,
        }
        Ok(())
    }

    fn convert_entry(
        self,
        key: &str,
        value: &mut Node,
        parent: &Kind,
        path: &str,
        report: &mut Report,
    ) -> Result<()> {
        if key.len() > MAX_KEY_BYTES {
            return Err(value.diagnostic(format!("a key is longer than {MAX_KEY_BYTES} bytes")));
        }
        // It would pass as another tool's extension, and its access control would be ignored.
        let is_object = matches!(parent.base(), Kind::Object(_));
        if key == "x-proa" && is_object && !path.is_empty() && parent.fields().all(|(known, _)| known != key)
        {
            return Err(value.diagnostic(format!(
                "{path}.x-proa: expected directly in a service; check the indentation"
            )));
        }
        if let Some(name) = key.strip_prefix("x-proa.").filter(|_| is_object) {
            let path = child_path(path, key);
            return Err(value.diagnostic(format!(
                "{path}: expected the key {name} below x-proa, as in x-proa: {{{name}: ...}}"
            )));
        }
        let Some(kind) = parent.field(key) else {
            let hint = match path.is_empty() && value.get("image").is_some() {
                true => "move the service below a services key".to_owned(),
                false => {
                    proa_base::near::hint(key, parent.fields().map(|(key, _)| key), "check the indentation")
                }
            };
            // A misindented `NAME=VALUE` line can become a key.
            let key = key.split('=').next().unwrap_or(key);
            return Err(value.diagnostic(format!("{}: unknown key; {hint}", child_path(path, key))));
        };
        match (kind, self.environment.get(key)) {
            (Kind::Label, _) if value.is_null() => value.value = "".into(),
            (Kind::Variable, _) if key.ends_with(' ') => {
                return Err(value
                    .diagnostic(format!("{path}: a variable name ends with a space; expected NAME=VALUE")));
            }
            (Kind::Variable, Some(inherited)) if value.is_null() => {
                report.charge(&value.at, inherited.len())?;
                value.value = inherited.as_str().into();
            }
            _ => {}
        }
        self.convert(value, kind, &child_path(path, key), report)
    }
}

/// The items or values of the collection at `path`.
pub fn children<'a>(node: &'a mut Node, path: &str) -> Vec<&'a mut Node> {
    node.get_mut(path).map(Node::children_mut).unwrap_or_default()
}

fn child_path(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

fn scalar(node: &Node, kind: &Kind) -> Option<Value> {
    let text = node.string();
    Some(match (kind, &node.value) {
        (_, Value::List(_) | Value::Map(_)) => return None,
        (Kind::Text, Value::Text(_)) | (Kind::Scalar | Kind::Label | Kind::Variable, _) => Value::Text(text),
        (Kind::OneOf(choices), _) if choices.contains(&text.as_str()) => Value::Text(text),
        (Kind::Bool, _) => match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "y" | "on" => Value::Bool(true),
            "false" | "no" | "n" | "off" => Value::Bool(false),
            _ => return None,
        },
        (Kind::Int, _) => Value::Int(text.parse().ok()?),
        (Kind::FileMode, Value::Text(_)) => {
            Value::Int(u32::from_str_radix(text.trim_start_matches("0o"), 8).ok()?.into())
        }
        (Kind::Count | Kind::FileMode, _) => Value::Int(text.parse::<u32>().ok()?.into()),
        (Kind::Float, _) => Value::Float(text.parse().ok().filter(|value| (0.0..1e6).contains(value))?),
        (Kind::Bytes, _) => Value::Int(quantity::parse_bytes(&text)?),
        (Kind::Duration, _) => Value::Int(quantity::parse_duration(&text)?),
        _ => return None,
    })
}

fn describe(kind: &Kind) -> String {
    match kind.base() {
        Kind::OneOf(choices) => return format!("one of {}", choices.join(", ")),
        Kind::Bool => "true or false",
        Kind::Int => "an integer",
        Kind::Count => "an integer from 0 to 4294967295",
        Kind::Float => "a non-negative number such as 0.5",
        Kind::Bytes => "a size such as 512m or 2g",
        Kind::Duration => "a duration such as 30s or 1m30s",
        Kind::FileMode => "an octal mode such as 0440",
        Kind::Command => "a string or a list of strings",
        Kind::List(_) | Kind::Keyed(..) => "a list",
        Kind::Named(_) | Kind::Object(_) => "a mapping",
        _ => "a string (quote numbers, booleans and special characters)",
    }
    .to_owned()
}

/// Removes the `!reset` values from a merged tree, and checks for missing keys and values.
pub fn complete(node: &mut Node, kind: &Kind, path: &str) -> Result<()> {
    let allows_null =
        |kind: &Kind| matches!(kind, Kind::Nullable(_) | Kind::Any | Kind::Command | Kind::Variable);
    match &mut node.value {
        Value::Null if !kind.layers().any(allows_null) => {
            Err(node.diagnostic(format!("{path}: the value is missing; expected {}", describe(kind))))
        }
        Value::List(items) => items.iter_mut().try_for_each(|item| complete(item, kind.element(), path)),
        Value::Map(map) => {
            map.retain(|_, value| value.tag != Some(Tag::Reset));
            for (key, value) in map.iter_mut() {
                match kind.field(key) {
                    None | Some(Kind::Any) => complete(value, &Kind::Any, "")?,
                    Some(kind) => complete(value, kind, &child_path(path, key))?,
                }
            }
            match kind
                .fields()
                .find(|(key, kind)| matches!(kind, Kind::Required(_)) && !map.contains_key(*key))
            {
                Some((key, _)) => Err(node.diagnostic(format!("{path}: the key {key} is required"))),
                None => Ok(()),
            }
        }
        _ => Ok(()),
    }
}
