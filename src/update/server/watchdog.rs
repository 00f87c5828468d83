//! systemd's watchdog for omahad.

use proa_base::notify::{watchdog_interval, watchdog_ping};

/// Starts the pings, if systemd watches this process. They come from a task on the worker threads
/// that serve requests, so they stop when those are blocked. An outage of the store is no hang.
pub fn start() {
    let Some(interval) = watchdog_interval() else { return };
    tokio::spawn(async move {
        loop {
            watchdog_ping();
            tokio::time::sleep(interval).await;
        }
    });
}
