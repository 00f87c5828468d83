//! Replays of hand-built logs, for the cases that real etcd rarely or never produces in a test.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use proa_etcd_api::etcdserverpb::request_op::Request as TxnOp;
use proa_etcd_api::etcdserverpb::{self as pb, RequestOp};
use prost::Message;

use super::membership::{ADD, ConfChange, REMOVE};
use super::request::{Header, Operation, Request, SetVersion};
use super::snap_file::{Envelope, Position, RaftSnapshot, expiry_ns};
use super::v2_request::V2Request;
use super::wal::{self, Entry, HardState, Pair, Record};
use super::*;
use crate::{Machine, MemView, range, v2};

const ME: u64 = 1;

/// A WAL file under construction.
#[derive(Clone)]
struct Log {
    bytes: Vec<u8>,
    crc: u32,
    last_index: u64,
}

impl Log {
    /// The log of a new single-member cluster.
    fn new() -> Self {
        let log = Self { bytes: Vec::new(), crc: 0, last_index: 0 }.record(wal::CRC, Vec::new());
        log.record(wal::METADATA, Pair { first: ME, second: 9 }.encode_to_vec()).member(ADD, ME).commit()
    }

    fn record(mut self, kind: i64, data: Vec<u8>) -> Self {
        self.crc = crc32c::crc32c_append(self.crc, &data);
        let body = Record { kind, crc: self.crc, data }.encode_to_vec();
        let padding = (8 - body.len() % 8) % 8;
        let mark = if padding == 0 { 0 } else { (0x80 | padding as u64) << 56 };
        self.bytes.extend((body.len() as u64 | mark).to_le_bytes());
        self.bytes.extend(body.into_iter().chain(std::iter::repeat_n(0, padding)));
        self
    }

    fn entry(mut self, kind: i32, data: Vec<u8>) -> Self {
        self.last_index += 1;
        let entry = Entry { kind, index: self.last_index, data: data.into() };
        self.record(wal::ENTRY, entry.encode_to_vec())
    }

    fn commit(self) -> Self {
        let commit = self.last_index;
        self.record(wal::STATE, HardState { commit }.encode_to_vec())
    }

    /// The next entry gets this index.
    fn at(self, index: u64) -> Self {
        Self { last_index: index - 1, ..self }
    }

