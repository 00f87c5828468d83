//! Power cuts that tear a write to a LUKS2 header. A cut at a random time almost never does, because cryptsetup
//! flushes each write at once.

use std::ops::Range;

use proa_test_support::console::PATIENCE;
use proa_test_support::etcd::wait_within;
use proa_test_support::forgetful_disk::ForgetfulDisk;

use super::powered::{Powered, seeded};
use super::{
    STATE_MIB, Server, check_markers, opens, search, single_site, wait_until_healthy, write_markers,
};

/// Both copies of the metadata and the keyslots, on the system disk and on the data disk.
const HEADERS: [Range<u64>; 2] = [STATE_MIB << 20..(STATE_MIB + 16) << 20, 0..16 << 20];
/// Every change that adds a keyslot writes it, and then each copy of the metadata.
const MIN_FLUSHES: u32 = 3;

/// Each boot completes one flush more than the one before, until the machine is provisioned.
#[test]
#[ignore = "long: make prove STAGES=torn-headers-boot"]
fn the_first_boot_recovers() {
    let Some(site) = single_site("--encrypt") else { return };
    let (mut random, mut flushes) = (seeded(), [0; 2]);
    let machine = loop {
        let machine = Powered::on(&site);
        for (index, disk) in machine.disks.iter().enumerate() {
            disk.stall_after(flushes[index], HEADERS[index].clone());
        }
        let stalled = wait_within(2 * PATIENCE, "a stalled disk or a healthy machine", || {
            let stalled = machine.disks.iter().position(ForgetfulDisk::is_stalled);
            let is_healthy =
                || site.operator.attempt("sleep 1; timeout 10 proactl status").1.contains(" healthy");
            (stalled.is_some() || is_healthy()).then_some(stalled)
        });
        let Some(index) = stalled else { break machine };
        println!("disk {index} stalled after {} flushes", flushes[index]);
        flushes[index] += 1;
        machine.cut(&mut random);
    };
    assert!(flushes.iter().all(|it| *it >= MIN_FLUSHES), "{flushes:?}");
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
#[ignore = "long: make prove STAGES=torn-headers-rotation"]
fn a_rotation_recovers_the_system_disk() {
    tear_each_write_of_a_rotation(0);
}

#[test]
#[ignore = "long: make prove STAGES=torn-headers-rotation"]
fn a_rotation_recovers_the_data_disk() {
    tear_each_write_of_a_rotation(1);
}

/// Each round interrupts a new rotation one flush later, and completes it after the reboot.
fn tear_each_write_of_a_rotation(index: usize) {
    let Some(site) = single_site("--encrypt") else { return };
    let (operator, mut random, mut machine) = (&site.operator, seeded(), Powered::on(&site));
    wait_until_healthy(&site);
    write_markers(&site);
    operator.run("cp prod/key.txt 0-key.txt");
    for flushes in 0.. {
        let [old, new] = [flushes, flushes + 1].map(|it| format!("{it}-key.txt"));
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
