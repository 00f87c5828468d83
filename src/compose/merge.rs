//! The merge rules for override files, `extends` and `include`.

use std::collections::{BTreeMap, BTreeSet};

use crate::files::clean;
use crate::node::{Node, Tag, Value};
use crate::output;
use crate::schema::Kind;

/// Merges `overlay` into `base`. Both are canonical.
///
/// Tags stay in the result, because one tag applies to both an extended service and an earlier file.
pub fn merge(base: &mut Node, overlay: Node, kind: &Kind) {
    let is_atomic = matches!(kind.base(), Kind::Command | Kind::Variable);
    if is_atomic || overlay.tag.is_some() || base.tag == Some(Tag::Reset) {
        *base = overlay;
        return;
    }
    match (&mut base.value, overlay.value) {
        (_, Value::Null) => {}
        (Value::Map(map), Value::Map(entries)) => {
            for (key, value) in entries {
                let field = kind.field(&key).unwrap_or(&Kind::Any);
                match map.get_mut(&key) {
                    Some(old) if !replaces(kind, &key, old, &value) => merge(old, value, field),
                    _ => drop(map.insert(key, value)),
                }
            }
        }
        (Value::List(items), Value::List(added)) => {
            if let Kind::Keyed(key, _) = kind.base() {
                items.extend(added);
                deduplicate(items, *key);
            } else {
                let identity = |item: &Node| output::to_json(item, &Kind::Any).to_string();
                let present: BTreeSet<_> = items.iter().map(identity).collect();
                items.extend(added.into_iter().filter(|item| !present.contains(&identity(item))));
            }
        }
        (_, value) => *base = Node { value, tag: None, ..overlay },
    }
}

/// Mappings that are not merged: a ulimit, and the logging options of a different driver.
fn replaces(parent: &Kind, key: &str, old: &Node, new: &Node) -> bool {
    let drivers = [old, new].map(|logging| logging.text("driver"));
    match parent.base() {
        Kind::Named(element) => element.fields().any(|(key, _)| key == "soft"),
        _ => key == "logging" && !drivers.contains(&"") && drivers[0] != drivers[1],
    }
}

/// Of items with the same key, keeps the last one in the position of the first.
pub fn deduplicate(items: &mut Vec<Node>, key: fn(&Node) -> String) {
    let mut positions = BTreeMap::new();
    for item in std::mem::take(items) {
        let position = *positions.entry(key(&item)).or_insert(items.len());
        match items.get_mut(position) {
            Some(earlier) => *earlier = item,
            None => items.push(item),
        }
    }
}

pub fn target_key(mount: &Node) -> String {
    clean(mount.text(if mount.is_set("target") { "target" } else { "source" }))
}

pub fn config_key(grant: &Node) -> String {
    grant.nonzero("target").map_or_else(|| format!("/{}", grant.text("source")), Node::string)
}

pub fn secret_key(grant: &Node) -> String {
    grant.nonzero("target").map_or_else(|| format!("/run/secrets/{}", grant.text("source")), Node::string)
}

pub fn port_key(port: &Node) -> String {
    let address = if port.is_set("host_ip") { port.text("host_ip") } else { "0.0.0.0" };
    format!("{address} {} {:?} {}", port.text("published"), port.int("target"), port.text("protocol"))
}
