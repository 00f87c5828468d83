//! The way of a machine without a boot server: firmware starts the image from a stick, a
//! person installs it on the machine's disk, the firmware starts that, and it updates itself.
//!
//! `PROA_IMAGE_DIR` names the folder of the image (build).

#[allow(dead_code, reason = "each test uses its part")]
use std::{
    fs::{self, File},
    os::unix::fs::MetadataExt as _,
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use proa_qemu::{Accel, Image};
use proa_test_support::console::{Machine, PATIENCE, stick, write_words};
use proa_test_support::own_update::{CONF, NEXT, update};
use proa_test_support::page::script;
use proa_test_support::prerequisites::{has_image, image_dir};
use proa_test_support::publisher::Publisher;
use proa_update_model::layout;

/// The page whose commands are typed.
const PAGE: &str = "docs/install.md";

/// How large the disk is that is installed on.
const DISK_BYTES: u64 = 4 << 30;

/// What `sgdisk` says of a disk.
fn sgdisk(option: &str, disk: &Path) -> String {
    let output = Command::new("/usr/sbin/sgdisk").arg(option).arg(disk).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
#[ignore = "long: make prove"]
fn a_machine_installs_itself_from_a_stick() {
    if !has_image() {
        return;
    }
    // A disk that can be written past the cache, as the manual has it, is where programs are built.
    let dir = proa_test_support::paths::tempdir_in_target();
    let image_dir = image_dir();
    let image = Image::open(&image_dir).unwrap_or_else(|error| panic!("{error}"));
    let accel = Accel::find(&image, dir.path()).unwrap();
    let stick = dir.path().join("stick.img");
    let paths = [image.disk(), stick.clone()].map(|path| path.display().to_string());
    let others = [("build/proa.img", paths[0].as_str()), ("/dev/STICK", paths[1].as_str())];
    let written = Command::new("bash").args(["-euc", &script(PAGE, "dd if=", &others)]).status();
    assert!(written.unwrap().success());
    write_words(&stick, dir.path(), "# a stick\r\nproa.autologin etcd.name=stick\r\n");
    let disk = dir.path().join("disk.img");
    File::create(&disk).unwrap().set_len(DISK_BYTES).unwrap();

    let begun = Instant::now();
    let note = |what: &str| println!("{:6.1} s  {what}", begun.elapsed().as_secs_f64());
    let mut machine = Machine::start(accel, &[&stick, &disk], &stick, &[]);
    note("the stick's system has a shell");
    #[rustfmt::skip]
    let refusals = [
        ("/dev/vda",              "the running system is on /dev/vda; boot from another disk to install to this one"),
        ("--cmdline 'a -- b' /dev/vdb", "--cmdline: line 1: parameters after -- are not allowed"),
        ("--cmdline fleet.x=1 /dev/vdb", "--cmdline: unknown key fleet.x on the kernel command line"),
    ];
    for (words, want) in refusals {
        assert_eq!(machine.run(&format!("proa-install {words}")), (format!("proa-install: {want}"), 1));
    }
    let (printed, status) = machine.run("proa-install /dev/vdz");
    let rows: Vec<String> =
        printed.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    assert_eq!(
        (status, &rows[..]),
        (
            1,
            &[
                "proa-install: /dev/vdz is not a disk on this machine; available disks",
                "DISK SIZE MODEL SERIAL HOLDS",
                "/dev/vda 1.9 GB - no0 Proa (EFI-SYSTEM, SLOT-A, SLOT-B, STATE); this is the boot disk",
                "/dev/vdb 4.3 GB - no1 nothing",
            ]
            .map(str::to_owned)[..]
        )
    );
    let words = "etcd.discovery=lan://alone?size=1 fleet.listen=0.0.0.0:49153";
    let others = [("mycluster?size=3", "alone?size=1"), ("/dev/nvme0n1", "/dev/vdb")];
    let installed = machine.run_all(&script(PAGE, "proa-install --cmdline", &others));
    assert!(
        installed.ends_with("installed Proa on /dev/vdb; remove the installation medium and reboot"),
        "{installed}"
    );
    let (key, _) = machine.run("cat /boot/key.txt");
    assert!(installed.contains("generated a cluster key") && key.len() == 39, "{installed}");
    note("installed");
    // Without this there is no shell below.
    machine.run_all(&script(PAGE, "/mnt/cmdline.txt", &[("/dev/nvme0n1p1", "/dev/vdb1")]));
    machine.run("until etcdctl put a b; do sleep 1; done; systemctl stop etcd");
    let log = "etcd --discovery='lan://x?size=3' 2>/tmp/log & until grep -o 'To join another.*' /tmp/log";
    let want = "To join another cluster instead, stop etcd, move /var/lib/etcd away and start etcd again";
    let (printed, _) = machine.run(&format!("{log}; do sleep 1; done"));
    assert!(printed.ends_with(want), "who was alone is told how to join: {printed}");
    drop(machine);

    assert!(sgdisk("-v", &disk).contains("No problems found"));
    for copy in [&stick, &disk] {
        let partition = sgdisk("-i1", copy).to_lowercase();
        assert!(!partition.contains(&layout::IMAGE_BOOT_GUID.to_string()), "{partition}");
    }

    let mut machine = Machine::start(accel, &[&disk], &disk, &[]);
    note("the disk's system has a shell");
    let (line, _) = machine.run("cat /proc/cmdline");
    assert!(line.starts_with(&format!("{words} ")), "{line}");
    let (slots, _) = machine.run("slotctl show");
    assert!(slots.contains("running,next"), "{slots}");
    let systems: Vec<_> = slots.lines().skip(1).map(|row| row.split_whitespace().last()).collect();
    assert!(systems.len() == 2 && systems[0] == systems[1] && systems[0] != Some("-"), "{slots}");
    assert_eq!(machine.run("cat /boot/cmdline.txt").0, format!("{words}\nproa.autologin"));
    assert_eq!(machine.run("cat /boot/key.txt").0, key, "the next one from this stick gets it, too");
    let (name, _) = machine.run("proa-key status");
    assert!(
        installed.contains(&format!("authentication is enabled: the machine belongs to cluster {name}")),
        "{installed}"
    );
    // Nobody gave it an address: it asked for one, and serves others there.
    machine.run("until etcdctl --endpoints http://10.0.2.15:2379 put a b; do sleep 1; done");
    note("its store is on the network");
    // The store serves before the members know of each other's URLs.
    let (members, _) = machine.run("until etcdctl member list | grep 10.0.2.15:2379; do sleep 1; done");
    assert!(members.contains(", https://10.0.2.15:2380, https://10.0.2.15:2379, "), "{members}");
    let (network, _) = machine.run("ip -4 route; cat /etc/resolv.conf");
    assert!(
        network.contains("default via 10.0.2.2 ") && network.contains("nameserver 10.0.2.3"),
        "{network}"
    );
    // By firmware, too, a release starts with its own kernel and the machine's words.
    let publisher = Publisher::start(dir.path());
    publisher.publish(&image_dir, NEXT, Some("kernel-other"));
    update(&mut machine, &publisher, "");
    let (line, _) = machine.run("cat /proc/cmdline");
    assert!(line.contains(words), "{line}");
    note("the update is good");

    // What a person wrote wrongly costs only what it was to set.
    machine
        .run(&format!("echo REBOOT_WINDOW_START=25:00 > {CONF}; systemctl restart update-engine locksmithd"));
    let (status, _) = machine.run("until update_engine_client -status | grep BAD_SETTINGS; do sleep 1; done");
    assert!(status.contains("update.conf: REBOOT_WINDOW_START: bad value \"25:00\""), "{status}");
    let (status, _) = machine
        .run("until systemctl status locksmithd | grep 'Status: .*reboots are disabled'; do sleep 1; done");
    assert!(
        status.contains("automatic reboots are disabled: /var/lib/proa/update.conf: REBOOT_WINDOW_START"),
        "{status}"
    );
    // Its settings would keep the machine from going back by itself, not a person.
    machine.restart(&script("docs/updates.md", "-rollback", &[]));
    let (slots, _) = machine.run("slotctl show");
    assert!(slots.lines().any(|row| row.starts_with("A ") && row.contains("running")), "{slots}");
    note("the old release is back");
    drop(machine);

    // Where a system is on the disk already, the stick is still what the firmware starts.
    let mut machine = Machine::start(accel, &[&disk, &stick], &stick, &[]);
    note("the stick's system has a shell again");
    let want = "proa-install: /dev/vda is not empty; use --overwrite to erase everything on it";
    assert_eq!(machine.run("proa-install /dev/vda"), (want.to_owned(), 1));
}

/// The image is for sectors of 512 bytes; firmware, kernel, `/init` and the updater find all that
/// is on a disk with longer ones as well.
#[test]
#[ignore = "long: make prove"]
fn a_disk_with_long_sectors_is_as_good_as_any() {
    if !has_image() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let image_dir = image_dir();
    let image = Image::open(&image_dir).unwrap_or_else(|error| panic!("{error}"));
    let accel = Accel::find(&image, dir.path()).unwrap();
    let stick = stick(&image, dir.path(), "proa.autologin\n");
    let disk = dir.path().join("disk.img");
    File::create(&disk).unwrap().set_len(DISK_BYTES).unwrap();
    let mut machine = Machine::start(accel, &[&stick, &disk], &stick, &[&disk]);
    let words = "proa.autologin etcd.discovery=lan://long?size=1";
    let (printed, status) = machine.run(&format!("proa-install --cmdline '{words}' /dev/vdb"));
    assert_eq!(status, 0, "{printed}");
    drop(machine);

    let mut machine = Machine::start(accel, &[&disk], &disk, &[&disk]);
    assert_eq!(machine.run("cat /sys/block/vda/queue/logical_block_size").0, "4096");
    assert_eq!(machine.run("cat /boot/cmdline.txt").0, words);
    let (mib, _) = machine.run("df -m /var | awk 'END { print $2 }'");
    assert!(mib.parse::<u64>().unwrap() > 2300, "/var has {mib} MiB");
    let publisher = Publisher::start(dir.path());
    publisher.publish(&image_dir, NEXT, None);
    update(&mut machine, &publisher, "");
}

/// `/var` goes on growing where the power went; the kernel would die of a file system that is to
/// grow by what it had before its journal was replayed.
#[test]
#[ignore = "long: make prove"]
fn a_power_cut_while_var_grows_is_made_up_for() {
    if !has_image() {
        return;
    }
    /// So much is written while it grows, and by nothing else so early.
    const GROWN_BYTES: u64 = 8 << 20;
    let dir = tempfile::tempdir().unwrap();
    let image_dir = image_dir();
    let image = Image::open(&image_dir).unwrap_or_else(|error| panic!("{error}"));
    let accel = Accel::find(&image, dir.path()).unwrap();
    let disk = stick(&image, dir.path(), "proa.autologin\n");
    File::options().write(true).open(&disk).unwrap().set_len(2 << 40).unwrap();
    let written = || fs::metadata(&disk).unwrap().blocks() * 512;

    let machine = Machine::power_on(accel, &[&disk], &disk, &[]);
    machine.hear("growing /var by ");
    let (before, begun) = (written(), Instant::now());
    while written() < before + GROWN_BYTES {
        assert!(begun.elapsed() < PATIENCE, "nothing grows");
        thread::sleep(Duration::from_millis(20));
    }
    drop(machine);

    let mut machine = Machine::power_on(accel, &[&disk], &disk, &[]);
    let said = machine.hear("init: ready ");
    machine.log_in();
    assert!(said.contains("growing /var by ") && !said.contains("kernel BUG"), "{said}");
    let (mib, _) = machine.run("df -m /var | awk 'END { print $2 }'");
    assert!(mib.parse::<u64>().unwrap() > 2_000_000, "/var has {mib} MiB");
}
