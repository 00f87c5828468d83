//! The seal of beacons where a key closes the cluster: who sends one has the key, and
//! speaks now.
//!
//! Each machine has a number that it changes all the time, and says which numbers of others
//! it has just heard. Only a beacon with the hearer's own number in it counts: one that
//! somebody has recorded, and sends again later, has an old one. The first of two beacons
//! from a machine is lost to that, a quarter of a second.
//!
//! The seal stands behind the beacon as a field that machines without a key skip.

use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use proa_etcd_replica::founding::ALIVE_MS;
use proa_key::{ClusterKey, Keys, TAG_BYTES};
use proa_net::tls::{Fresh, TlsError, read_keys};
use prost::Message as _;

/// How long a number is told; it counts for as long again.
const RENEW: Duration = Duration::from_secs(10);
/// Numbers of others in one beacon: those of a whole founding, and some more. Of more
/// machines each has its turn.
const TOLD: usize = 16;
/// Numbers that are kept in mind.
const MAX_HEARD: usize = 256;
/// A machine that sends no beacons of its own says its number this often.
const HELLO_EVERY: Duration = Duration::from_secs(1);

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
    spoke: Instant,
    heard: Vec<(u64, Instant)>,
    turn: usize,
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
        Ok(Self { keys, ours: [number(), number()], renewed: now, spoke: now, heard: Vec::new(), turn: 0 })
    }

    /// How long a machine may be silent from now on before it is to say its number.
    pub fn silence(&self, now: Instant) -> Duration {
        (self.spoke + HELLO_EVERY).saturating_duration_since(now)
    }

    /// A beacon with its seal; an empty one only says the number.
    pub fn close(&mut self, beacon: &[u8], now: Instant) -> Vec<u8> {
        self.spoke = now;
        if now.saturating_duration_since(self.renewed) >= RENEW {
            self.renewed = now;
            self.ours = [number(), self.ours[0]];
        }
        self.heard.retain(|(_, at)| now.saturating_duration_since(*at).as_millis() < ALIVE_MS.into());
        let count = self.heard.len();
        self.turn = if count > TOLD { (self.turn + TOLD) % count } else { 0 };
        let told = self.heard.iter().cycle().skip(self.turn).take(count.min(TOLD)).map(|(number, _)| *number);
        let numbers = std::iter::once(self.ours[0]).chain(told).flat_map(u64::to_be_bytes);
        let mut seal: Vec<u8> = numbers.collect();
        let tag = self.keys.get().own.tag(&[beacon, &seal].concat());
        seal.extend(tag);
        [beacon, &Field { seal }.encode_to_vec()].concat()
    }

    /// The beacon in a message, if it counts.
    pub fn open<'a>(&mut self, message: &'a [u8], now: Instant) -> Option<&'a [u8]> {
        let keys = self.keys.get();
        let (beacon, seal) = split(message)?;
        let Some(seal) = seal else { return keys.takes_open.then_some(beacon) };
        has_made(keys.all(), beacon, &seal).then_some(())?;
        let numbers = seal[..seal.len() - TAG_BYTES].chunks_exact(8);
        let mut numbers = numbers.filter_map(|bytes| bytes.try_into().ok()).map(u64::from_be_bytes);
        self.remember(numbers.next()?, now);
        let is_now = numbers.any(|number| self.ours.contains(&number));
        (is_now || keys.takes_open).then_some(beacon)
    }

    /// By what the sender of a message closes his cluster.
    pub fn closer(&self, message: &[u8]) -> Option<Closer> {
        closer(message, Some(&*self.keys.get()))
    }

    fn remember(&mut self, number: u64, now: Instant) {
        let known = self.heard.iter().position(|(known, _)| *known == number);
        match known {
            Some(place) => self.heard[place].1 = now,
            None if self.heard.len() < MAX_HEARD => self.heard.push((number, now)),
            None => {}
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
fn number() -> u64 {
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
        assert_eq!(here.open(&first, now), None, "it may be of last year");
        // It has heard nothing of us, and then it has.
        assert_eq!(here.open(&there.close(&[8, 1], now), now), None);
        there.open(&here.close(b"", now), now);
        let beacon = there.close(&[8, 1], now);
        assert_eq!(here.open(&beacon, now), Some(&[8, 1][..]));
        stranger.open(&here.close(b"", now), now);
        assert_eq!(here.open(&stranger.close(&[8, 1], now), now), None, "another key");
        assert_eq!(here.open(&[8, 1], now), None, "no key");
        let mut changed = beacon.clone();
        changed[1] = 2;
        assert_eq!(here.open(&changed, now), None, "another beacon");
        // Somebody has recorded it.
        let mut later = now;
        for _ in 0..2 {
            later += RENEW;
            here.close(b"", later);
        }
        assert_eq!(here.open(&beacon, later), None);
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
        assert_eq!(here.open(&[8, 1], now), Some(&[8, 1][..]));
        assert_eq!(here.open(&next.close(&[8, 1], now), now), Some(&[8, 1][..]));
    }

    #[test]
    fn of_many_machines_each_has_its_turn() {
        let folder = tempfile::tempdir().unwrap();
        let mut here = seal(&folder, 1, "");
        let now = Instant::now();
        let mut others: Vec<Seal> = (0..40).map(|_| seal(&folder, 1, "")).collect();
        for other in &mut others {
            assert_eq!(here.open(&other.close(b"", now), now), None);
        }
        let messages: Vec<Vec<u8>> = (0..5).map(|_| here.close(&[8, 1], now)).collect();
        let hears = |other: &mut Seal| messages.iter().any(|message| other.open(message, now).is_some());
        assert!(others.iter_mut().all(hears));
    }
}
