//! What the member counts and measures, under etcd's names, for Prometheus.
//!
//! A name of etcd's is there only where the meaning is the same; what has no
//! counterpart here (bbolt, Go's runtime) is left out, each with its reason in
//! `tests/store/metrics.rs`.
//!
//! Source: etcd 3.5, "Metrics"; the texts after `HELP` are our own.

mod calls;
mod health_checks;
mod http;
mod keys;
mod process;
mod render;
mod text;
mod versions;

use std::sync::atomic::AtomicU64;

use proa_etcd_member::metrics::Histogram;

pub use calls::{Call, count_received};
pub use health_checks::HealthChecks;
pub use http::HttpCalls;
pub use keys::{Counting, KeyCount};
pub use process::file_limit;
pub use render::{Detail, Facts, render};
pub use text::{CONTENT_TYPE, Text};
pub use versions::Versions;

/// What is counted of the member's service to its clients; the rest is in
/// [`proa_etcd_member::metrics::METRICS`].
pub static SERVICE: Service = Service {
    health_success: AtomicU64::new(0),
    health_failures: AtomicU64::new(0),
    health_checks: HealthChecks::empty(),
    leases_expired: AtomicU64::new(0),
    leases_renewed: AtomicU64::new(0),
    watch_streams: AtomicU64::new(0),
    received_bytes: AtomicU64::new(0),
    sent_bytes: AtomicU64::new(0),
    hash: Histogram::from(10_000, 15),
    hash_by_revision: Histogram::from(10_000, 15),
    snapshot: Histogram::from(10_000, 17),
    keys_over_http: HttpCalls::empty(),
    versions: Versions::empty(),
};

/// See [`SERVICE`].
#[derive(Debug)]
pub struct Service {
    /// Times `/health` said yes.
    pub health_success: AtomicU64,
    /// Times it said no.
    pub health_failures: AtomicU64,
    /// Results of `/livez` and `/readyz`.
    pub health_checks: HealthChecks,
    /// Leases that ended by themselves, under this member.
    pub leases_expired: AtomicU64,
    /// Renewals of leases by this member, as the leader.
    pub leases_renewed: AtomicU64,
    /// Watch streams that are open.
    pub watch_streams: AtomicU64,
    /// Bytes of gRPC messages of clients.
    pub received_bytes: AtomicU64,
    /// Bytes of gRPC messages to clients.
    pub sent_bytes: AtomicU64,
    /// How long it took to hash all keys as they are.
    pub hash: Histogram,
    /// The same as of a revision.
    pub hash_by_revision: Histogram,
    /// How long it took to send a snapshot to a client.
    pub snapshot: Histogram,
    /// Requests for keys of the v2 API.
    pub keys_over_http: HttpCalls,
    /// Requests by their client's version.
    pub versions: Versions,
}
