//! Thrashing prevention: the kernel runs the OOM killer instead of evicting pages that are in use.
//!
//! Without swap, a slow leak leaves the kernel just enough page cache to reclaim, so it never declares
//! the machine out of memory while every program waits for its own code to be read again.
//!
//! Source: the kernel's admin guide, "Multi-Gen LRU".

use crate::{
    mounts::{MountError, told},
    settings,
};
use proa_base::cmdline::Word;
use std::{fs, path::Path};

const MIN_TTL: &str = "/sys/kernel/mm/lru_gen/min_ttl_ms";

/// Applies `proa.min-ttl-ms`.
///
/// # Errors
/// When the kernel has no multi-generational LRU, or rejects the value.
pub fn prevent_thrashing(words: &[Word]) -> Result<(), MountError> {
    told(fs::write(MIN_TTL, settings::value(words, "min-ttl-ms")), "write", Path::new(MIN_TTL))
}
