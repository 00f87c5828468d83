//! Power cuts that tear a write to a LUKS2 header. A cut at a random time almost never does, because cryptsetup
//! flushes each write at once.
//!
//! Each path is cut once, in a flush that the seed selects. With `PROA_EVERY_FLUSH=1`, it is cut in every flush.

use std::ops::Range;

use proa_test_support::console::PATIENCE;
use proa_test_support::etcd::wait_within;
use proa_test_support::forgetful_disk::ForgetfulDisk;

use super::powered::{Powered, seeded};
use super::{
    STATE_MIB, Server, WITH_BIOS, check_markers, opens, search, single_site, wait_until_healthy,
    write_markers,
};

/// Both copies of the metadata and the keyslots, on the system disk and on the data disk.
const HEADERS: [Range<u64>; 2] = [STATE_MIB << 20..(STATE_MIB + 16) << 20, 0..16 << 20];
/// Every change that adds a keyslot writes it, and then each copy of the metadata.
const MIN_FLUSHES: u32 = 3;

/// For each cut, the number of flushes that complete before it. A path that has no more flushes ends the cuts.
fn cuts(random: &mut fastrand::Rng) -> Range<u32> {
    let flushes = random.u32(..MIN_FLUSHES);
    if std::env::var_os("PROA_EVERY_FLUSH").is_some() { 0..u32::MAX } else { flushes..flushes + 1 }
}

#[test]
#[ignore = "long: make prove STAGES=encryption"]
fn the_first_boot_recovers() {
    let Some(site) = single_site(WITH_BIOS) else { return };
    let mut random = seeded();
    let mut left = [(); 2].map(|()| cuts(&mut random));
    let machine = loop {
        let machine = Powered::on(&site);
        for (index, disk) in machine.disks.iter().enumerate().filter(|(index, _)| !left[*index].is_empty()) {
            disk.stall_after(left[index].start, HEADERS[index].clone());
        }
        let stalled = wait_within(2 * PATIENCE, "a stalled disk or a healthy machine", || {
            let stalled = machine.disks.iter().position(ForgetfulDisk::is_stalled);
            let is_healthy =
                || site.operator.attempt("sleep 1; timeout 10 proactl status").1.contains(" healthy");
            (stalled.is_some() || is_healthy()).then_some(stalled)
        });
        let Some(index) = stalled else { break machine };
        println!("disk {index} stalled after {} flushes", left[index].next().unwrap());
        machine.cut(&mut random);
    };
    assert!(left.iter().all(|it| it.is_empty() || it.start >= MIN_FLUSHES), "too few flushes: {left:?}");
    write_markers(&site);
    machine.cut(&mut random);
    let machine = Powered::on(&site);
    machine.host.hear("init: unlocked /var with the TPM");
    check_markers(&site);
    machine.cut(&mut random);
    assert!(opens(&site, 1, "prod/key.txt"));
    assert_eq!(search(&site, 1), [""; 0]);
}

#[test]
#[ignore = "long: make prove STAGES=encryption"]
fn a_rotation_recovers_the_system_disk() {
    tear_each_write_of_a_rotation(0);
}

#[test]
#[ignore = "long: make prove STAGES=encryption"]
fn a_rotation_recovers_the_data_disk() {
    tear_each_write_of_a_rotation(1);
}

/// Each round interrupts a new rotation, and completes it after the reboot.
fn tear_each_write_of_a_rotation(index: usize) {
    let Some(site) = single_site(WITH_BIOS) else { return };
    let (operator, mut random, mut machine) = (&site.operator, seeded(), Powered::on(&site));
    wait_until_healthy(&site);
    write_markers(&site);
    operator.run("cp prod/key.txt 0-key.txt");
    for (round, flushes) in cuts(&mut random).enumerate() {
        let [old, new] = [round, round + 1].map(|it| format!("{it}-key.txt"));
        let rotate = format!("proactl key rotate --yes --key-file {new}");
        machine.disks[index].stall_after(flushes, HEADERS[index].clone());
        let mut rotation = Server::start(&site, &format!("exec {rotate}"));
        let status = wait_within(PATIENCE, "a stalled disk or the end of the rotation", || {
            if machine.disks[index].is_stalled() {
                Some(None)
            } else {
                rotation.0.try_wait().unwrap().map(Some)
            }
        });
        if let Some(status) = status {
            assert!(status.success(), "{}", operator.run("cat servers.log"));
            assert!(flushes >= MIN_FLUSHES, "a rotation took only {flushes} flushes");
            break;
        }
        println!("disk {index} stalled after {flushes} flushes");
        machine.cut(&mut random);
        drop(rotation);
        machine = Powered::on(&site);
        machine.host.hear("init: unlocked /var with the TPM");
        wait_until_healthy(&site);
        check_markers(&site);
        operator.run(&rotate);
        assert!(opens(&site, 1, &new) && !opens(&site, 1, &old));
    }
}
