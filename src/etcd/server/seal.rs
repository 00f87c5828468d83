//! Beacon authentication: an HMAC proves that the sender has the cluster key, and a nonce proves freshness.
//!
//! Each message carries its sender's current nonce and echoes nonces that the sender has received. A beacon
//! is fresh only if it echoes the receiver's nonce, which a replayed one cannot. A machine that sends no
//! beacons announces its nonce with an empty one, a *challenge*.
//!
//! The seal follows the beacon as a protobuf field that machines without a key skip.
//!
//! No clock can be trusted at this stage, and a replayed beacon would make a machine conclude that it is a clone.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use proa_etcd_replica::founding::ALIVE_MS;
use proa_key::{ClusterKey, Keys, TAG_BYTES};
use proa_transport::tls::{Fresh, TlsError, read_keys};
use prost::Message as _;

/// How long a number is told; it counts for as long again.
const RENEW: Duration = Duration::from_secs(10);
/// Echoes fill a message up to this size, which passes tunnels unfragmented: about 110 in a member's beacon.
const TARGET_BYTES: usize = 1_200;
/// The echoes that even the largest beacon has room for.
const MIN_ECHOES: usize = 16;
/// The field's header, the sender's nonce and the HMAC.
const OVERHEAD_BYTES: usize = 3 + 8 + TAG_BYTES;
/// The limit for nonces from challenges: 5,000 machines, some with two. Beacons have as much room again.
const MAX_CHALLENGES: usize = 8_192;

/// Another machine's nonce.
struct Nonce {
    received: Instant,
    /// Whether it came without a beacon. Nonces from beacons are echoed first.
    is_challenge: bool,
    /// The number of the last message that echoed it; 0 for none.
    echoed_in: u64,
}

