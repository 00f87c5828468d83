//! Containers cannot take the memory, the disk space or the loopback services of a machine in QEMU.
//! The checks are in `protection.sh`, which runs there as a unit.

use proa_test_support::prerequisites::has_image;

use crate::script_unit::{self, TIMEOUT};

#[test]
fn a_machine_withstands_containers_that_leak_memory_fill_the_disk_and_probe_loopback() {
    if !has_image() {
        return;
    }
    let journal = script_unit::run(include_str!("protection.sh"), "exit status: ", TIMEOUT);
    assert!(journal.contains("exit status: 0"));
}
