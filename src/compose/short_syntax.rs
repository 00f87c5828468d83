//! Expansion of the short syntax of ports, mounts and other keys to the long syntax.

use std::{net::IpAddr, ops::RangeInclusive};

use crate::files::is_windows_path;
use crate::node::{Node, Value};

type Expanded = Result<Option<Value>, &'static str>;

/// The key under which a mount keeps options that Docker Compose does not know either.
pub const UNKNOWN_OPTIONS: &str = "x-unknown-options";

/// A string as a mapping with one key.
pub fn field(node: &Node, key: &str) -> Expanded {
    Ok(node.as_text().map(|text| node.mapping([(key, text.into())])))
}

/// A scalar as a list.
pub fn single(node: &Node) -> Expanded {
    let is_scalar = !matches!(node.value, Value::List(_) | Value::Map(_));
    Ok(is_scalar.then(|| Value::List(vec![node.derive(node.value.clone())])))
}

fn list_to_mapping(node: &Node, entry: impl for<'a> Fn(&Node, &'a str) -> (&'a str, Value)) -> Expanded {
    let Value::List(items) = &node.value else { return Ok(None) };
    let entries = items.iter().map(|item| {
        let text = item.as_text().ok_or("a mapping or a list of strings; quote items that contain ': '")?;
        let (key, value) = entry(item, text);
        Ok((key.to_owned(), item.derive(value)))
    });
    entries.collect::<Result<_, _>>().map(|map| Some(Value::Map(map)))
}

/// A list of `KEY=VALUE` or `KEY`.
pub fn assignments(node: &Node) -> Expanded {
    list_to_mapping(node, |_, text| {
        text.split_once('=').map_or((text, Value::Null), |(key, value)| (key, value.into()))
    })
}

pub fn names(node: &Node) -> Expanded {
    list_to_mapping(node, |_, name| (name, Value::Null))
}

pub fn depends_on(node: &Node) -> Expanded {
    list_to_mapping(node, |item, name| {
        (name, item.mapping([("condition", "service_started".into()), ("required", Value::Bool(true))]))
    })
}

pub fn health_test(node: &Node) -> Expanded {
    Ok(node.as_text().map(|text| Value::List(vec![node.derive("CMD-SHELL"), node.derive(text)])))
}

pub fn ulimit(node: &Node) -> Expanded {
    let limits = ["single", "soft", "hard"].map(|key| (key, node.value.clone()));
    Ok(node.as_map().is_none().then(|| node.mapping(limits)))
}

pub fn ssh(node: &Node) -> Expanded {
    let keys =
        node.entries().map(|(id, path)| path.derive(format!("{id}={}", path.string()).trim_end_matches('=')));
    Ok(node.as_map().map(|_| Value::List(keys.collect())))
}

pub fn gpus(node: &Node) -> Expanded {
    Ok((node.as_text() == Some("all")).then(|| Value::List(vec![node.derive(node.mapping([]))])))
}

pub fn device_request(node: &Node) -> Expanded {
    let is_all = match (node.get("count"), node.get("device_ids")) {
        (Some(_), Some(_)) => return Err("either count or device_ids"),
        (None, None) => node.as_map().is_some(),
        _ => node.text("count").eq_ignore_ascii_case("all"),
    };
    Ok(is_all.then(|| {
        let mut request = node.clone();
        request.insert("count", node.derive(Value::Int(-1)));
        request.value
    }))
}

/// The legacy form `external: {name: NAME}`.
pub fn external(node: &Node) -> Expanded {
    let Some(legacy) = node.get("external").filter(|it| it.as_map().is_some()) else { return Ok(None) };
    let mut resource = node.clone();
    resource.insert("external", legacy.derive(Value::Bool(true)));
    if let Some(name) = legacy.get("name")
        && resource.or_insert("name", name.value.clone()).string() != name.string()
    {
        return Err("either name or external.name");
    }
    Ok(Some(resource.value))
}

/// All forms of `extra_hosts` as a list of `HOST=ADDRESS`.
pub fn extra_hosts(node: &Node) -> Expanded {
    let entry = |item: &Node, host: &str, address: &str| {
        item.derive(Value::Text(format!("{host}={}", address.trim_matches(['[', ']']))))
    };
    let mut hosts = Vec::new();
    for item in node.items() {
        let pair = item.as_text().and_then(|text| text.split_once('=').or(text.split_once(':')));
        let (host, addresses) = pair
            .filter(|(host, _)| (1..=255).contains(&host.len()))
            .ok_or("items of the form HOST=ADDRESS")?;
        hosts.extend(addresses.split(',').map(|address| entry(item, host, address)));
    }
    for (host, value) in node.entries() {
        for item in if value.items().is_empty() { std::slice::from_ref(value) } else { value.items() } {
            let address =
                item.as_text().filter(|_| host.len() <= 255).ok_or("a mapping of host names to addresses")?;
            hosts.push(entry(item, host, address));
        }
    }
    Ok(matches!(node.value, Value::List(_) | Value::Map(_)).then_some(Value::List(hosts)))
}

