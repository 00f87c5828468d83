//! Whatever ends a unit ends its containers, and nothing of them is left: the laws of
//! `containers/laws.sh`, which run as a unit on a machine of the image.
//!
//! `PROA_RESTARTS` is how often a unit is restarted in a row; without it some laws are tried,
//! with it all. `PROA_IMAGE_DIR` and
//! `PROA_BIN` as in cluster.rs.

use std::{env, time::Duration};

use proa_test_support::prerequisites::has_image;

use crate::script_unit::{self, TIMEOUT};

/// So long may each restart take besides.
const PATIENCE_A_RESTART: Duration = Duration::from_secs(30);

#[test]
fn nothing_of_a_container_outlives_its_unit() {
    if !has_image() {
        return;
    }
    let restarts: u32 = env::var("PROA_RESTARTS").map_or(0, |count| count.parse().unwrap());
    let script = format!("RESTARTS={restarts}\n{}", include_str!("containers/laws.sh"));
    let journal = script_unit::run(&script, "laws: ", TIMEOUT + PATIENCE_A_RESTART * restarts);
    assert!(journal.contains(" hold, 0 are broken"));
}
