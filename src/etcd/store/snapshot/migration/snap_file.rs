//! etcd's `.snap` files: a raft position and, up to etcd 3.7, the v2 tree as JSON.

use std::collections::BTreeMap;

use proa_base::utc::days;
use proa_etcd_api::command::{V2Event, V2Node, v2_event::Action};
use proa_etcd_api::v2::path;
use prost::Message;
use serde::Deserialize;

use super::membership::Membership;
use super::v2_request::is_migrated;
use super::{MigrationError, Release};
use crate::v2::ImportedTree;

/// Source: `snappb.Snapshot`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Envelope {
    #[prost(uint32, tag = "1")]
    pub crc: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub data: bytes::Bytes,
}

/// Source: `raftpb.Snapshot`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RaftSnapshot {
    #[prost(bytes = "bytes", tag = "1")]
    pub data: bytes::Bytes,
    #[prost(message, optional, tag = "2")]
    pub position: Option<Position>,
}

/// Source: `raftpb.SnapshotMetadata`.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Position {
    #[prost(uint64, tag = "2")]
    pub index: u64,
    #[prost(uint64, tag = "3")]
    pub term: u64,
}

/// A `.snap` file with a valid checksum.
#[derive(Clone, Debug)]
pub struct SnapFile {
    /// Index of the last raft entry that it reflects.
    pub index: u64,
    /// Term of that entry.
    pub term: u64,
    json: bytes::Bytes,
}

/// The content of a `.snap` file.
#[derive(Default)]
pub(super) struct Content {
    pub tree: ImportedTree,
    pub membership: Membership,
    pub release: Option<Release>,
}

impl SnapFile {
    /// Decodes a file; `None` if it is damaged, in which case etcd tries an older one.
    pub fn decode(file: Vec<u8>) -> Option<Self> {
        let envelope = Envelope::decode(bytes::Bytes::from(file)).ok()?;
        (crc32c::crc32c(&envelope.data) == envelope.crc).then_some(())?;
        let snapshot = RaftSnapshot::decode(envelope.data).ok()?;
        let Position { index, term } = snapshot.position?;
        Some(Self { index, term, json: snapshot.data })
    }

    /// `None` if the file has no v2 data.
    pub(super) fn content(&self) -> Result<Option<Content>, MigrationError> {
        if self.json.is_empty() {
            return Ok(None);
        }
        let read = serde_json::from_slice(&self.json).map_err(|error| error.to_string()).and_then(convert);
        read.map(Some).map_err(|why| {
            MigrationError::Damaged(format!(
                "cannot read the v2 data in the snapshot at index {}: {why}",
                self.index
            ))
        })
    }
}

