//! Installation without a console: from the network, the ISO and the qcow2 image (`make media`).

mod connections;
pub mod journey;
pub mod site;

use proa_test_support::console::{Machine, UEFI};
use site::{CDROM, Site};

pub const INSTALLED: &str = "installed Proa on";

#[test]
#[ignore = "long: make provisioning"]
fn three_machines_install_from_the_network_and_run_an_application() {
    let Some(site) = Site::start("") else { return };
    let url = site.serve("cp prod/user-data www");
    site.set_boot_parameters(&format!("quiet cloud-config-url={url}/user-data"));
    site.operator.run("truncate -s 4G 1.disk 2.disk 3.disk");
    let mut machines = Vec::from([1, 2, 3].map(|number| site.power_on(number, "raw", "-boot order=cn")));
    machines.iter().for_each(|machine| drop(machine.hear(INSTALLED)));
    site.run_application();

    // A machine that boots from the network again keeps its installation.
    let id = site.operator.run("proactl exec -m 10.99.0.3 sh -c 'sync; cat /etc/machine-id'");
    machines.pop();
    assert!(
        !site.power_on(3, "raw", "-boot order=n").hear(&format!("init: machine {id}")).contains(INSTALLED)
    );
}

#[test]
#[ignore = "long: make provisioning"]
fn three_machines_boot_the_qcow2_image_with_proxmox_cidata_and_run_an_application() {
    let Some(site) = Site::start("") else { return };
    let _machines = [1, 2, 3].map(|number| site.boot_cloud_image(number));
    site.run_application();
}

#[test]
#[ignore = "long: make provisioning"]
fn the_iso_installs_from_a_cd_drive_and_a_usb_stick_and_survives_a_power_cut() {
    let Some(site) = Site::start("--size 1 --image media/proa.iso") else { return };
    let cd = CDROM.replace("FILE", "HOME/prod/proa.iso") + ",bootindex=1";
    let usb = "-device qemu-xhci -drive file=HOME/prod/proa.iso,format=raw,if=none,id=usb,readonly=on \
               -device usb-storage,drive=usb,bootindex=1";
    let uefi = |medium: &str| format!("-bios {UEFI} {medium}");
    site.operator.run("truncate -s 2G 1.disk 2.disk");
    let interrupted = [site.power_on(1, "raw", &cd), site.power_on(2, "raw", &uefi(usb))];
    std::thread::scope(|scope| {
        for (number, machine) in (1..).zip(interrupted) {
            let operator = &site.operator;
            scope.spawn(move || {
                machine.hear("installing to /dev/vda");
                operator.wait_for(&format!("head -c 2M {number}.disk | grep -ao FAT16"), &["FAT16"]);
            });
        }
    });
    let [first, second] = [site.power_on(1, "raw", &uefi(&cd)), site.power_on(2, "raw", usb)];
    first.hear(INSTALLED);
    second.hear(INSTALLED);
    site.operator.wait_for("proactl exec -m 10.99.0.1 efibootmgr", &["* Proa"]);

    // The first machine stays on, because either one may have become the store's only member.
    drop(second);
    let _from_its_disk = site.power_on(2, "raw", "");
    let _journals = site.journals_on_failure(2);
    site.operator.wait_for("proactl exec -m 10.99.0.2 etcdctl put a written", &["OK"]);
    site.operator.wait_for("proactl exec -m 10.99.0.1 etcdctl get a", &["written"]);
    assert_eq!(site.operator.run("etcdctl member list").lines().count(), 1);
}

#[test]
#[ignore = "long: make provisioning"]
fn a_modified_image_a_foreign_signature_and_a_disk_with_data_are_refused() {
    let Some(site) = Site::start("") else { return };
    let tool = std::fs::canonicalize(proa_test_support::publisher::tool().get_program()).unwrap();
    let sign = format!(
        "{0} keygen other; {0} sign-image --key other/release.pk8 --trusted other/keys.json --disk-bytes 9 \
         -o install/proa.img.sig install/proa.img.zst",
        tool.display()
    );
    let rows = [
        (1, "echo >>install/proa.img.zst", "proa.img.zst does not match its signature"),
        (2, &sign, "proa.img.sig is invalid"),
        (3, "mkfs.ext4 -q 3.disk", "/dev/vda is not empty"),
    ];
    let machines: [Machine; 3] = rows.map(|(number, change, _)| {
        site.operator.run(&format!(
            "truncate -s 2G {number}.disk; cpio --quiet -iu <media/pxe/install.cpio; {change}
             find install | cpio --quiet -o -H newc | cat media/pxe/initrd - >{number}.initrd
             cp {number}.disk {number}.before"
        ));
        site.power_on(
            number,
            "raw",
            &format!("-kernel HOME/media/pxe/vmlinuz -initrd HOME/{number}.initrd -append console=ttyS0"),
        )
    });
    for (machine, (number, _, error)) in machines.into_iter().zip(rows) {
        machine.hear(&format!("cannot install Proa: {error}"));
        drop(machine);
        site.operator.run(&format!("qemu-img compare {number}.disk {number}.before"));
    }
}
