//! From etcd's buckets to a new store.

use proa_etcd_api::authpb::Role;
use proa_etcd_api::command::{AuthHead, AuthUser};
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};

use super::bolt::{BadFile, Bolt};
use super::messages::{Lease, User};
use super::{V2_BUCKET, split_revision_key};
use crate::keys::{self, Kind, Place};
use crate::machine::{Corrupt, Machine};
use crate::record::{Head, LeaseRecord, Record, tombstone};
use crate::v2;
use crate::view::{Entry, View};
use crate::walk::{Found, NEWEST, Unread, Walk};

/// What becomes of the revisions that clients may remember.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Past {
    /// The store goes on at the snapshot's revision.
    Kept,
    /// The store goes on this much later, so that no revision is given twice.
    Bumped(i64),
    /// And everything before can no longer be asked for: who watches from a
    /// revision of before is told to look again.
    GivenUp(i64),
}

/// What was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Imported {
    /// How far the new store is.
    pub head: Head,
    /// Versions of keys.
    pub versions: u64,
}

/// Takes an entry that is to be stored.
type Store<'a> = dyn FnMut(Entry) + 'a;

fn bad(bucket: &str, key: &[u8], what: &'static str) -> BadFile {
    BadFile::Entry { bucket: bucket.to_owned(), key: key.escape_ascii().to_string(), what }
}

/// Reads keys, leases, users, roles and the v2 tree out of a snapshot and has
/// them stored, in any order. Members and alarms stay behind: those of a new
/// cluster are its own.
///
/// Afterwards store the [`attachments`] of a view of what was stored.
///
/// # Errors
/// [`BadFile`]; what was stored by then is no store.
pub fn import(bolt: &Bolt<'_>, past: Past, store: &mut Store<'_>) -> Result<Imported, BadFile> {
    let (mut last, mut versions) = (None, 0);
    bolt.each("key", &mut |key, value| {
        last = Some(put_version(store, last, key, value)?);
        versions += 1;
        Ok(())
    })?;
    let revision = last.map_or(Head::EMPTY.revision, |last| last.main);
    let head = bump(Head { revision, compact_revision: compact_revision(bolt)? }, past)
        .ok_or_else(|| BadFile::Io("the bumped revision overflows".to_owned()))?;
    store((keys::HEAD.to_vec(), head.encode()));
    bolt.each("lease", &mut |key, value| put_lease(store, key, value))?;
    put_auth(bolt, store)?;
    bolt.each(V2_BUCKET, &mut |key, value| match key >= v2::ALL && key < v2::ALL_END {
        true => {
            store((key.to_vec(), value.to_vec()));
            Ok(())
        }
        false => Err(bad(V2_BUCKET, key, "it is not a valid v2 record")),
    })?;
    Ok(Imported { head, versions })
}

fn bump(found: Head, past: Past) -> Option<Head> {
    let at = Head { revision: found.revision.max(found.compact_revision), ..found };
    Some(match past {
        Past::Kept => at,
        Past::Bumped(by) => Head { revision: at.revision.checked_add(by)?, ..at },
        Past::GivenUp(by) => {
            let revision = at.revision.checked_add(by)?;
            Head { revision, compact_revision: revision }
        }
    })
}

fn put_version(
    store: &mut Store<'_>,
    last: Option<Place>,
    key: &[u8],
    value: &[u8],
) -> Result<Place, BadFile> {
    let (place, kind) = split_revision_key(key).ok_or_else(|| bad("key", key, "it is not a revision"))?;
    if last >= Some(place) {
        return Err(bad("key", key, "duplicate revision"));
    }
    // `etcdutl snapshot restore --bump-revision` marks the new revision with an empty entry.
    if value.is_empty() {
        return Ok(place);
    }
    let kv = read_kv(value).ok_or_else(|| bad("key", key, "its value is not a key-value record"))?;
    let Kv { key: name, mod_revision, record } = kv;
    match kind {
        Kind::Tombstone => tombstone(name, place).into_iter().for_each(store),
        Kind::Put | Kind::PutApart
            if mod_revision != place.main || record.create_revision > place.main || record.version < 1 =>
        {
            return Err(bad("key", key, "the record's revision does not match its key"));
        }
        Kind::Put | Kind::PutApart => record.entries(name, place).for_each(store),
    }
    Ok(place)
}

/// What etcd stores of a version, its bytes where they were read.
struct Kv<'a> {
    key: &'a [u8],
    mod_revision: i64,
    record: Record<&'a [u8]>,
}

