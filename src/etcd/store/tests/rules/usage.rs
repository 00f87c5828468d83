//! The ledger of what each stack has written.

use super::*;
use proa_etcd_api::command::{Proposal, Requester, V2Write, v2_write::Kind};
use proa_etcd_store::usage::{cost, used_bytes, written_bytes};

/// Applies a command of a stack, or of no stack if that is empty, and checks its predicted cost.
fn apply(store: &mut Store, stack: &str, op: Op) {
    let figures = |view: &MemView| (used_bytes(view, stack), written_bytes(view, stack));
    let (predicted, before) = (cost(&store.view, stack, &op), figures(&store.view));
    let requester = Some(Requester { stack: stack.to_owned(), ..Requester::default() });
    let (proposal, mut writes) =
        (Proposal { id: 1, command: Some(Command { op: Some(op) }), requester }, Writes::default());
    let reply = store.machine.apply_proposal(&store.view, &mut writes, &proposal).reply.unwrap();
    assert!(!matches!(reply, Reply::V2(Err(_))), "{reply:?}");
    store.view.apply(&writes);
    if !stack.is_empty() {
        let (used, written) = figures(&store.view);
        let actual = (used.saturating_sub(before.0), written - before.1);
        assert_eq!(actual, (predicted.used_bytes, predicted.written_bytes), "{proposal:?}");
    }
}

fn v2(kind: Kind, path: &'static str, value: &'static str) -> V2Write {
    V2Write { kind: kind as i32, path: path.into(), value: value.into(), ..V2Write::default() }
}

fn is_ledger(key: &[u8]) -> bool {
    key.starts_with(b"Q")
}

#[test]
fn a_stack_is_charged_for_what_exists_and_it_wrote_last() {
    let keep_value = Op::Put(PutRequest { ignore_value: true, ..put_request("a", "") });
    let two = ["x", "y"].map(|key| Request::RequestPut(put_request(key, "1"))).into();
    let refresh = V2Write { refresh: true, ..v2(Kind::Set, "/1/d/n", "") };
    let remove = V2Write { recursive: true, ..v2(Kind::Delete, "/1/d", "") };
    #[rustfmt::skip]
    let steps = [
        ("a new key",             "s",  put("a", "12345"),                                [265, 0]),
        ("a shorter value",       "s",  put("a", "1"),                                    [261, 0]),
        ("another stack takes it", "s2", keep_value,                                      [0, 261]),
        ("an operator takes it",  "",   put("a", "1"),                                    [0, 0]),
        ("a transaction",         "s",  Op::Txn(txn(vec![], two, vec![])),                [522, 0]),
        ("another one deletes",   "s2", delete("x", "z"),                                 [0, 0]),
        ("a lease",               "s",  grant(5),                                         [288, 0]),
        ("a leased key",          "s",  put_leased("l", "1", 5),                          [549, 0]),
        ("the lease ends",        "",   revoke(&[5]),                                     [0, 0]),
        ("a node and its parent", "s",  Op::V2Write(v2(Kind::Set, "/1/d/n", "123")),      [555, 0]),
        ("a refresh",             "s",  Op::V2Write(refresh),                             [555, 0]),
        ("a queue in it",         "s2", Op::V2Write(v2(Kind::CreateInOrder, "/1/d", "1")), [555, 357]),
        ("the parent remains",    "s",  Op::V2Write(v2(Kind::Delete, "/1/d/n", "")),      [272, 357]),
        ("the directory goes",    "",   Op::V2Write(remove),                              [0, 0]),
    ];
    let (mut store, mut unattributed) = (Store::new(), Store::new());
    for (name, stack, op, want) in steps {
        unattributed.apply(op.clone());
        apply(&mut store, stack, op);
        assert_eq!(["s", "s2"].map(|stack| used_bytes(&store.view, stack)), want, "{name}");
    }
    // A member that keeps no ledger has the same state otherwise.
    assert!(store.view.entries().filter(|(key, _)| !is_ledger(key)).eq(unattributed.view.entries()));
}

#[test]
fn the_entries_of_deleted_keys_do_not_accumulate() {
    let mut store = Store::new();
    for number in 0..100 {
        apply(&mut store, "a", put(&format!("kept{number:03}"), ""));
    }
    for number in 0..1000 {
        apply(&mut store, "b", put(&format!("queue{number:04}"), ""));
        apply(&mut store, "", delete("queue", "r"));
    }
    let entries = store.view.entries().filter(|(key, _)| is_ledger(key)).count();
    assert!(entries < 200, "{entries}");
    assert_eq!(used_bytes(&store.view, "a"), 100 * 284);
}
