//! A few members whose disks and network take no time.

use proa_etcd_replica::eraftpb::{ConfState, EntryType, HardState, Message};
use proa_etcd_replica::{Config, Output, Position, ReadReady, Replica, Start, decode_conf_change};

/// The first members of a new cluster, with ids from 1.
pub fn members<const COUNT: usize>() -> [Replica; COUNT] {
    let first = Position { index: 1, term: 1 };
    let member = |id: u64| {
        let start = Start {
            hard_state: HardState { term: 1, commit: 1, ..HardState::default() },
            conf_state: ConfState { voters: (1..=COUNT as u64).collect(), ..ConfState::default() },
            log_base: first,
            applied: first,
            ..Start::default()
        };
        Replica::new(Config { boot_nonce: id, ..Config::new(id) }, start).unwrap()
    };
    std::array::from_fn(|at| member(at as u64 + 1))
}

/// Does all a member wants done, at once; returns what it sends.
fn perform(replica: &mut Replica, completed_reads: &mut Vec<ReadReady>) -> Vec<Message> {
    let mut sent = Vec::new();
    loop {
        let Output { send, writes, committed, reads, .. } = replica.poll();
        completed_reads.extend(reads);
        if send.is_empty() && writes.is_empty() && committed.is_empty() {
            return sent;
        }
        sent.extend(send);
        if let Some(last) = writes.last() {
            replica.persisted(last.number);
        }
        for entry in committed {
            if entry.entry_type == EntryType::EntryConfChange {
                replica.apply_conf_change(&decode_conf_change(&entry.data).unwrap()).unwrap();
            }
            replica.applied(entry.index);
        }
    }
}

/// Lets them talk until nobody has anything to say; what does not arrive is lost.
pub fn exchange(members: &mut [Replica], arrives: fn(&Message) -> bool) {
    while round(members, arrives, &mut Vec::new()) {}
}

/// Delivers the messages that are due now. Returns whether there were any.
pub fn round(
    members: &mut [Replica],
    arrives: fn(&Message) -> bool,
    completed_reads: &mut Vec<ReadReady>,
) -> bool {
    let messages = Vec::from_iter(members.iter_mut().flat_map(|member| perform(member, completed_reads)));
    let has_messages = !messages.is_empty();
    for message in messages.into_iter().filter(arrives) {
        members[message.to as usize - 1].step(message).unwrap();
    }
    has_messages
}
