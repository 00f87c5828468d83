//! A service's settings for scheduled backups, from `x-proa.backup`.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use proa_fleet_model::service::backup::{INTERVALS_S, MAX_PAUSE_S, Policy};
use proa_fleet_model::service::container::MountSource;

use super::{Service, milliseconds};
use crate::files::{below, clean, join};
use crate::node::Node;

const KEY: &str = "x-proa.backup";

/// Requires the service's mounts.
pub fn translate(service: &mut Service) -> Policy {
    let Some(node) = service.node.get(KEY) else { return Policy::default() };
    if node.get("enabled").is_some_and(Node::is_zero) {
        let keys =
            ["every", "max_pause", "live", "exclude", "dump", "verify"].map(|key| format!("{KEY}.{key}"));
        service.ignore(&keys.join(" "), "backups are disabled");
        return Policy { disabled: true, ..Policy::default() };
    }
    if service.spec.volumes.is_empty() {
        service.warn_at(node, KEY, "this has no effect without a volume, unless the image declares one");
    }
    Policy {
        disabled: false,
        every_s: seconds(service, "every", INTERVALS_S, "at least 1m, such as 1h"),
        max_pause_s: seconds(service, "max_pause", 1..=MAX_PAUSE_S, "between 1s and 5m"),
        live: node.is_set("live"),
        exclude: paths(service, "exclude"),
        dump_file: node.get("dump").and_then(|dump| dump_file(service, dump)),
        dump_replaces: paths(service, "dump.replaces"),
        verify: node.get("verify").map(|verify| {
            let is_enabled = !verify.get("enabled").is_some_and(Node::is_zero);
            let has_command = is_enabled && verify.get("command").is_some();
            service.confidential.verify_command =
                has_command.then(|| command(service, verify, "verify", "tests the restored data"));
            is_enabled
        }),
    }
}

fn seconds(service: &mut Service, key: &str, range: RangeInclusive<u64>, expected: &str) -> Option<u64> {
    let key = format!("{KEY}.{key}");
    let (node, value_s) = (service.node.get(&key)?, milliseconds(service.node, &key)?.div_ceil(1000));
    if !range.contains(&value_s) {
        service.refuse_at(node, &key, format!("expected a duration of {expected}"));
    }
    Some(value_s)
}

/// The part of a path below the innermost mount that contains it, if that holds data.
fn in_volume<'a>(service: &Service, path: &'a str) -> Option<&'a str> {
    let mounts = service.container.mounts.iter().filter_map(|it| Some((it, below(&it.target, path)?)));
    let (mount, rest) = mounts.min_by_key(|(_, rest)| rest.len())?;
    matches!(mount.source, MountSource::Volume { .. } | MountSource::Host { .. }).then_some(rest)
}

/// The paths in the container for a list of paths and volume names.
fn paths(service: &mut Service, key: &str) -> BTreeSet<String> {
    let (node, key, mut paths) = (service.node, format!("{KEY}.{key}"), BTreeSet::new());
    for item in node.list(&key) {
        let text = item.string();
        let named = node.list("volumes").iter().filter(|it| it.text("source") == text);
        let mut found: Vec<String> = named.map(|it| join("/", it.text("target"))).collect();
        if found.is_empty() && text.starts_with('/') {
            found.push(clean(&text));
        }
        if text.contains(['*', '?']) {
            service.refuse_at(
                item,
                &key,
                format!("wildcards are not supported; expected a path, not {text:?}"),
            );
        }
        match found.first().map(|path| in_volume(service, path)) {
            None => service.refuse_at(
                item,
                &key,
                format!(
                    "expected the name of a volume of this service, or a path in its container, not {text:?}"
                ),
            ),
            Some(Some(rest)) if !rest.is_empty() && key.ends_with("replaces") => {
                service.refuse_at(item, &key, format!("expected a whole volume, but {text} is part of one"));
            }
            Some(None) => service.warn_at(
                item,
                &key,
                format!(
                    "{text} is in no mounted volume, and has an effect only if the image declares one there"
                ),
            ),
            Some(Some(_)) => {}
        }
        paths.extend(found);
    }
    paths
}

/// The `command` of the node for `key`.
fn command(service: &mut Service, node: &Node, key: &str, purpose: &str) -> Vec<String> {
    let words: Vec<String> = node.list("command").iter().map(Node::string).collect();
    // The short syntax has the form of a health check's test.
    let command = match words.split_first() {
        Some((kind, rest)) if kind == "CMD-SHELL" => vec!["/bin/sh".into(), "-c".into(), rest.join(" ")],
        Some((kind, rest)) if kind == "CMD" => rest.to_vec(),
        Some(_) | None => words,
    };
    if command.last().is_none_or(|it| it.trim().is_empty()) {
        service.refuse_at(
            node,
            &format!("{KEY}.{key}.command"),
            format!("expected a command that {purpose}"),
        );
    }
    command
}

fn dump_file(service: &mut Service, dump: &Node) -> Option<String> {
    service.confidential.dump_command = Some(command(service, dump, "dump", "prints the dump"));
    let (file, path) = (dump.get("file")?, clean(dump.text("file")));
    if !path.starts_with('/') || in_volume(service, &path).is_none_or(str::is_empty) {
        let expected = "expected the absolute path of a file in one of the service's volumes";
        service.refuse_at(file, &format!("{KEY}.dump.file"), expected);
    }
    Some(path)
}
