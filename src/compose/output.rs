//! The resolved model in the formats of `docker compose config`.

use proa_base::text::printable;
use serde_json::{Value as Json, json};

use crate::loader::Project;
use crate::node::{Node, Value};
use crate::quantity::format_duration;
use crate::schema::{self, Kind};

impl Project {
    /// The model as `docker compose config --format json` prints it, with `$` escaped as `$$`.
    pub fn to_json(&self) -> Json {
        let mut model = self.model();
        for service in values(model.get_mut("services")) {
            // Docker Compose capitalizes these keys, but only in JSON.
            let devices = values(service.get_mut("blkio_config")).filter_map(Json::as_array_mut).flatten();
            for device in devices.filter_map(Json::as_object_mut) {
                let fields = std::mem::take(device).into_iter();
                *device = fields.map(|(key, value)| (key[..1].to_uppercase() + &key[1..], value)).collect();
            }
        }
        model
    }

    /// The model as one Compose file.
    pub fn to_yaml(&self) -> String {
        let mut model = self.model();
        for (name, service) in self.root.map("services") {
            let Some(fields) = model["services"][name].as_object_mut() else { continue };
            fields.retain(|_, value| !value.is_null());
            // Docker Compose omits `read_only: false`, without which a relative file is read-only here.
            let mounts = fields.get_mut("volumes").and_then(Json::as_array_mut).into_iter().flatten();
            for (printed, mount) in mounts.zip(service.list("volumes")) {
                if let Some(read_only) = mount.get("read_only").filter(|_| mount.text("type") == "bind") {
                    printed["read_only"] = to_json(read_only, &Kind::Bool);
                }
            }
            let kind = schema::SERVICE.field("x-proa").unwrap_or(&Kind::Any);
            fields.extend(service.get("x-proa").map(|it| ("x-proa".to_owned(), to_json(it, kind))));
        }
        yaml_lines(&model).join("\n")
    }

    fn model(&self) -> Json {
        let is_printed = |(key, node): &(&str, &Node)| match *key {
            "version" | "models" => false,
            key => !schema::RESOURCES.contains(&key) || !node.is_zero(),
        };
        let sections = self.root.entries().filter(is_printed);
        sections
            .map(|(key, node)| (key, to_json(node, schema::PROJECT.field(key).unwrap_or(&Kind::Any))))
            .collect()
    }
}

fn values(object: Option<&mut Json>) -> impl Iterator<Item = &mut Json> {
    object.and_then(Json::as_object_mut).into_iter().flat_map(|object| object.values_mut())
}

pub(crate) fn to_json(node: &Node, kind: &Kind) -> Json {
    match (&node.value, kind.base()) {
        (Value::Null, _) => Json::Null,
        (Value::Bool(value), _) => json!(value),
        (Value::Int(bytes), Kind::Bytes) => json!(bytes.to_string()),
        (Value::Int(ns), Kind::Duration) => json!(format_duration(*ns)),
        (Value::Int(mode), Kind::FileMode) => json!(format!("0{mode:o}")),
        (Value::Int(value), _) => json!(value),
        (Value::Float(value), _) if value.fract() == 0.0 && value.abs() < 1e18 => json!(*value as i64),
        // Docker Compose keeps these in single precision.
        (Value::Float(value), Kind::Float) => json!((*value as f32).to_string().parse().unwrap_or(*value)),
        (Value::Float(value), _) => json!(value),
        (Value::Text(text), _) => json!(text.replace('$', "$$")),
        (Value::Timestamp(text), _) => json!(text.replace(' ', "T") + "Z"),
        (Value::List(items), _) => items.iter().map(|item| to_json(item, kind.element())).collect(),
        (Value::Map(_), Kind::Object(_)) if node.is_set("single") => json!(node.int("single")),
        (Value::Map(_), Kind::Object(_)) => {
            let field = |(key, value)| {
                let kind = kind.field(key)?;
                is_printed(key, value, kind).then(|| (key, to_json(value, kind)))
            };
            node.entries().filter_map(field).collect()
        }
        (Value::Map(_), _) => node
            .entries()
            .map(|(key, value)| (key.replace('$', "$$"), to_json(value, kind.element())))
            .collect(),
    }
}

fn is_printed(key: &str, value: &Node, kind: &Kind) -> bool {
    let is_section = matches!(kind.base(), Kind::Object(_)) && !value.is_null();
    let is_hidden = key.starts_with("x-") || key == "pull_refresh_after";
    !is_hidden && (!value.is_zero() || is_section || matches!(kind, Kind::Explicit(_)))
}

fn yaml_lines(value: &Json) -> Vec<String> {
    let mut lines = Vec::new();
    for item in value.as_array().into_iter().flatten() {
        let prefixes = ["- "].into_iter().chain(std::iter::repeat("  "));
        lines.extend(prefixes.zip(yaml_lines(item)).map(|(prefix, line)| format!("{prefix}{line}")));
    }
    for (key, value) in value.as_object().into_iter().flatten() {
        let key = yaml_scalar(&json!(key));
        if value.get(0).is_some() || value.as_object().is_some_and(|fields| !fields.is_empty()) {
            lines.push(format!("{key}:"));
            lines.extend(yaml_lines(value).iter().map(|line| format!("  {line}")));
        } else {
            lines.push(format!("{key}: {}", yaml_scalar(value)));
        }
    }
    if lines.is_empty() { vec![yaml_scalar(value)] } else { lines }
}

/// JSON's notation, which is valid YAML, without quotes where no parser needs them.
fn yaml_scalar(value: &Json) -> String {
    let is_plain = |text: &&str| {
        text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '/')
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-./:@=".contains(c))
            && !text.ends_with(':')
            && !["true", "false", "null", "yes", "no", "on", "off", "y", "n"].contains(&&*text.to_lowercase())
    };
    value.as_str().filter(is_plain).map_or_else(|| printable(&value.to_string()).into_owned(), str::to_owned)
}