pub fn device(node: &Node) -> Expanded {
    let Some(text) = node.as_text() else { return Ok(None) };
    let (source, target, permissions) = match text.split(':').collect::<Vec<_>>()[..] {
        [source] => (source, source, "rwm"),
        [source, target] => (source, target, "rwm"),
        [source, target, permissions] => (source, target, permissions),
        _ => return Err("SOURCE[:TARGET[:PERMISSIONS]]"),
    };
    Ok(Some(node.mapping([
        ("source", source.into()),
        ("target", target.into()),
        ("permissions", permissions.into()),
    ])))
}

/// Expands a list of ports. An invalid item is kept, so that [`port`] reports it with its own line.
pub fn ports(node: &Node) -> Expanded {
    let Value::List(items) = &node.value else { return Ok(None) };
    let mut expanded = Vec::new();
    for item in items {
        expanded.extend(port_mappings(item).unwrap_or_else(|| vec![item.clone()]));
        if expanded.len() > usize::from(u16::MAX) {
            return Err("at most 65535 ports");
        }
    }
    Ok(Some(Value::List(expanded)))
}

/// Adds the defaults to a port in the long syntax.
pub fn port(node: &Node) -> Expanded {
    node.as_map()
        .ok_or("[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL], with ports up to 65535 or ranges of equal length")?;
    let mut port = node.clone();
    port.or_insert("mode", "ingress");
    port.or_insert("protocol", "tcp");
    Ok(Some(port.value))
}

pub fn port_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|range| !range.is_empty())
}

fn port_mappings(node: &Node) -> Option<Vec<Node>> {
    let text = node.string();
    let mut parts = text.rsplitn(3, ':');
    let (target, published, address) =
        (parts.next()?, parts.next().unwrap_or(""), parts.next().unwrap_or(""));
    let (target, protocol) = target.split_once('/').unwrap_or((target, ""));
    let protocol = ["tcp", "udp", "sctp"]
        .into_iter()
        .find(|it| protocol.is_empty() || it.eq_ignore_ascii_case(protocol))?;
    let address = address.trim_matches(['[', ']']);
    if !address.is_empty() {
        address.parse::<IpAddr>().ok()?;
    }
    let targets = port_range(target)?;
    let published = match port_range(published) {
        None if published.is_empty() => vec![String::new(); targets.len()],
        Some(range) if range.len() == targets.len() => range.map(|port| port.to_string()).collect(),
        Some(_) if targets.len() == 1 => vec![published.to_owned()],
        _ => return None,
    };
    let mut pairs: Vec<_> = targets.zip(published).collect();
    // Docker Compose sorts a range as strings.
    pairs.sort_by_cached_key(|(target, _)| target.to_string());
    let mappings = pairs.into_iter().map(|(target, published)| {
        node.derive(node.mapping([
            ("target", Value::Int(target.into())),
            ("published", Value::Text(published)),
            ("host_ip", address.into()),
            ("protocol", protocol.into()),
        ]))
    });
    Some(mappings.collect())
}

pub fn mount(node: &Node) -> Expanded {
    const EXPECTED: &str = "[SOURCE:]TARGET[:OPTIONS] without empty parts";
    let Some(text) = node.as_text() else { return Ok(None) };
    let parts = split_mount(text);
    let (source, target, options) = match parts[..] {
        _ if parts.contains(&"") => return Err(EXPECTED),
        [target] => ("", target, ""),
        [source, target] => (source, target, ""),
        [source, target, options] => (source, target, options),
        _ => return Err(EXPECTED),
    };
    let kind = if source.starts_with(['.', '/', '~']) || is_windows_path(source) { "bind" } else { "volume" };
    let fields = [
        ("type", kind.into()),
        ("source", source.into()),
        ("target", target.into()),
        (kind, node.mapping([])),
    ];
    let mut mount = node.derive(node.mapping(fields));
    for option in options.split(',') {
        match option {
            "ro" | "rw" => mount.insert("read_only", node.derive(Value::Bool(option == "ro"))),
            "nocopy" => mount.or_insert("volume", Value::Null).insert(option, node.derive(Value::Bool(true))),
            "z" | "Z" => mount.or_insert("bind", Value::Null).insert("selinux", node.derive(option)),
            "private" | "rprivate" | "shared" | "rshared" | "slave" | "rslave" => {
                mount.or_insert("bind", Value::Null).insert("propagation", node.derive(option));
            }
            // Mounts on Linux are fully consistent, which satisfies all three modes.
            "" | "cached" | "delegated" | "consistent" => {}
            _ => mount.insert(UNKNOWN_OPTIONS, node.derive(Value::Bool(true))),
        }
    }
    Ok(Some(mount.value))
}

/// Splits at colons, except after a drive letter.
fn split_mount(text: &str) -> Vec<&str> {
    let (mut parts, mut start) = (Vec::new(), 0);
    for (at, _) in text.match_indices(':') {
        if at != start + 1 || !text.as_bytes()[start].is_ascii_alphabetic() {
            parts.push(&text[start..at]);
            start = at + 1;
        }
    }
    parts.push(&text[start..]);
    parts
}
