//! A member that is about to stop, while its threads go on.

use std::mem::ManuallyDrop;

use super::*;

/// For some eighty heartbeats and ticks, at each of which the raft thread writes the status.
const ASKED_FOR: Duration = Duration::from_secs(2);

#[tokio::test]
async fn a_hand_over_and_a_new_status_do_not_wait_for_each_other() {
    // Threads that wait for ever cannot be joined.
    let cluster = ManuallyDrop::new(Cluster::start(3, 10_000));
    let follower = cluster.node((cluster.leader().await + 1) % 3).clone();
    let runtime = tokio::runtime::Handle::current();
    let asking = std::thread::spawn(move || {
        let begun = Instant::now();
        while begun.elapsed() < ASKED_FOR {
            runtime.block_on(follower.hand_over());
        }
    });
    until("the end of the last hand-over", || asking.is_finished()).await;
    asking.join().unwrap();
    drop(ManuallyDrop::into_inner(cluster));
}
