//! Containers cannot take the memory, the disk space or the loopback services of a machine in QEMU.
//! The checks are in `protection.sh`, which runs there as a unit.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use proa_qemu::{Accel, Cluster, Fleet, Image, Outside, machine::CONTAINERS_MEMORY_MIB};
use proa_test_support::{
    etcd::proa,
    prerequisites::{has_image, image_dir},
};

const UNIT: &str = "protection.service";
/// Longer than the checks take under emulation on a busy host.
const TIMEOUT: Duration = Duration::from_secs(1200);

#[test]
fn a_machine_withstands_containers_that_leak_memory_fill_the_disk_and_probe_loopback() {
    if !has_image() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let image = Image::open(&image_dir()).unwrap_or_else(|error| panic!("{error}"));
    let accel = Accel::find(&image, dir.path()).unwrap();
    let mut cluster = Cluster::new(&image, accel, 1, "", Outside::Closed, dir.path()).unwrap();
    cluster.machines[0].give_memory(CONTAINERS_MEMORY_MIB);
    cluster.power_on().unwrap_or_else(|error| panic!("{error}"));
    let fleet = Fleet { proa: proa(), endpoint: cluster.machines[0].fleet_endpoint(), identity: None };

    let script = STANDARD.encode(include_str!("protection.sh"));
    let file = dir.path().join(UNIT);
    let text = format!(
        "[Unit]\nRequires=docker.service\nAfter=docker.service\n\n[Service]\n\
         ExecStart=/bin/bash -c 'echo {script} | base64 -d >/run/checks.sh && exec bash /run/checks.sh'\n"
    );
    fs::write(&file, text).unwrap();
    let begun = Instant::now();
    let pause = |state: &str| {
        assert!(begun.elapsed() < TIMEOUT, "{state}\n{}", cluster.machines[0].serial_text());
        thread::sleep(Duration::from_secs(2));
    };
    while let Err(why) = fleet.ask(&["start", "--no-block", file.to_str().unwrap()]) {
        pause(&why);
    }
    loop {
        let journal = fleet.ask(&["journal", "--lines=200", UNIT]).unwrap_or_default();
        if journal.contains("exit status: ") {
            println!("{journal}");
            assert!(journal.contains("exit status: 0"), "{}", cluster.machines[0].serial_text());
            return;
        }
        pause(&journal);
    }
}