/// The result of checking a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opened<'a> {
    /// An authentic beacon that was sent recently.
    Fresh(&'a [u8]),
    /// An authentic beacon that may be a replay.
    Unconfirmed(&'a [u8]),
    /// This machine's own message.
    Own,
    /// A message without a valid HMAC.
    Rejected,
}

/// The field behind a beacon.
#[derive(Clone, PartialEq, prost::Message)]
struct Field {
    #[prost(bytes = "vec", tag = "15")]
    seal: Vec<u8>,
}

/// What one machine seals with, and holds others' beacons against.
pub struct Seal {
    keys: Fresh<Keys>,
    /// The number that is told, and the one before.
    ours: [u64; 2],
    renewed: Instant,
    heard: BTreeMap<u64, Nonce>,
    /// The number of beacons sealed.
    sent: u64,
    owes_echo: bool,
}

impl Seal {
    /// A seal by the key in this file.
    ///
    /// # Errors
    /// The file cannot be used.
    pub fn new(key_file: PathBuf) -> Result<Self, TlsError> {
        let read = {
            let key_file = key_file.clone();
            move || read_keys(&key_file)
        };
        let (keys, now) = (Fresh::new(vec![key_file], read)?, Instant::now());
        Ok(Self {
            keys,
            ours: [number(), number()],
            renewed: now,
            heard: BTreeMap::new(),
            sent: 0,
            owes_echo: false,
        })
    }

    /// Whether a received nonce has never been echoed.
    pub fn owes_echo(&self) -> bool {
        self.owes_echo
    }

    /// Seals a beacon, or a challenge if `beacon` is empty.
    pub fn close(&mut self, beacon: &[u8], now: Instant) -> Vec<u8> {
        self.renew(now);
        let room = (TARGET_BYTES.saturating_sub(beacon.len() + OVERHEAD_BYTES) / 8).max(MIN_ECHOES);
        let echoes = if beacon.is_empty() { Vec::new() } else { self.echoes(room, now) };
        let mut seal: Vec<u8> = [self.ours[0]].into_iter().chain(echoes).flat_map(u64::to_be_bytes).collect();
        let tag = self.keys.get().own.tag(&[beacon, &seal].concat());
        seal.extend(tag);
        [beacon, &Field { seal }.encode_to_vec()].concat()
    }

    /// Checks a message, and remembers its sender's nonce.
    pub fn open<'a>(&mut self, message: &'a [u8], now: Instant) -> Opened<'a> {
        self.renew(now);
        let keys = self.keys.get();
        let (beacon, seal) = match split(message) {
            Some((beacon, None)) if keys.takes_open => return Opened::Fresh(beacon),
            Some((beacon, Some(seal))) if has_made(keys.all(), beacon, &seal) => (beacon, seal),
            Some(_) | None => return Opened::Rejected,
        };
        let (nonces, _) = seal[..seal.len() - TAG_BYTES].as_chunks();
        let mut nonces = nonces.iter().copied().map(u64::from_be_bytes);
        match nonces.next() {
            None => return Opened::Rejected,
            Some(nonce) if self.ours.contains(&nonce) => return Opened::Own,
            Some(nonce) => self.remember(nonce, beacon, now),
        }
        match keys.takes_open || nonces.any(|nonce| self.ours.contains(&nonce)) {
            true => Opened::Fresh(beacon),
            false => Opened::Unconfirmed(beacon),
        }
    }

    /// By what the sender of a message closes his cluster.
    pub fn closer(&self, message: &[u8]) -> Option<Closer> {
        closer(message, Some(&*self.keys.get()))
    }

    fn renew(&mut self, now: Instant) {
        let age = now.saturating_duration_since(self.renewed);
        if age >= RENEW {
            self.ours = [number(), if age < 2 * RENEW { self.ours[0] } else { number() }];
            self.renewed = now;
            self.expire(now);
        }
    }

    fn expire(&mut self, now: Instant) {
        self.heard.retain(|_, it| now.saturating_duration_since(it.received).as_millis() < ALIVE_MS.into());
    }

    /// The `room` nonces that have waited longest for an echo.
    fn echoes(&mut self, room: usize, now: Instant) -> Vec<u64> {
        self.expire(now);
        self.sent += 1;
        let mut queue: Vec<_> = self.heard.iter_mut().collect();
        queue.sort_by_key(|(_, it)| (it.is_challenge, it.echoed_in));
        queue.iter_mut().take(room).for_each(|(_, it)| it.echoed_in = self.sent);
        self.owes_echo = queue.iter().any(|(_, it)| it.echoed_in == 0);
        queue.iter().take(room).map(|(nonce, _)| **nonce).collect()
    }

    fn remember(&mut self, nonce: u64, beacon: &[u8], now: Instant) {
        let is_challenge = beacon.is_empty();
        let limit = if is_challenge { MAX_CHALLENGES } else { 2 * MAX_CHALLENGES };
        if let Some(known) = self.heard.get_mut(&nonce) {
            (known.received, known.is_challenge) = (now, is_challenge);
        } else if self.heard.len() < limit {
            self.heard.insert(nonce, Nonce { received: now, is_challenge, echoed_in: 0 });
            self.owes_echo = true;
        }
    }
}

/// By what the sender of a message closes his cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closer {
    /// By nothing.
    Nothing,
    /// By one of our keys.
    OurKey,
    /// By another one.
    AnotherKey,
}

/// What a message says of its sender's key to who has these keys; `None` if it is no message.
/// It may be an old one, so nothing but words for people follows from it.
pub fn closer(message: &[u8], keys: Option<&Keys>) -> Option<Closer> {
    let (beacon, seal) = split(message)?;
    let Some(seal) = seal else { return Some(Closer::Nothing) };
    let is_ours = keys.is_some_and(|keys| has_made(keys.all(), beacon, &seal));
    Some(if is_ours { Closer::OurKey } else { Closer::AnotherKey })
}

/// The beacon in a message, and its seal if it has one.
fn split(message: &[u8]) -> Option<(&[u8], Option<Vec<u8>>)> {
    let field = Field::decode(message).ok()?;
    if field.seal.len() < TAG_BYTES {
        return Some((message, None));
    }
    let beacon = message.strip_suffix(field.encode_to_vec().as_slice())?;
    Some((beacon, Some(field.seal)))
}

/// Whether one of these keys has made the seal of a beacon.
fn has_made<'a>(mut keys: impl Iterator<Item = &'a ClusterKey>, beacon: &[u8], seal: &[u8]) -> bool {
    let (numbers, tag) = seal.split_at(seal.len() - TAG_BYTES);
    let signed = [beacon, numbers].concat();
    keys.any(|key| key.has_tagged(&signed, tag))
}

