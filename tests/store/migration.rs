//! Migration from the data directory of Debian's etcd 3.4 and 3.5.

mod api;
mod history;
mod member_directory;
mod observe;
mod random_histories;
mod replay;
pub mod upstream;

use std::path::Path;

use proa_test_support::etcd::{Member, free_url, wait_for};

use api::Api;

const FLAGS: [&str; 4] =
    ["--heartbeat-interval=20", "--election-timeout=200", "--bcrypt-cost=4", "--enable-v2"];

/// A single member that is not started yet, with flags that make it quick.
fn member(folder: &Path) -> Member {
    let peer = free_url();
    Member::new(folder, "m1", &peer, &format!("m1={peer}"), &FLAGS)
}

/// Starts Proa and waits until it serves; the error is its last log line if it exits instead.
fn start(ours: &mut Member) -> Result<Api, String> {
    ours.start();
    let api = Api::new(&ours.client_url);
    if wait_for("Proa", || ours.ended().map(|_| false).or_else(|| api.is_ready("3").then_some(true))) {
        return Ok(api);
    }
    assert_eq!(ours.ended().and_then(|status| status.code()), Some(1));
    ours.kill();
    Err(ours.stderr().lines().last().unwrap_or_default().to_owned())
}

/// Starts Proa, expects it to refuse without changing its data directory, and returns the error.
fn refusal(ours: &mut Member) -> String {
    let before = upstream::files(&ours.data_dir);
    let error = start(ours).err().expect("Proa has started");
    assert!(upstream::files(&ours.data_dir) == before, "files have changed: {error}");
    error
}