/// Source: etcd's `v2store.store`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Store {
    root: Node,
    current_index: u64,
    watcher_hub: Option<WatcherHub>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    path: String,
    created_index: u64,
    modified_index: u64,
    expire_time: String,
    value: String,
    children: Option<BTreeMap<String, Node>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct WatcherHub {
    event_history: EventHistory,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct EventHistory {
    queue: EventQueue,
}

/// A ring buffer of the last 1,000 events.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct EventQueue {
    events: Vec<Option<Event>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Event {
    action: String,
    node: EventNode,
    prev_node: Option<EventNode>,
    #[serde(default)]
    refresh: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct EventNode {
    key: String,
    value: Option<String>,
    dir: bool,
    expiration: Option<String>,
    ttl: i64,
    created_index: u64,
    modified_index: u64,
}

fn convert(store: Store) -> Result<Content, String> {
    let mut content = Content::default();
    let mut pending = vec![store.root];
    while let Some(mut node) = pending.pop() {
        let children = node.children.take();
        let is_dir = children.is_some();
        pending.extend(children.into_iter().flat_map(BTreeMap::into_values));
        if !is_migrated(node.path.as_bytes()) {
            add_bookkeeping(&mut content, &node).ok_or_else(|| format!("{} is invalid", node.path))?;
        } else if node.path.as_bytes() != path::KEYS {
            content.tree.nodes.push(V2Node {
                expires_ns: expiry_ns(&node.expire_time)?,
                key: node.path.into(),
                value: (!is_dir).then(|| node.value.into()),
                dir: is_dir,
                created_index: node.created_index,
                modified_index: node.modified_index,
                ..V2Node::default()
            });
        }
    }
    let events = store.watcher_hub.map(|hub| hub.event_history.queue.events).unwrap_or_default();
    let events: Vec<Event> = events.into_iter().flatten().collect();
    let oldest = events.iter().map(|event| event.node.modified_index).min();
    let events = events.into_iter().filter(|event| is_migrated(event.node.key.as_bytes()));
    content.tree.events = events.map(convert_event).collect::<Result<_, _>>()?;
    content.tree.index = store.current_index;
    content.tree.first_event = oldest.unwrap_or(store.current_index.saturating_add(1));
    Ok(content)
}

fn add_bookkeeping(content: &mut Content, node: &Node) -> Option<()> {
    match node.path.split('/').collect::<Vec<_>>()[..] {
        ["", "0", "members", id, "raftAttributes"] => {
            content.membership.insert(id.as_bytes(), node.value.as_bytes())?;
        }
        ["", "0", "removed_members", id] => content.membership.insert_removed(id.as_bytes())?,
        ["", "0", "version"] => content.release = Some(Release::parse(node.value.as_bytes()).ok()?),
        _ => {}
    }
    Some(())
}

fn convert_event(event: Event) -> Result<V2Event, String> {
    let action = match event.action.as_str() {
        "create" => Action::Create,
        "set" => Action::Set,
        "update" => Action::Update,
        "delete" => Action::Delete,
        "compareAndSwap" => Action::CompareAndSwap,
        "compareAndDelete" => Action::CompareAndDelete,
        "expire" => Action::Expire,
        other => return Err(format!("{other:?} is not a v2 action")),
    };
    let convert = |node: EventNode| {
        Ok::<_, String>(V2Node {
            expires_ns: node.expiration.as_deref().map_or(Ok(0), expiry_ns)?,
            key: node.key.into(),
            value: node.value.map(Into::into),
            dir: node.dir,
            created_index: node.created_index,
            modified_index: node.modified_index,
            ttl_s: node.ttl,
            ..V2Node::default()
        })
    };
    let (node, prev_node) = (Some(convert(event.node)?), event.prev_node.map(convert).transpose()?);
    Ok(V2Event { action: action.into(), node, prev_node, refresh: event.refresh })
}

/// Nanoseconds since 1970 of an RFC 3339 time; 0 for Go's zero time, which means no expiry.
/// etcd writes these times in the time zone of its host.
pub(super) fn expiry_ns(text: &str) -> Result<i64, String> {
    fn numbers<const N: usize>(text: &str, separator: char) -> Option<[i64; N]> {
        let parsed = text.split(separator).map(|part| part.parse::<u16>().ok().map(i64::from));
        parsed.collect::<Option<Vec<_>>>()?.try_into().ok()
    }
    let parse = || {
        let (date, time) = text.split_once('T')?;
        let (clock, zone) = time.split_at(time.find(['Z', '+', '-'])?);
        let offset_minutes = match zone.split_at(1) {
            ("Z", "") => 0,
            ("+", offset) => numbers(offset, ':').map(|[hours, minutes]| hours * 60 + minutes)?,
            ("-", offset) => numbers(offset, ':').map(|[hours, minutes]| -hours * 60 - minutes)?,
            _ => return None,
        };
        let (clock, fraction) = clock.split_once('.').unwrap_or((clock, "0"));
        let ([year, month, day], [hour, minute, second]) = (numbers(date, '-')?, numbers(clock, ':')?);
        let seconds = ((days(year, month, day)? * 24 + hour) * 60 + minute - offset_minutes) * 60 + second;
        let nanoseconds = format!("{fraction:0<9}").get(..9)?.parse::<u32>().ok()?;
        match year {
            ..=1 => Some(0),
            _ => i64::try_from(i128::from(seconds) * 1_000_000_000 + i128::from(nanoseconds)).ok(),
        }
    };
    parse().ok_or_else(|| format!("{text:?} is not an RFC 3339 time"))
}
