//! The machine API's client, the procedures that span a cluster, and the dashboard.
//!
//! A procedure prints its plan, asks for consent, and reports progress on standard output. It derives its next
//! step from the machines' state, so running it again resumes it.

pub mod alerts;
pub mod auth;
pub mod backup;
pub mod build_context;
mod cluster;
pub mod config;
mod consent;
pub mod contexts;
pub mod dashboard;
mod error;
pub mod identity;
mod image_format;
pub mod init;
mod liveness;
pub mod observe;
pub mod power;
pub mod recovery;
pub mod restic;
mod restore_images;
mod restore_volumes;
pub mod rotation;
mod snapshot;
pub mod support;
pub mod unlock;
pub mod updates;
pub mod volumes;
pub mod wire;

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

pub use cluster::{Cluster, Peer};
pub use consent::Consent;
pub use error::{About, Error, Result, UNREACHABLE};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The current time.
pub fn now_unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// 128 random bits in hexadecimal.
///
/// # Errors
/// The kernel provides no randomness.
pub fn random_id() -> Result<String> {
    Ok(format!("{:032x}", u128::from_be_bytes(proa_base::random::random()?)))
}

/// Repeats an attempt until it succeeds.
///
/// # Errors
/// The last one, after the timeout or if permission is denied.
pub async fn retry<T, F: Future<Output = Result<T>>>(
    timeout: Duration,
    mut attempt: impl FnMut() -> F,
) -> Result<T> {
    let deadline = Instant::now() + timeout;
    loop {
        match attempt().await {
            Err(error) if error.status != 403 && Instant::now() < deadline => {
                tokio::time::sleep(POLL_INTERVAL).await
            }
            result => return result,
        }
    }
}

/// Prints a line that may contain text from the cluster.
pub fn say(line: impl AsRef<str>) {
    println!("{}", proa_base::text::printable_lines(line.as_ref()));
}
