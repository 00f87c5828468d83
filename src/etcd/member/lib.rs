//! One member of the cluster without its clients: the raft log, RocksDB, raft, the
//! connections among members, and who watches what.
//!
//! Proa uses raft-rs but not its protobuf parser. rust-protobuf 2 has a recursion flaw (RUSTSEC-2024-0437), so
//! peer frames and log records have their own bounded decoders.
//!
//! The raft log is the only write-ahead log, and RocksDB's own is disabled. The applied index is written
//! atomically with the data, so replay after a crash is exact.

pub mod answers;
#[cfg(test)]
mod crashed;
pub mod database;
pub mod log;
pub mod log_dir;
pub mod metrics;
pub mod node;
pub mod peer;
mod private;
pub mod snapshot;
pub mod watch;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use proa_etcd_api::PROTOCOL_VERSION;
/// The version of the cluster as a whole.
pub const CLUSTER_VERSION: &str = "3.5.0";

/// Locks, also if the last holder panicked: what is guarded here is replaced whole, and never half done.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