/// A number that nobody guesses: the hasher's keys come from the system's random source.
pub fn number() -> u64 {
    RandomState::new().build_hasher().finish()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use proa_key::ClusterKey;

    fn seal(folder: &tempfile::TempDir, byte: u8, more: &str) -> Seal {
        let path = folder.path().join(format!("{byte}{}", more.len()));
        std::fs::write(&path, ClusterKey::from_random([byte; 16]).reveal() + more).unwrap();
        Seal::new(path).unwrap()
    }

    #[test]
    fn only_who_has_the_key_and_speaks_now_is_heard() {
        let folder = tempfile::tempdir().unwrap();
        let [mut here, mut there] = [(); 2].map(|()| seal(&folder, 1, ""));
        let mut stranger = seal(&folder, 2, "");
        let now = Instant::now();
        let first = there.close(b"", now);
        assert_eq!(here.open(&first, now), Opened::Unconfirmed(b""), "it may be of last year");
        // It has heard nothing of us, and then it has.
        assert_eq!(here.open(&there.close(&[8, 1], now), now), Opened::Unconfirmed(&[8, 1]));
        there.open(&here.close(b"", now), now);
        let beacon = there.close(&[8, 1], now);
        assert_eq!(here.open(&beacon, now), Opened::Fresh(&[8, 1]));
        stranger.open(&here.close(b"", now), now);
        assert_eq!(here.open(&stranger.close(&[8, 1], now), now), Opened::Rejected, "another key");
        assert_eq!(here.open(&[8, 1], now), Opened::Rejected, "no key");
        let mut changed = beacon.clone();
        changed[1] = 2;
        assert_eq!(here.open(&changed, now), Opened::Rejected, "another beacon");
        // Somebody has recorded it.
        assert_eq!(here.open(&beacon, now + 2 * RENEW), Opened::Unconfirmed(&[8, 1]));
    }

    #[test]
    fn people_are_told_whose_key_is_missing() {
        let folder = tempfile::tempdir().unwrap();
        let [mut here, mut there, mut stranger] = [1, 1, 2].map(|byte| seal(&folder, byte, ""));
        let now = Instant::now();
        let closers = [there.close(&[8, 1], now), stranger.close(&[8, 1], now), vec![8, 1], vec![255]];
        let closers = closers.map(|message| here.closer(&message));
        assert_eq!(closers, [Some(Closer::OurKey), Some(Closer::AnotherKey), Some(Closer::Nothing), None]);
        assert_eq!(closer(&here.close(&[8, 1], now), None), Some(Closer::AnotherKey));
    }

    #[test]
    fn a_cluster_that_is_being_closed_hears_everybody() {
        let folder = tempfile::tempdir().unwrap();
        let (mut here, mut next) = (seal(&folder, 1, "\nopen"), seal(&folder, 1, ""));
        let now = Instant::now();
        assert_eq!(here.open(&[8, 1], now), Opened::Fresh(&[8, 1]));
        assert_eq!(here.open(&next.close(&[8, 1], now), now), Opened::Fresh(&[8, 1]));
    }

    #[test]
    fn a_beacon_is_answered_at_once_however_many_machines_challenge() {
        let folder = tempfile::tempdir().unwrap();
        let [mut member, mut copy] = [(); 2].map(|()| seal(&folder, 1, ""));
        let now = Instant::now();
        (0..20_000).for_each(|nonce| member.remember(nonce, b"", now));
        member.open(&copy.close(&[8, 2], now), now);
        for _ in 0..3 {
            assert_eq!(copy.open(&member.close(&[8, 1], now), now), Opened::Fresh(&[8, 1]));
        }
    }

    #[test]
    fn every_challenge_is_echoed_before_any_is_repeated() {
        let folder = tempfile::tempdir().unwrap();
        let mut member = seal(&folder, 1, "");
        let now = Instant::now();
        (0..5000).for_each(|nonce| member.remember(nonce, b"", now));
        let mut echoed = Vec::new();
        while member.owes_echo() {
            echoed.extend(member.echoes(100, now));
        }
        assert!(echoed.into_iter().eq(0..5000));
        assert!(member.close(&[8, 1], now).len() <= TARGET_BYTES);
    }
}
