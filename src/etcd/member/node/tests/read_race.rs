//! Readers on their own threads against the applier of a running member.

use proa_etcd_api::etcdserverpb::CompactionRequest;

use super::*;

const KEYS: [&str; 3] = ["a", "b", "c"];
const ROUNDS: usize = 300;

/// Compares reads of one key, which use the read cache, with a range of all keys, which does not.
fn check_cached_reads(now: &ReadView) {
    let read = |key: &'static str, range_end: &'static str| {
        let request =
            RangeRequest { key: key.into(), range_end: range_end.into(), ..RangeRequest::default() };
        range(&now.view, now.head, &request).unwrap().kvs
    };
    let one_by_one: Vec<_> = KEYS.into_iter().flat_map(|key| read(key, "")).collect();
    assert_eq!(one_by_one, read("a", "z"), "at revision {}", now.head.revision);
}

/// Puts, deletes and compacts, and checks that each write can be read at once.
async fn change_keys(node: &Node) {
    let mut values: BTreeMap<&str, String> = BTreeMap::new();
    for round in 0..ROUNDS {
        let key = KEYS[round % KEYS.len()];
        let op = if round % 7 == 6 {
            values.remove(key);
            Op::DeleteRange(DeleteRangeRequest { key: key.into(), ..DeleteRangeRequest::default() })
        } else {
            values.insert(key, round.to_string());
            Op::Put(PutRequest { key: key.into(), value: round.to_string().into(), ..PutRequest::default() })
        };
        node.propose(Command { op: Some(op) }).await.unwrap();
        node.linearizable().await.unwrap();
        assert_eq!(get(node, key).as_ref(), values.get(key), "round {round}");
        if round % 10 == 9 {
            let request = CompactionRequest { revision: node.view().head.revision, physical: false };
            node.propose(Command { op: Some(Op::Compaction(request)) }).await.unwrap();
        }
    }
}

#[tokio::test]
async fn readers_that_race_the_applier_never_read_a_stale_version() {
    let cluster = Cluster::start(1, 10_000);
    let node = cluster.node(0);
    write(node, "0", "the member has a leader").await;
    // The readers stop when this is dropped, also by a panic.
    let writing = Arc::new(());
    let start_reader = |_| {
        let (node, writing) = (node.clone(), Arc::downgrade(&writing));
        std::thread::spawn(move || {
            let mut held = node.view();
            while writing.strong_count() > 0 {
                let now = node.view();
                // A slow reader first: it must neither see nor overwrite what was cached since.
                check_cached_reads(&held);
                check_cached_reads(&now);
                if now.applied > held.applied + 5 {
                    held = now;
                }
                std::thread::yield_now();
            }
            held.applied
        })
    };
    let readers = [0, 1].map(start_reader);
    let first = node.view().applied;
    change_keys(node).await;
    drop(writing);
    for reader in readers {
        assert!(reader.join().unwrap() > first, "the reader ran during the writes");
    }
}
