//! Runs a shell script as a unit on one machine in QEMU.

use std::time::{Duration, Instant};
use std::{fs, thread};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use proa_qemu::{Accel, Cluster, Fleet, Image, Outside, machine::CONTAINERS_MEMORY_MIB};
use proa_test_support::etcd::proa;
use proa_test_support::prerequisites::image_dir;

const UNIT: &str = "checks.service";
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Longer than a boot and the checks take under emulation on a busy host.
pub const TIMEOUT: Duration = Duration::from_secs(1500);

/// Returns the script's journal once it has exited and logged `last_line`.
pub fn run(script: &str, last_line: &str, timeout: Duration) -> String {
    let directory = tempfile::tempdir().unwrap();
    let image = Image::open(&image_dir()).unwrap_or_else(|error| panic!("{error}"));
    let accel = Accel::find(&image, directory.path()).unwrap();
    let mut cluster = Cluster::new(&image, accel, 1, "", Outside::Closed, directory.path()).unwrap();
    cluster.machines[0].give_memory(CONTAINERS_MEMORY_MIB);
    cluster.power_on().unwrap_or_else(|error| panic!("{error}"));
    let machine = &cluster.machines[0];
    let fleet = Fleet { proa: proa(), endpoint: machine.fleet_endpoint(), identity: None };

    let (script, file) = (STANDARD.encode(script), directory.path().join(UNIT));
    let text = format!(
        "[Unit]\nRequires=docker.service\nAfter=docker.service\n\n[Service]\nType=oneshot\nRemainAfterExit=yes\n\
         ExecStart=/bin/bash -c 'echo {script} | base64 -d >/run/checks.sh && exec bash /run/checks.sh'\n"
    );
    fs::write(&file, text).unwrap();

    let deadline = Instant::now() + timeout;
    let journal = || fleet.ask(&["journal", "--lines=1000", UNIT]).unwrap_or_else(|error| error);
    let wait_for = |what: &str, is_done: &dyn Fn() -> bool| {
        while !is_done() {
            assert!(Instant::now() < deadline, "timed out: {what}\n{}\n{}", journal(), machine.serial_text());
            thread::sleep(POLL_INTERVAL);
        }
    };
    wait_for("starting the unit", &|| fleet.ask(&["start", "--no-block", file.to_str().unwrap()]).is_ok());
    // Polling the journal instead would start journalctl each time, which is expensive under emulation.
    let has_exited = |row: String| row.ends_with("exited") || row.ends_with("failed");
    wait_for("the script's exit", &|| fleet.unit(UNIT).ok().flatten().is_some_and(has_exited));
    wait_for("the script's last line", &|| journal().contains(last_line));
    let journal = journal();
    println!("{journal}");
    journal
}
