//! The client of the machine API, and what the procedures that use it share.
//!
//! A procedure prints its plan, asks for consent, and reports progress on standard output. It derives its next
//! step from the machines' state, so running it again resumes it.

mod cluster;
mod consent;
mod liveness;
pub mod observe;
pub mod unlock;
pub mod wire;

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

pub use cluster::{Cluster, Peer};
pub use consent::Consent;
use proa_machine_api::{Code, Result};

/// The time for daemons to restart, or for a stopped machine's lease to expire.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(300);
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
            Err(error) if error.code != Code::Denied && Instant::now() < deadline => {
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
