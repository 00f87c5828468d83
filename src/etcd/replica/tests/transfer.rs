//! A leadership transfer makes no request wait for a timer.
#![allow(clippy::unwrap_used)]

mod together;

use together::{exchange, members, round};

/// More rounds of messages than a transfer takes.
const ROUNDS: usize = 10;

#[test]
fn a_read_at_any_step_of_a_transfer_completes_without_a_tick() {
    for (reader, step) in (0..3).flat_map(|reader| (0..ROUNDS).map(move |step| (reader, step))) {
        let (mut members, mut reads) = (members::<3>(), Vec::new());
        members[0].campaign();
        exchange(&mut members, |_| true);
        let committed = members[0].committed();

        members[0].transfer_leader(2);
        for _ in 0..step {
            round(&mut members, |_| true, &mut reads);
        }
        let ticket = members[reader].read_index();
        while round(&mut members, |_| true, &mut reads) {}

        assert!(members.iter().all(|member| member.standing().leader_id == 2));
        assert!(
            matches!(reads[..], [read] if read.up_to == ticket && read.index >= committed),
            "a read on member {} after {step} rounds: {reads:?}",
            reader + 1
        );
    }
}
