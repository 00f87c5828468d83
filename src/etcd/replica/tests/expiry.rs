//! Old entries leave the memory of a member that writes little, but not while a follower may need them.
#![allow(clippy::unwrap_used)]

mod together;

use proa_etcd_replica::eraftpb::Message;
use proa_etcd_replica::{Replica, Role};
use together::{exchange, members};

const TICKS_PER_MINUTE: usize = 600;

fn is_without_third(message: &Message) -> bool {
    message.to != 3 && message.from != 3
}

/// Whether the third member needs a snapshot after it has missed `entries`, and has then been down for `minutes`.
fn needs_snapshot(entries: usize, minutes: usize) -> bool {
    let mut members = members::<3>();
    members[0].campaign();
    exchange(&mut members, |_| true);
    for _ in 0..entries {
        members[0].propose(Vec::new(), vec![1]).unwrap();
    }
    for _ in 0..minutes * TICKS_PER_MINUTE {
        members[0].unreachable(3);
        members[..2].iter_mut().for_each(Replica::tick);
        exchange(&mut members, is_without_third);
    }
    assert_eq!(members[0].standing().role, Role::Leader);
    for _ in 0..3 {
        members[0].tick();
        exchange(&mut members, |_| true);
    }
    members[2].last() != members[0].last()
}

#[test]
fn a_follower_catches_up_from_the_log_unless_it_has_missed_much_long_ago() {
    #[rustfmt::skip]
    let cases = [
        ("a reboot",             6000, 5,  false),
        ("a long outage",        6000, 7,  true),
        ("few writes meanwhile", 4000, 60, false),
    ];
    for (name, entries, minutes, want) in cases {
        assert_eq!(needs_snapshot(entries, minutes), want, "{name}");
    }
}

#[test]
fn nothing_expires_that_a_slow_follower_still_needs() {
    use proa_etcd_replica::eraftpb::MessageType::MsgAppend;
    let mut members = members::<3>();
    members[0].campaign();
    exchange(&mut members, |_| true);
    for _ in 0..6000 {
        members[0].propose(Vec::new(), vec![1]).unwrap();
    }
    // It responds to heartbeats, but receives no entries.
    for _ in 0..8 * TICKS_PER_MINUTE {
        members.iter_mut().for_each(Replica::tick);
        exchange(&mut members, |message| message.to != 3 || message.msg_type != MsgAppend);
    }
    for _ in 0..3 {
        members[0].unreachable(3);
        members[0].tick();
        exchange(&mut members, |_| true);
    }
    assert_eq!(members[2].last(), members[0].last());
}