    fn member(self, kind: i32, id: u64) -> Self {
        let context = format!(r#"{{"peerURLs":["http://m{id}"]}}"#).into_bytes();
        self.entry(wal::CONF_CHANGE, ConfChange { kind, id, context }.encode_to_vec())
    }

    fn by(self, user: &str, auth_revision: u64, operation: Operation) -> Self {
        let header = Some(Header { user: user.to_owned(), auth_revision });
        self.entry(wal::NORMAL, Request { header, operation: Some(operation) }.encode_to_vec())
    }

    fn then(self, operation: Operation) -> Self {
        self.by("", 0, operation)
    }

    fn put(self, key: &'static str) -> Self {
        self.then(Operation::Put(put(key)))
    }

    fn v2(self, request: V2Request) -> Self {
        self.entry(wal::NORMAL, request.encode_to_vec())
    }

    fn version(self, version: &'static str) -> Self {
        self.then(Operation::SetVersion(SetVersion { version: version.into() }))
    }

    fn alarm(self, action: pb::alarm_request::AlarmAction, kind: pb::AlarmType) -> Self {
        self.then(Operation::Alarm(pb::AlarmRequest {
            action: action.into(),
            member_id: ME,
            alarm: kind.into(),
        }))
    }

    /// Enables authentication, for root and a user `guest` without roles. The auth revision is 4.
    fn with_auth(self) -> Self {
        let add = |name: &str| {
            Operation::UserAdd(pb::AuthUserAddRequest { name: name.into(), ..Default::default() })
        };
        let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
        let users = self.then(add("root")).then(add("guest")).then(Operation::UserGrantRole(grant));
        users.then(Operation::AuthEnable(pb::AuthEnableRequest {}))
    }
}

fn put(key: &'static str) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), ..Default::default() }
}

fn txn(operations: Vec<TxnOp>) -> pb::TxnRequest {
    let success = operations.into_iter().map(|operation| RequestOp { request: Some(operation) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}

fn set(path: &'static str) -> V2Request {
    V2Request { method: "PUT".into(), path: path.into(), ..V2Request::default() }
}

/// The v3 keys and then the v2 keys after a replay on an empty database, or the error.
fn replayed(backend: Backend, snap_file: Option<SnapFile>, log: &[u8], options: Options) -> String {
    let run = || {
        let start = snap_file.as_ref().map_or(backend.start_without_snap_file(), |file| file.index);
        let mut wal = Wal::new(start, backend.consistent_index);
        wal.read_last(&mut &*log)?;
        let mut replay = plan(backend, snap_file, wal, options)?;
        let mut view = MemView::default();
        let mut machine = Machine::load(&view)?;
        while let Some(writes) =
            replay.next_batch(&mut machine, &view, &|password| Some(password.to_owned()))?
        {
            view.apply(&writes);
        }
        let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        let keys = range(&view, machine.head(), &all).unwrap().kvs.into_iter().map(|kv| kv.key);
        let nodes =
            v2::get(&view, b"/1", false, 0).unwrap().node.unwrap().nodes.into_iter().map(|node| node.key);
        Ok::<_, MigrationError>(
            keys.chain(nodes).map(|key| key.escape_ascii().to_string()).collect::<Vec<_>>(),
        )
    };
    run().map_or_else(|error| error.to_string(), |keys| keys.join(" "))
}

fn check(rows: Vec<(&str, Log, &str)>, options: Options) {
    for (name, log, want) in rows {
        assert_eq!(replayed(Backend::default(), None, &log.bytes, options), want, "{name}");
    }
}

#[test]
fn uncommitted_entries_count_only_for_a_sole_voter() {
    let pair = || Log::new().member(ADD, 2).put("a").commit();
    let clustered = "it is one of 2 members of an etcd cluster";
    let removed = "the member was removed from its cluster, or has not finished joining it";
    #[rustfmt::skip]
    check(vec![
        ("alone",               Log::new().put("a").commit().put("b"),            "a b"),
        ("overwritten",         Log::new().put("a").put("x").put("y").at(3).put("b"), "a b"),
        ("one of two",          pair(),                                           clustered),
        ("addition pending",    Log::new().member(ADD, 2),                        clustered),
        ("removal pending",     pair().member(REMOVE, 2),                         clustered),
        ("alone again",         pair().member(REMOVE, 2).commit().put("b"),       "a b"),
        ("rejected addition",   pair().member(REMOVE, 2).member(ADD, 2).commit(), "a"),
        ("removed",             pair().member(REMOVE, ME).commit(),               removed),
    ], Options::default());
    #[rustfmt::skip]
    check(vec![
        ("forced, one of two",  pair().put("b").v2(set("/1/c")),       "a"),
        ("forced, alone",       Log::new().put("a").commit().put("b"), "a b"),
    ], Options { force_new_cluster: true, ..Options::default() });
}

#[test]
fn rejected_requests_stay_rejected_and_ambiguous_ones_stop_the_migration() {
    use pb::AlarmType::{Corrupt, Nospace};
    use pb::alarm_request::AlarmAction::{Activate, Deactivate};
    let auth = || Log::new().put("a").with_auth();
    let delete = |key: &'static str| pb::DeleteRangeRequest { key: key.into(), ..Default::default() };
    let nested =
        |key| Operation::Txn(txn(vec![TxnOp::RequestTxn(txn(vec![TxnOp::RequestDeleteRange(delete(key))]))]));
    let future =
        TxnOp::RequestRange(pb::RangeRequest { key: "a".into(), revision: 99, ..Default::default() });
    let failing = || Operation::Txn(txn(vec![TxnOp::RequestPut(put("b")), future.clone()]));
    let unknown = [0xa2, 0x9c, 0x01, 0].to_vec();
    let ambiguous = |index: u64, request| MigrationError::Ambiguous { index, request }.to_string();
    let lenient = ambiguous(7, "a transaction that passes only the permission check of older releases");
    let failed_read = ambiguous(3, "a transaction that failed because of a read in it");
    let undecodable = ambiguous(2, "a request that Proa cannot decode");
    #[rustfmt::skip]
    check(vec![
        ("denied",              auth().by("guest", 4, Operation::DeleteRange(delete("a"))), "a"),
        ("anonymous",           auth().put("b"),                                            "a"),
        ("stale token",         auth().by("root", 3, Operation::Put(put("b"))),             "a"),
        ("allowed",             auth().by("root", 4, Operation::Put(put("b"))),             "a b"),
        ("denied auth change",  auth().by("guest", 4, Operation::AuthDisable(Default::default())).put("b"), "a"),
        ("nested delete",       auth().by("guest", 4, nested("a")),                         &lenient),
        ("nested, no effect",   auth().by("guest", 4, nested("b")),                         "a"),
        ("failed read, 3.5",    Log::new().version("3.5.0").then(failing()),                "b"),
        ("failed read, 3.6",    Log::new().version("3.6.0").then(failing()),                &failed_read),
        ("over quota",          Log::new().alarm(Activate, Nospace).put("a").v2(set("/1/b")), "/1/b"),
        ("disarmed",            Log::new().alarm(Activate, Nospace).alarm(Deactivate, Nospace).put("a"), "a"),
        ("corrupt",             Log::new().alarm(Activate, Corrupt),                        "etcd has raised a CORRUPT alarm"),
        ("unknown request",     Log::new().entry(wal::NORMAL, unknown),                     &undecodable),
        ("binary v2 path",      Log::new().v2(V2Request { path: b"/1/\xff"[..].into(), ..set("") }), "/1/\\xff"),
    ], Options::default());
}

#[test]
fn a_torn_end_is_dropped_and_other_damage_is_reported() {
    let first = Log::new().put("a");
    let large = pb::PutRequest { value: vec![7; 2000].into(), ..put("b") };
    let whole = first.clone().then(Operation::Put(large)).put("c").bytes;
    let (start, damaged) =
        (first.bytes.len(), format!("the record at byte {} is corrupt", first.bytes.len()));
    let with = |range: std::ops::Range<usize>, byte: u8| {
        let mut bytes = whole.clone();
        bytes[range].fill(byte);
        bytes
    };
    #[rustfmt::skip]
    let rows = [
        ("preallocated",     [&whole[..], &[0; 64]].concat(),        "a b c"),
        ("cut in a record",  whole[..start + 100].to_vec(),          "a"),
        ("cut in a length",  whole[..start + 3].to_vec(),            "a"),
        ("unwritten sector", with(1024..1536, 0),                    "a"),
        ("flipped byte",     with(1024..1025, 8),                    &damaged),
        ("gap",              first.clone().at(5).put("b").bytes,     "entries 3 to 4 are missing, and no intact .snap file covers them"),
        ("lost end",         first.clone().at(5).commit().bytes,     "entry 4 is committed, but the last is 2"),
    ];
    for (name, log, want) in rows {
        assert_eq!(replayed(Backend::default(), None, &log, Options::default()), want, "{name}");
    }
    assert!(Wal::new(0, 0).read(&mut &whole[..start + 100]).is_err(), "only the last file may be torn");
}

#[test]
fn without_v2_data_the_members_come_from_the_database() {
    let mut backend = Backend { consistent_index: 8, release: Release::V3_6, ..Backend::default() };
    backend.membership.insert(b"1", br#"{"peerURLs":["http://m1"]}"#).unwrap();
    let data =
        RaftSnapshot { data: "".into(), position: Some(Position { index: 7, term: 2 }) }.encode_to_vec();
    let file = Envelope { crc: crc32c::crc32c(&data), data: data.into() }.encode_to_vec();
    let log = Log::new().at(8).put("applied").put("new").bytes;
    for snap_file in [Some(SnapFile::decode(file.clone()).unwrap()), None] {
        assert_eq!(replayed(backend.clone(), snap_file, &log, Options::default()), "new");
    }
    let mut damaged = file;
    *damaged.last_mut().unwrap() ^= 1;
    assert!(SnapFile::decode(damaged).is_none());
}

#[test]
fn expiry_times_are_read_in_any_time_zone() {
    #[rustfmt::skip]
    let rows = [
        ("1970-01-01T00:00:01Z",                Some(1_000_000_000)),
        ("2026-12-20T08:43:46.5Z",              Some(1_797_756_226_500_000_000)),
        ("2026-12-20T03:43:46.5-05:00",         Some(1_797_756_226_500_000_000)),
        ("2026-12-20T05:13:46-03:30",           Some(1_797_756_226_000_000_000)),
        ("2026-12-20T14:28:46.000000001+05:45", Some(1_797_756_226_000_000_001)),
        ("2024-03-01T02:00:00+14:00",           Some(1_709_208_000_000_000_000)),
        ("0001-01-01T00:00:00Z",                Some(0)),
        ("2026-12-20T08:43:46",                 None),
        ("9999-01-01T00:00:00Z",                None),
        ("",                                    None),
    ];
    for (text, want) in rows {
        assert_eq!(expiry_ns(text).ok(), want, "{text}");
    }
}

mod mutation {
    use super::*;

    #[test]
    fn a_damaged_wal_yields_only_a_state_that_was_written() {
        // As etcd encodes them: a state has a term and a vote, and an entry has its type even if that is 0.
        let state = |log: Log, commit| log.record(wal::STATE, vec![8, 2, 16, 1, 24, commit]);
        let steps: [&dyn Fn(Log) -> Log; 12] = [
            &|log| log.record(wal::CRC, Vec::new()),
            &|log| log.record(wal::METADATA, Pair { first: ME, second: 9 }.encode_to_vec()),
            &|log| log.record(wal::SNAPSHOT, vec![8, 0, 16, 0]),
            &|log| log.member(ADD, ME),
            &|log| state(log, 1),
            &|log| log.put("overwritten"),
            &|log| log.at(2).put("a"),
            &|log| log.put("overwritten"),
            &|log| log.record(wal::ENTRY, vec![8, 0, 16, 2, 24, 3]),
            &|log| state(log, 3),
            &|log| log.v2(set("/1/b")),
            &|log| state(log, 4),
        ];
        let read = |mut bytes: &[u8]| {
            let mut wal = Wal::new(0, 0);
            wal.read_last(&mut bytes).ok().map(|()| (wal.commit, wal.entries))
        };
        let mut log = Log { bytes: Vec::new(), crc: 0, last_index: 0 };
        let (mut written, mut type_offsets) = (vec![read(&[]).unwrap()], Vec::new());
        for step in steps {
            type_offsets.push(log.bytes.len() + 9);
            log = step(log);
            written.push(read(&log.bytes).unwrap());
        }
        let check =
            |bytes: &[u8]| read(bytes).inspect(|it| assert!(written.contains(it), "{it:?}")).is_some();
        let preallocated = [&log.bytes[..], &[0; 64]].concat();
        proa_test_mutation::check_bytes(5000, &[&log.bytes, &preallocated], check);

        // The checksum does not cover the type of a record, so every wrong type is tried.
        for offset in type_offsets {
            for kind in wal::METADATA..=wal::SNAPSHOT {
                let mut bytes = log.bytes.clone();
                bytes[offset] = kind as u8;
                check(&bytes);
            }
        }
    }
}
