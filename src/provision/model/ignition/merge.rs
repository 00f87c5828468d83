//! Merges an included Ignition configuration into its parent.

use std::collections::{BTreeMap, BTreeSet};

use proa_compose::{Node, Value};

/// Lists that share their keys: a child's item in one removes the parent's from the others.
const EXCLUSIVE: [&[&str]; 2] = [&["files", "directories", "links"], &["shouldExist", "shouldNotExist"]];

/// How lists are combined.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Lists {
    /// Version 2.
    Concatenate,
    /// Version 3: items with the same name, path or device are merged.
    ByKey,
}

pub fn entry<'a>(node: &'a Node, key: &str) -> Option<&'a Node> {
    node.entries().find(|(name, _)| *name == key).map(|(_, value)| value)
}

/// What identifies an item of the named list. Items without a key are appended.
fn key(list: &str, item: &Node) -> Option<String> {
    let text = |key| entry(item, key)?.as_text().map(str::to_owned);
    match list {
        "append" | "options" | "mountOptions" => None,
        "files" | "directories" | "links" => text("path"),
        "disks" | "filesystems" => text("device"),
        "partitions" => {
            text("number").filter(|it| it != "0").or_else(|| Some(format!("label {}", text("label")?)))
        }
        _ => text("name").or_else(|| item.as_text().map(str::to_owned)),
    }
}

/// Merges `child` into `parent`, both of which are values of the key `name`.
pub fn merge(parent: &mut Node, mut child: Node, name: &str, lists: Lists) {
    if lists == Lists::ByKey {
        remove_superseded(parent, &child);
    }
    match (&mut parent.value, &mut child.value) {
        // A header without a value removes the parent's.
        (_, Value::Map(added)) if name == "httpHeaders" && !added.contains_key("value") => *parent = child,
        (Value::Map(entries), Value::Map(added)) => {
            for (key, value) in std::mem::take(added) {
                merge(entries.entry(key.clone()).or_default(), value, &key, lists);
            }
        }
        (Value::List(items), Value::List(added)) if lists == Lists::Concatenate => items.append(added),
        (Value::List(items), Value::List(added)) => {
            let indexes: BTreeMap<String, usize> =
                items.iter().enumerate().filter_map(|(index, it)| Some((key(name, it)?, index))).collect();
            for item in std::mem::take(added) {
                match key(name, &item).and_then(|key| indexes.get(&key)) {
                    Some(index) => merge(&mut items[*index], item, name, lists),
                    None => items.push(item),
                }
            }
        }
        (value, Value::Null) if !matches!(value, Value::Null) => {}
        _ => *parent = child,
    }
}

fn remove_superseded(parent: &mut Node, child: &Node) {
    let Value::Map(entries) = &mut parent.value else { return };
    for (name, list) in entries {
        let Some(group) = EXCLUSIVE.iter().find(|it| it.contains(&name.as_str())) else { continue };
        let others = child.entries().filter(|(other, _)| other != name && group.contains(other));
        let taken: BTreeSet<String> =
            others.flat_map(|(_, it)| it.items()).filter_map(|it| key(name, it)).collect();
        if let Value::List(items) = &mut list.value {
            items.retain(|it| key(name, it).is_none_or(|key| !taken.contains(&key)));
        }
    }
}
