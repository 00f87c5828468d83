//! What a command will read, as far as that is known before it is applied.

use proa_etcd_api::command::{Command, command::Op};

use crate::{keys, v2};

/// What all versions begin with of the user key that a command reads first, or the key of its node.
/// It is a guess for [`crate::View::look_ahead`]: a wrong one costs a little time.
pub fn soon_read(command: &Command) -> Option<Vec<u8>> {
    match command.op.as_ref()? {
        Op::Put(request) => Some(keys::versions_of(&request.key)),
        Op::DeleteRange(request) => Some(keys::versions_of(&request.key)),
        Op::Txn(request) => Some(keys::versions_of(&request.compare.first()?.key)),
        Op::V2Write(request) => Some(v2::node_key(&request.path)),
        Op::Compaction(_)
        | Op::LeaseGrant(_)
        | Op::LeaseRevoke(_)
        | Op::LeaseCheckpoint(_)
        | Op::Alarm(_)
        | Op::Member(_)
        | Op::Auth(_)
        | Op::V2Expire(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use proa_etcd_api::command::V2Write;
    use proa_etcd_api::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, TxnRequest};

    use super::*;
    use crate::{Entry, Machine, View, Writes};

    /// An empty view that keeps what it is asked for.
    #[derive(Default)]
    struct Asked(RefCell<Vec<Vec<u8>>>);

    impl View for Asked {
        fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
            self.0.borrow_mut().push(key.to_vec());
            None
        }

        fn scan<'a>(&'a self, from: &[u8], _: &[u8]) -> Box<dyn Iterator<Item = Entry> + 'a> {
            self.0.borrow_mut().push(from.to_vec());
            Box::new(std::iter::empty())
        }
    }

    #[test]
    fn what_is_named_is_read() {
        let compare = vec![Compare { key: "c".into(), ..Compare::default() }];
        for op in [
            Op::Put(PutRequest { key: "a\0".into(), ..PutRequest::default() }),
            Op::DeleteRange(DeleteRangeRequest { key: "b".into(), ..DeleteRangeRequest::default() }),
            Op::Txn(TxnRequest { compare, ..TxnRequest::default() }),
            Op::V2Write(V2Write { path: "/1/d".into(), ..V2Write::default() }),
        ] {
            let (view, command) = (Asked::default(), Command { op: Some(op) });
            Machine::load(&view).expect("a new store").apply(&view, &mut Writes::default(), &command);
            assert!(soon_read(&command).is_some_and(|key| view.0.borrow().contains(&key)), "{command:?}");
        }
    }
}
