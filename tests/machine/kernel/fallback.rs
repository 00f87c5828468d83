//! A slot with a bad kernel or a bad userland gives way to the other slot.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use proa_qemu::{Accel, Image};
use proa_test_support::console::{Machine, stick};
use proa_test_support::prerequisites::{has_image, image_dir};
use proa_test_support::{publisher::make_slot, released};
use proa_update_disk::{Disk, Slots};
use proa_update_model::slots::SlotFlags;

/// Boots `image` with a release of `tests/releases` in slot B. The console must show `messages`, then slot A.
fn check(image: &Path, release: &str, flags: SlotFlags, damage: fn(&mut [u8]), messages: &[&str]) {
    let (temporary, image) = (tempfile::tempdir().unwrap(), Image::open(image).unwrap());
    let directory = temporary.path();
    make_slot(&image_dir(), "999.0.0", Some(release), &directory.join("slot"));
    let mut slot = fs::read(directory.join("slot")).unwrap();
    damage(&mut slot);
    let disk =
        stick(&image, directory, "proa.open etcd.discovery=lan://test?size=1 update.boot-deadline=45s\n");
    let mut slots = Slots::find(Disk::open(&disk, 512).unwrap()).unwrap().unwrap();
    let (offset, _) = slots.disk().extent(slots.partition(1));
    File::options().write(true).open(&disk).unwrap().write_all_at(&slot, offset).unwrap();
    slots.write_flags(&[(1, flags)]).unwrap();
    let arguments = ["-device", "i6300esb", "-fw_cfg", "name=opt/proa/cmdline,string=proa.watchdog=20"];
    let machine = Machine::with(Accel::find(&image, directory).unwrap(), &[&disk], &disk, &[], &arguments);
    machine.hear("slot B (partition 4) on");
    messages.iter().for_each(|message| drop(machine.hear(message)));
    let until_fallback = machine.hear("slot A (partition 3) on");
    assert!(!until_fallback.contains("slot B (partition 4) on"), "{until_fallback}");
    machine.hear("init: ready after");
    println!("{release}, {flags}: slot A started after {messages:?}");
}

/// Flips a bit of the kernel behind dm-verity's back, as a failing disk does.
fn corrupt_kernel(slot: &mut [u8]) {
    let kernel = fs::read(image_dir().join("vmlinuz")).unwrap();
    let sample = &kernel[kernel.len() / 2..][..32];
    slot[slot.windows(sample.len()).rposition(|bytes| bytes == sample).unwrap()] ^= 1;
}

fn check_all(image: &Path) {
    let (staged, proven) = (SlotFlags::new(2, 1, false), SlotFlags::new(2, 0, true));
    check(image, "kernel-panic", staged, |_| {}, &["starting kernel", "Kernel panic", "Rebooting in 10"]);
    check(image, "kernel-crash", staged, |_| {}, &["starting kernel"]);
    check(image, "kernel-hang", staged, |_| {}, &["starting kernel", "Waiting for root device"]);
    check(image, "kernel-invalid", proven, |_| {}, &["cannot load the slot's kernel"]);
    check(image, "kernel-other", proven, corrupt_kernel, &["kernel/vmlinuz: Input/output error"]);
}

#[test]
#[ignore = "long: make prove"]
fn a_new_installation_survives_a_kernel_that_panics_hangs_or_is_damaged() {
    if has_image() {
        check_all(&image_dir());
    }
}

#[test]
#[ignore = "long: make prove"]
fn a_released_installation_survives_a_kernel_that_panics_hangs_or_is_damaged() {
    let Some(image) = released::unpack(released::LATEST) else { return };
    check_all(image.path());
}

#[test]
#[ignore = "long: make prove STAGES=rollbacks"]
fn a_release_whose_store_does_not_start_gives_way() {
    if has_image() {
        check(&image_dir(), "store-dead", SlotFlags::new(2, 1, false), |_| {}, &["init: ready after"]);
    }
}
