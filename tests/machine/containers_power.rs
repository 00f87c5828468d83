//! Power cuts while a machine pulls an image and starts a container of it.
//!
//! QEMU is killed at random moments, and what the machine's disk had not been told to
//! flush is lost, torn or kept at random ([`forgetful_disk`]). Each time the machine comes
//! back, and its unit runs a container of that image again.
//!
//! `PROA_POWER_CUTS` is how many, `PROA_POWER_SEED` brings the moments of an earlier run
//! back. `PROA_IMAGE_DIR` and `PROA_BIN` as in cluster.rs.

use std::{
    env, fs, thread,
    time::{Duration, Instant, SystemTime},
};

use proa_qemu::{Accel, Cluster, Fleet, Image, Outside, machine::CONTAINERS_MEMORY_MIB};
use proa_test_support::etcd::proa;
use proa_test_support::forgetful_disk::ForgetfulDisk;
use proa_test_support::prerequisites::{has_image, image_dir};
use proa_test_support::stand_in::{Registry, Wanted};

/// Longer than a start, a pull and a container take on a busy host.
const PATIENCE: Duration = Duration::from_secs(400);

const UNIT: &str = "job.service";

/// It has the image pulled anew at each start.
const TEXT: &str = "[Unit]\nRequires=docker.service\nAfter=docker.service\n\n[Service]\n\
     ExecStartPre=-/usr/bin/docker rm -f job\nExecStartPre=-/usr/bin/docker rmi -f job\n\
     ExecStartPre=/usr/bin/docker pull job\nExecStart=/usr/bin/docker run --rm --name job job\n\
     TimeoutStartSec=infinity\nRestart=always\nRestartSec=1s\n";

/// Waits until the unit's container runs; how long that took.
fn wait_for_container(fleet: &Fleet, cluster: &Cluster) -> Duration {
    let begun = Instant::now();
    loop {
        let status = fleet.ask(&["status", UNIT]).unwrap_or_default();
        if status.contains("active (running)") && status.contains("libpod-") {
            return begun.elapsed();
        }
        let console = || cluster.machines[0].serial_text();
        assert!(begun.elapsed() < PATIENCE, "no container runs:\n{status}\n{}", console());
        thread::sleep(Duration::from_millis(500));
    }
}

#[test]
#[ignore = "long: make prove"]
fn a_pull_that_a_power_cut_ends_leaves_nothing_that_stands_in_the_way() {
    if !has_image() {
        return;
    }
    let number = |name: &str| env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let cuts = number("PROA_POWER_CUTS").unwrap_or(2);
    let seconds = || SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
    let mut seed = number("PROA_POWER_SEED").unwrap_or_else(seconds);
    println!("{cuts} power cuts, PROA_POWER_SEED={seed}");
    let mut random = move || {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        seed >> 33
    };

    let dir = tempfile::tempdir().unwrap();
    let image_dir = image_dir();
    let image = Image::open(&image_dir).unwrap_or_else(|error| panic!("{error}"));
    let registry = Registry::start(dir.path(), &image_dir.join("root/usr/bin/busybox"), &Wanted::default());
    let words = format!(
        "docker.registry-mirror=http://10.0.2.2:{} ip=10.0.2.15::0.0.0.0:255.255.255.0::eth1:off",
        registry.port
    );
    let accel = Accel::find(&image, dir.path()).unwrap();
    let mut cluster = Cluster::new(&image, accel, 1, &words, Outside::Host, dir.path()).unwrap();
    cluster.machines[0].give_memory(CONTAINERS_MEMORY_MIB);
    let path = cluster.machines[0].disk();
    let all = 0..fs::metadata(&path).unwrap().len();
    let disk = ForgetfulDisk::serve(&path, vec![all]);
    cluster.machines[0].reach_disk_at(disk.socket());
    cluster.power_on().unwrap();
    let fleet = Fleet { proa: proa(), endpoint: cluster.machines[0].fleet_endpoint(), identity: None };
    let file = dir.path().join(UNIT);
    fs::write(&file, TEXT).unwrap();
    let start = || fleet.ask(&["start", "--no-block", file.to_str().unwrap()]);
    let begun = Instant::now();
    while let Err(why) = start() {
        assert!(begun.elapsed() < PATIENCE, "{why}\n{}", cluster.machines[0].serial_text());
        thread::sleep(Duration::from_millis(500));
    }
    wait_for_container(&fleet, &cluster);
    let restart = || {
        fleet.ask(&["stop", UNIT]).unwrap();
        start().unwrap();
    };
    // The first start overlaps with the boot. With its duration, most cuts would come after the pull.
    restart();
    let usual = wait_for_container(&fleet, &cluster);
    println!("{:6.1} s  a restart takes {usual:.1?}", begun.elapsed().as_secs_f64());
    for cut in 1..=cuts {
        restart();
        let before = disk.written(0).1;
        let moment = Duration::from_millis(random() % u64::try_from(usual.as_millis()).unwrap());
        thread::sleep(moment);
        cluster.machines[0].power_off();
        let written = (disk.written(0).1 - before) >> 20;
        let lost = disk.cut(&mut random);
        cluster.machines[0].power_on().unwrap();
        wait_for_container(&fleet, &cluster);
        println!(
            "{:6.1} s  cut {cut}, {moment:.1?} and {written} MiB after a start: {lost:?}; a container runs again",
            begun.elapsed().as_secs_f64()
        );
    }
}
