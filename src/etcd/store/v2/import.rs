//! Import of a v2 tree that upstream etcd has built, with its indexes unchanged.

use bytes::Bytes;
use proa_etcd_api::command::{V2Event, V2Node};
use prost::Message as _;

use super::head::Head;
use super::{history, keys};
use crate::view::Writes;

/// A complete v2 tree.
#[derive(Default)]
pub(crate) struct ImportedTree {
    /// The index of the newest change.
    pub index: u64,
    pub nodes: Vec<V2Node>,
    /// The index from which `events` is complete.
    pub first_event: u64,
    pub events: Vec<V2Event>,
}

/// The entries that store `tree` in a view without a v2 tree.
pub(crate) fn import(tree: ImportedTree) -> Writes {
    let mut writes = Writes::default();
    for node in tree.nodes {
        if node.expires_ns != 0 {
            writes.put(keys::expiry(node.expires_ns, &node.key), Vec::new());
        }
        // etcd does not record the last change below a directory, so assume the newest.
        let changed_below = if node.dir { tree.index } else { 0 };
        writes
            .put(keys::node(&node.key), V2Node { key: Bytes::new(), changed_below, ..node }.encode_to_vec());
    }
    let mut head = Head { index: 0, floor: tree.first_event.max(1), history_bytes: 0 };
    for event in &tree.events {
        head.index = event.node.as_ref().map_or(0, |node| node.modified_index);
        history::keep(&mut writes, &mut head, event);
    }
    writes.put(keys::HEAD.to_vec(), Head { index: tree.index, ..head }.encode());
    writes
}

/// Advances the index without an event.
pub(crate) fn skip_indexes(writes: &mut Writes, head: &mut Head, count: u64) {
    head.index += count;
    writes.put_again(keys::HEAD, head.encode());
}
