//! Machines that are not as their updater would like them take an update all the same: one with
//! an earlier release of Proa, and one whose clock is years off.
//!
//! `PROA_IMAGE_DIR` names the folder of the image (build).

use std::{
    fs::{self, File},
    time::SystemTime,
};

use proa_qemu::{Accel, Image};
use proa_test_support::console::{Machine, UEFI, card, stick};
use proa_test_support::own_update;
use proa_test_support::own_update::update;
use proa_test_support::pki::Ca;
use proa_test_support::prerequisites::{has_image, image_dir};
use proa_test_support::publisher::{HOST, Publisher};
use proa_test_support::{released, time_server};

/// How large a disk is.
const DISK_BYTES: u64 = 3 << 30;

/// Writes a line each time it starts.
const UNIT: &str = "[Service]\\nExecStart=/bin/sh -c 'echo started >>/var/lib/starts; exec sleep 1000000'\\n";

#[test]
fn a_machine_of_the_last_release_updates_and_rolls_back() {
    update_and_roll_back(released::LATEST, "");
}

#[test]
#[ignore = "long: make prove"]
fn a_machine_of_e98032c_updates_and_rolls_back() {
    // On what seems to be a physical machine, the new initramfs starts with microcode.
    update_and_roll_back("e98032c", &format!("-bios {UEFI} -cpu {},hypervisor=off", Accel::Tcg.cpu()));
}

#[test]
#[ignore = "long: make prove"]
fn a_machine_of_d57e6c4_updates_and_rolls_back() {
    update_and_roll_back("d57e6c4", &format!("-bios {UEFI} -m 256"));
}

/// Data, units and interface names are the same after the update, and after the rollback.
fn update_and_roll_back(commit: &str, hardware: &str) {
    let Some(unpacked) = released::unpack(commit) else { return };
    let released = unpacked.path();
    let dir = tempfile::tempdir().unwrap();
    let image = Image::open(released).unwrap_or_else(|error| panic!("{error}"));
    let accel = Accel::find(&image, dir.path()).unwrap();
    // It has neither a key nor `proa.open`, and must keep its access.
    let disk = stick(
        &image,
        dir.path(),
        "proa.autologin proa.ntp=false proa.dhcp=eth0 etcd.discovery=lan://kept?size=1\n",
    );
    File::options().write(true).open(&disk).unwrap().set_len(DISK_BYTES).unwrap();
    // Both the PCI addresses and the order of Debian's modules would make the e1000 eth0.
    let adapters = "-netdev user,id=a,restrict=on,net=10.0.3.0/24 -device e1000,netdev=a,romfile= \
                    -netdev user,id=b -device virtio-net-pci,netdev=b,romfile=";
    let arguments: Vec<&str> = adapters.split_whitespace().chain(hardware.split_whitespace()).collect();
    let mut machine = Machine::with(accel, &[&disk], &disk, &[], &arguments);
    machine.log_in();

    machine.run("until etcdctl put first 1; do sleep 1; done");
    machine.run("for i in $(seq 20); do etcdctl put data/$i \"$(head -c 3000 /dev/urandom | base64 -w 0)\"; done; etcdctl del data/7");
    machine.run(&format!("printf \"{UNIT}\" >/tmp/starts.service"));
    let (printed, status) = machine.run("until fleetctl start /tmp/starts.service; do sleep 1; done");
    assert_eq!(status, 0, "{printed}");
    let state = "cat /etc/machine-id /sys/class/net/eth0/address /sys/class/net/eth1/address; \
                 etcdctl get --prefix data/ | sha256sum; etcdctl member list";
    let before = machine.run(state).0;
    assert!(before.contains("started") && before.matches("52:54:00").count() == 2, "{before}");
    // What fleetctl says may be from before a restart.
    let has_started = |times: u8| {
        format!(
            "until [ \"$(wc -l </var/lib/starts)\" = {times} ]; do sleep 1; done; \
             until fleetctl list-units --no-legend | grep 'starts.service.*active.*running'; do sleep 1; done; \
             until etcdctl get first --print-value-only; do sleep 1; done"
        )
    };
    machine.run(&has_started(1));

    let (mut publisher, mut boots) = (Publisher::start(dir.path()).sign_with(&released.join("keys")), 1);
    // A machine of 0.1.0 installs 0.2.0 first, and then trusts that image's keys.
    let latest = if commit == released::LATEST { None } else { released::unpack(released::LATEST) };
    if let Some(latest) = &latest {
        publisher.publish_released(latest.path(), released::LATEST_VERSION);
        own_update::update_to(&mut machine, &publisher, released::LATEST_VERSION, "");
        (publisher, boots) = (publisher.sign_with(&latest.path().join("keys")), 2);
        machine.run(&has_started(boots));
    }
    publisher.publish(&image_dir(), own_update::NEXT, None);
    update(&mut machine, &publisher, "");
    machine.run(&has_started(boots + 1));
    assert_eq!(machine.run(state).0, before);
    machine.run_all(
        "modinfo wireguard | grep vermagic; dmesg | grep 'heap alloc:on'; ip link add test type wireguard",
    );

    // What the new release wrote, the old one reads.
    machine.run("etcdctl put first 2");
    let (printed, status) = machine.run("update_engine_client -rollback");
    assert_eq!(status, 0, "{printed}");
    machine.restart("systemctl reboot");
    let value = machine.run(&has_started(boots + 2)).0;
    assert!(value.ends_with("\n2"), "{value}");
    assert_eq!(machine.run(state).0, before);
    let (slots, _) = machine.run("slotctl show");
    assert!(
        slots.lines().any(|row| row.contains(released::LATEST_VERSION) && row.contains("running")),
        "{slots}\n{}",
        machine.run("journalctl -o cat | grep -i 'init:\\|slot\\|kexec' | tail -n 40").0
    );
}

