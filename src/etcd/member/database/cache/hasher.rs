//! A seeded hash function, so that a simulation run evicts the same entries every time.

use std::hash::{DefaultHasher, Hasher as _};

/// The standard library's SipHash, with a seed as the start of every message. The seed is secret in
/// production: clients choose the keys, and must not be able to choose collisions.
#[derive(Clone)]
pub(super) struct SeededHasher(DefaultHasher);

impl SeededHasher {
    pub fn new(seed: u64) -> Self {
        let mut state = DefaultHasher::new();
        state.write_u64(seed);
        Self(state)
    }

    pub fn hash(&self, bytes: &[u8]) -> u64 {
        let mut state = self.0.clone();
        state.write(bytes);
        state.finish()
    }
}