/// Reads a `mvccpb.KeyValue`. There may be millions, and prost would copy each key and value.
fn read_kv(mut message: &[u8]) -> Option<Kv<'_>> {
    let record = Record { create_revision: 0, version: 0, lease: 0, value: &[][..] };
    let mut kv = Kv { key: &[], mod_revision: 0, record };
    while !message.is_empty() {
        let (field, wire_type) = decode_key(&mut message).ok()?;
        // There are no fields of other types.
        let number = match wire_type {
            WireType::Varint | WireType::LengthDelimited => decode_varint(&mut message).ok()?,
            _ => return None,
        };
        let bytes = match wire_type {
            WireType::LengthDelimited => message.split_off(..usize::try_from(number).ok()?)?,
            _ => &[],
        };
        match (field, wire_type) {
            (1, WireType::LengthDelimited) => kv.key = bytes,
            (2, WireType::Varint) => kv.record.create_revision = number as i64,
            (3, WireType::Varint) => kv.mod_revision = number as i64,
            (4, WireType::Varint) => kv.record.version = number as i64,
            (5, WireType::LengthDelimited) => kv.record.value = bytes,
            (6, WireType::Varint) => kv.record.lease = number as i64,
            (1..=6, _) => return None,
            (_, _) => {}
        }
    }
    Some(kv)
}

/// The newest revision up to which history was given up, done with or not.
fn compact_revision(bolt: &Bolt<'_>) -> Result<i64, BadFile> {
    let mut newest = Head::EMPTY.compact_revision;
    bolt.each("meta", &mut |key, value| {
        if matches!(key, b"scheduledCompactRev" | b"finishedCompactRev") {
            let (place, _) =
                split_revision_key(value).ok_or_else(|| bad("meta", key, "it is not a revision"))?;
            newest = newest.max(place.main);
        }
        Ok(())
    })?;
    Ok(newest)
}

fn put_lease(store: &mut Store<'_>, key: &[u8], value: &[u8]) -> Result<(), BadFile> {
    let lease = Lease::decode(value).map_err(|_| bad("lease", key, "its value is not a lease"))?;
    if lease.id.to_be_bytes() != key || lease.id == 0 {
        return Err(bad("lease", key, "the lease ID does not match its key"));
    }
    let record = LeaseRecord { granted_ttl: lease.ttl, remaining_ttl: lease.remaining_ttl };
    store((keys::lease(lease.id), record.encode()));
    Ok(())
}

fn put_auth(bolt: &Bolt<'_>, store: &mut Store<'_>) -> Result<(), BadFile> {
    let mut head = AuthHead { enabled: false, revision: 1, disabled_revision: 0 };
    bolt.each("auth", &mut |key, value| {
        match key {
            b"authEnabled" => head.enabled = value == [1],
            b"authRevision" => {
                let number = value.try_into().map_err(|_| bad("auth", key, "it is not a number"))?;
                head.revision = u64::from_be_bytes(number).max(1);
            }
            _ => {}
        }
        Ok(())
    })?;
    store((keys::AUTH_HEAD.to_vec(), head.encode_to_vec()));
    bolt.each("authRoles", &mut |key, value| {
        let role = Role::decode(value).map_err(|_| bad("authRoles", key, "its value is not a role"))?;
        std::str::from_utf8(key).map_err(|_| bad("authRoles", key, "the name is not valid UTF-8"))?;
        store(([keys::AUTH_ROLE, key].concat(), role.encode_to_vec()));
        Ok(())
    })?;
    bolt.each("authUsers", &mut |key, value| {
        let user = User::decode(value).map_err(|_| bad("authUsers", key, "its value is not a user"))?;
        std::str::from_utf8(key).map_err(|_| bad("authUsers", key, "the name is not valid UTF-8"))?;
        let mut roles = user.roles;
        roles.sort();
        let stored = AuthUser {
            password_hash: user.password,
            roles,
            no_password: user.options.is_some_and(|options| options.no_password),
            // Whoever knew a token of before is a stranger.
            secret_revision: head.revision,
        };
        store(([keys::AUTH_USER, key].concat(), stored.encode_to_vec()));
        Ok(())
    })
}

/// What attaches keys to the leases that they name, for the entries that were
/// imported; checks first that they can be served.
///
/// # Errors
/// [`Corrupt`].
pub fn attachments(view: &dyn View) -> Result<impl Iterator<Item = Entry>, Corrupt> {
    let machine = Machine::load(view)?;
    let end = if machine.leases.is_empty() { b"K" } else { keys::VERSIONS_END };
    let newest = Walk::entries(view, b"K", end, NEWEST).map(Found::unread);
    let leased = newest.filter(move |Unread { kv, .. }| machine.lease(kv.lease).is_some());
    Ok(leased.map(|Unread { kv, .. }| (keys::attachment(kv.lease, &kv.key), Vec::new())))
}
