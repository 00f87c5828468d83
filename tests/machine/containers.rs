//! Whatever ends a unit ends its containers, and nothing of them is left: the laws of
//! `containers/laws.sh`, which run as a unit on a machine of the image.
//!
//! `PROA_RESTARTS` is how often a unit is restarted in a row; without it some laws are tried,
//! with it all. `PROA_IMAGE_DIR` and
//! `PROA_BIN` as in cluster.rs.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use proa_qemu::{Accel, Cluster, Fleet, Image, Outside, machine::CONTAINERS_MEMORY_MIB};
use proa_test_support::prerequisites::{has_image, image_dir};
use std::{
    env, fs,
    path::Path,
    thread,
    time::{Duration, Instant},
};

const UNIT: &str = "laws.service";

/// Longer than the laws take on a busy host under emulation; each has a deadline of its own.
const PATIENCE: Duration = Duration::from_secs(1200);

/// So long may each restart take besides.
const PATIENCE_A_RESTART: Duration = Duration::from_secs(30);

/// A unit that runs the laws, whole in one file.
fn unit(restarts: &str) -> String {
    let laws = STANDARD.encode(fs::read("tests/machine/containers/laws.sh").unwrap());
    format!(
        "[Unit]\nRequires=docker.service\nAfter=docker.service\n\n[Service]\nType=oneshot\n\
         RemainAfterExit=yes\nEnvironment=RESTARTS={restarts}\nTimeoutStartSec=infinity\n\
         ExecStart=/bin/bash -c 'echo {laws} | base64 -d >/run/laws.sh && exec bash /run/laws.sh'\n"
    )
}

#[test]
fn nothing_of_a_container_outlives_its_unit() {
    if !has_image() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let image_dir = image_dir();
    let image = Image::open(Path::new(&image_dir)).unwrap_or_else(|error| panic!("{error}"));
    let proa = proa_test_support::etcd::proa();
    let restarts = env::var("PROA_RESTARTS").unwrap_or_else(|_| "0".into());
    let patience = PATIENCE + PATIENCE_A_RESTART * restarts.parse().unwrap();
    let accel = Accel::find(&image, dir.path()).unwrap();
    let mut cluster = Cluster::new(&image, accel, 1, "", Outside::Closed, dir.path()).unwrap();
    cluster.machines[0].give_memory(CONTAINERS_MEMORY_MIB);
    let start = Instant::now();
    cluster.power_on().unwrap_or_else(|error| panic!("{error}"));
    let fleet = Fleet { proa, endpoint: cluster.machines[0].fleet_endpoint(), identity: None };
    let file = dir.path().join(UNIT);
    fs::write(&file, unit(&restarts)).unwrap();
    let console = || cluster.machines[0].serial_text();
    while let Err(why) = fleet.ask(&["start", "--no-block", file.to_str().unwrap()]) {
        assert!(start.elapsed() < patience, "{UNIT} cannot be started: {why}\n{}", console());
        thread::sleep(Duration::from_millis(500));
    }
    let mut shown = 0;
    loop {
        let journal = fleet.ask(&["journal", "--lines=1000", UNIT]).unwrap_or_default();
        let said = |line: &&str| ["holds: ", "BROKEN: ", "laws: "].iter().any(|word| line.contains(word));
        let lines: Vec<&str> = journal.lines().filter(said).collect();
        lines.iter().skip(shown).for_each(|line| println!("{line}"));
        shown = lines.len().max(shown);
        if let Some(end) = lines.iter().find(|line| line.contains("laws: ")) {
            assert!(end.ends_with(" hold, 0 are broken"), "{journal}");
            break;
        }
        assert!(start.elapsed() < patience, "the laws have not come to an end:\n{journal}\n{}", console());
        // Each poll starts journalctl on the emulated machine.
        thread::sleep(Duration::from_secs(5));
    }
}
