//! The sizes of the read cache's parts.

use crate::database::memory;

/// Least size of a part, whatever the machine's memory.
const MIN_BYTES: u64 = 4 << 20;
/// A larger cache of records has few more hits.
const MAX_RECORDS_BYTES: u64 = 64 << 20;
/// Lookups of absent keys that make a scan of all keys worthwhile.
const MISSES_BEFORE_SCAN: u64 = 10_000;

/// Limits of the read cache. Each part allocates only what it uses, and no value changes any answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CacheOptions {
    /// Newest versions without their values, some 60 bytes for each key.
    pub heads_bytes: usize,
    /// Newest versions with their values. Keys that were only written use at most half.
    pub records_bytes: usize,
    /// The Bloom filter, ten bits for each key.
    pub bloom_filter_bytes: usize,
    /// Lookups of absent keys after which a database that was not empty is scanned for the Bloom filter.
    pub misses_before_scan: u64,
    /// Nodes of the v2 tree.
    pub nodes_bytes: usize,
    /// Lengths of v2 events, four bytes for each.
    pub event_lengths_bytes: usize,
    /// Seed of the hash function; must be unknown to clients.
    pub seed: u64,
}

impl CacheOptions {
    /// Limits for the memory that this process may use.
    pub fn of_machine(seed: u64) -> Self {
        Self::of_memory(memory::available_bytes(), seed)
    }

    /// Limits for `bytes` of memory; 0 is unknown.
    pub fn of_memory(bytes: u64, seed: u64) -> Self {
        let heads_bytes = (bytes / 32).max(MIN_BYTES) as usize;
        let records_bytes = (bytes / 64).clamp(MIN_BYTES, MAX_RECORDS_BYTES) as usize;
        Self {
            heads_bytes,
            records_bytes,
            // Enough for four times as many keys as have a head.
            bloom_filter_bytes: heads_bytes / 8,
            misses_before_scan: MISSES_BEFORE_SCAN,
            nodes_bytes: (bytes / 8).max(MIN_BYTES) as usize,
            event_lengths_bytes: records_bytes,
            seed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_grows_with_the_memory() {
        #[rustfmt::skip]
        let cases = [
            ("unknown", 0,       [4, 4, 4]),
            ("small",   256,     [4, 8, 32]),
            ("one GiB", 1 << 10, [16, 32, 128]),
            ("large",   1 << 20, [64, 32 << 10, 128 << 10]),
        ];
        for (name, mib, want) in cases {
            let CacheOptions { records_bytes, heads_bytes, nodes_bytes, .. } =
                CacheOptions::of_memory(mib << 20, 0);
            assert_eq!([records_bytes, heads_bytes, nodes_bytes].map(|bytes| bytes >> 20), want, "{name}");
        }
    }
}