/// In 2001 no certificate of today is good yet.
#[test]
#[ignore = "long: make prove"]
fn a_clock_of_2001_keeps_no_update_by_https_away() {
    if !has_image() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let image = Image::open(&image_dir()).unwrap_or_else(|error| panic!("{error}"));
    let accel = Accel::find(&image, dir.path()).unwrap();
    let (here, there) = (dir.path().join("server"), dir.path().join("machine"));
    let words = format!(
        "proa.autologin proa.open etcd.discovery=lan://late?size=1 proa.ntp={} ip=eth0:dhcp ip=10.9.0.5:::24::eth1:off\n",
        time_server::ADDRESS
    );
    let disk = stick(&image, dir.path(), &words);
    File::options().write(true).open(&disk).unwrap().set_len(DISK_BYTES).unwrap();
    time_server::start(&here, &there);
    let ca = Ca::new(dir.path(), "ca");
    let files = ca.sign_hosts(&[HOST, "127.0.0.1"], "server", 1);
    let publisher = Publisher::start_tls(dir.path(), [&files.certificate, &files.key], &ca.path());
    publisher.publish(&image_dir(), own_update::NEXT, None);

    let cable = card(1, "52:54:00:99:00:01", &there, &here);
    let cards = ["-netdev", "user,id=net0", "-device", "virtio-net-pci,netdev=net0,romfile="];
    let clock = ["-rtc", "base=2001-01-01T00:00:00", "-bios", UEFI];
    let more: Vec<&str> = cards.into_iter().chain(cable.iter().map(String::as_str)).chain(clock).collect();
    let mut machine = Machine::with(accel, &[&disk], &disk, &[], &more);
    let said = machine.hear("init: ready ");
    machine.log_in();
    assert!(said.contains("2001"), "{said}");
    let pem = fs::read_to_string(ca.path()).unwrap().replace('\n', "\\n");
    machine.run(&format!("printf -- '{pem}' >/var/lib/proa/ca.pem"));
    machine.run("until [ -e /run/systemd/timesync/synchronized ]; do sleep 1; done");
    update(&mut machine, &publisher, "CA_FILE=/var/lib/proa/ca.pem\\n");

    machine.run("until [ -e /run/systemd/timesync/synchronized ]; do sleep 1; done");
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
    assert!(now.abs_diff(machine.run("date -u +%s").0.parse().unwrap()) < 60, "the clock is right");
    let (printed, status) = machine.run("until etcdctl put a b; do sleep 1; done");
    assert_eq!(status, 0, "{printed}");
}
