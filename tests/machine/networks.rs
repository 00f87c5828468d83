//! Machines in networks that have more to them than one card with DHCP, and with a clock that is off.
//!
//! `PROA_IMAGE_DIR` names the folder of the image (build).

use std::{
    fs::{self, File},
    path::Path,
};

use proa_qemu::{Accel, Image};
use proa_test_support::console::{Machine, UEFI, card, stick};
use proa_test_support::prerequisites::{has_image, image_dir};
use proa_test_support::time_server;

/// How large the disk is that is installed on.
const DISK_BYTES: u64 = 3 << 30;

fn image() -> Image {
    let dir = image_dir();
    Image::open(&dir).unwrap_or_else(|error| panic!("{error}"))
}

fn with(accel: Accel, disks: &[&Path], more: &[String]) -> Machine {
    let more: Vec<&str> = more.iter().map(String::as_str).collect();
    let mut machine = Machine::with(accel, disks, disks[0], &[], &more);
    machine.log_in();
    machine
}

/// Two machines whose cluster is on a VLAN, with a bond beside it. One is installed and starts
/// by a BIOS, the other has the image as it is, and UEFI.
#[test]
#[ignore = "long: make prove"]
fn a_cluster_on_a_vlan_finds_itself() {
    if !has_image() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let image = image();
    let accel = Accel::find(&image, dir.path()).unwrap();
    let words = |number: u8| {
        format!(
            "proa.autologin proa.ntp=false proa.interface=eth0.10 vlan=eth0.10:eth0 \
             ip=10.1.0.{number}::10.1.0.254:24::eth0.10:off:10.1.0.253 \
             bond=bond0:eth1,eth2:mode=active-backup,primary=eth1 ip=10.2.0.{number}:::255.255.255.0::bond0:off \
             etcd.discovery=lan://vlan?size=2"
        )
    };
    let cards = |number: usize| -> Vec<String> {
        let card = |index: usize| {
            let end = |machine: usize| dir.path().join(format!("cable{index}-{machine}"));
            card(index, &format!("52:54:00:99:{number:02x}:{index:02x}"), &end(number), &end(3 - number))
        };
        (0..3).flat_map(card).collect()
    };
    let folder = |name: &str| {
        let folder = dir.path().join(name);
        fs::create_dir(&folder).unwrap();
        folder
    };

    let disk = dir.path().join("disk.img");
    File::create(&disk).unwrap().set_len(DISK_BYTES).unwrap();
    let installer = stick(&image, &folder("stick"), "proa.autologin proa.ntp=false proa.dhcp=false\n");
    let mut first = with(accel, &[&installer, &disk], &cards(1));
    let (printed, status) = first.run(&format!("proa-install --cmdline '{}' /dev/vdb", words(1)));
    assert_eq!(status, 0, "{printed}");
    let (key, _) = first.run("cat /boot/key.txt");
    drop(first);

    let second = stick(&image, &folder("second"), &format!("{} proa.key={key}", words(2)));
    let mut first = with(accel, &[&disk], &cards(1));
    assert_eq!(first.run("test -d /sys/firmware/efi").1, 1, "a BIOS has started it");
    let mut second = with(accel, &[&second], &[cards(2), vec!["-bios".into(), UEFI.into()]].concat());
    assert_eq!(second.run("test -d /sys/firmware/efi").1, 0, "UEFI has started it");

    let has_both =
        "until etcdctl member list | grep -c 'https://10.1.0.[12]:2379' | grep 2; do sleep 1; done";
    first.run(has_both);
    second.run("until etcdctl put a b; do sleep 1; done");
    let (network, _) = first.run("ip -4 route; cat /etc/resolv.conf; cat /proc/net/bonding/bond0");
    for wanted in
        ["default via 10.1.0.254 dev eth0.10", "nameserver 10.1.0.253", "Currently Active Slave: eth1"]
    {
        assert!(network.contains(wanted), "{wanted}: {network}");
    }
    let (printed, status) = first.run("ping -c 1 -W 10 10.2.0.2");
    assert_eq!(status, 0, "{printed}");
    let (failed, _) = first.run("systemctl --failed --no-legend --no-pager");
    assert_eq!(failed, "", "units have failed");
}

/// What leads out of its networks is the first one's business.
#[test]
#[ignore = "long: make prove"]
fn each_of_two_cards_asks_for_an_address() {
    if !has_image() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let image = image();
    let accel = Accel::find(&image, dir.path()).unwrap();
    let disk = stick(
        &image,
        dir.path(),
        "proa.autologin proa.ntp=false proa.open etcd.discovery=lan://alone?size=1\n",
    );
    let cards = [3, 4].map(|number| {
        let network = format!("user,id=net{number},net=10.{number}.0.0/24");
        ["-netdev".into(), network, "-device".into(), format!("virtio-net-pci,netdev=net{number},romfile=")]
    });
    let mut machine = with(accel, &[&disk], &cards.concat());
    let (addresses, _) =
        machine.run("until ip -4 addr show dev eth1 | grep inet; do sleep 1; done; ip -4 addr");
    assert!(
        addresses.contains("inet 10.3.0.15/24") && addresses.contains("inet 10.4.0.15/24"),
        "{addresses}"
    );
    let (way, _) = machine.run(
        "until grep -q ^nameserver /etc/resolv.conf; do sleep 1; done; ip -4 route get 192.0.2.1; cat /etc/resolv.conf",
    );
    assert!(way.contains("via 10.3.0.2 dev eth0") && way.contains("nameserver 10.3.0.3"), "{way}");
    let (members, _) = machine.run("until etcdctl member list | grep :2379; do sleep 1; done");
    assert!(members.contains("http://10.3.0.15:2379"), "others reach it by the first: {members}");
}

/// Certificates and releases have dates.
#[test]
#[ignore = "long: make prove"]
fn a_time_server_mends_a_clock_of_2001() {
    if !has_image() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let image = image();
    let accel = Accel::find(&image, dir.path()).unwrap();
    let (here, there) = (dir.path().join("server"), dir.path().join("machine"));
    let words = format!(
        "proa.autologin proa.ntp={} ip=10.9.0.5:::24::eth0:off proa.timezone=Asia/Kolkata\n",
        time_server::ADDRESS
    );
    let disk = stick(&image, dir.path(), &words);
    time_server::start(&here, &there);
    let card = card(0, "52:54:00:99:00:01", &there, &here);
    let clock = ["-rtc", "base=2001-01-01T00:00:00"].map(str::to_owned);
    let mut machine = with(accel, &[&disk], &[&card[..], &clock].concat());
    machine.run("until [ -e /run/systemd/timesync/synchronized ]; do sleep 1; done");
    let (told, _) = machine.run("date -u +%s; date +%z");
    let told: Vec<&str> = told.lines().collect();
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs();
    assert!(now.abs_diff(told[0].parse().unwrap()) < 60, "{told:?} at {now}");
    assert_eq!(told[1], "+0530");
}
