//! The kernel and its drivers, on the hardware that QEMU emulates.

mod fallback;

use std::path::Path;

use proa_qemu::{Accel, Image};
use proa_test_support::console::{Machine, UEFI, stick};
use proa_test_support::namespaces;
use proa_test_support::prerequisites::{has_image, image_dir};

/// Boots through the firmware. The drive `disk` is attached by QEMU's `arguments`.
fn boot(directory: &Path, parameters: &str, arguments: &str) -> Machine {
    let image = Image::open(&image_dir()).unwrap();
    let disk = stick(&image, directory, &format!("proa.autologin=ttyS0 proa.ntp=false {parameters}"));
    // Otherwise the kernel's log scrolls the messages of /init off the screen.
    namespaces::run(&format!(
        "cd '{}'; mtype -i '{1}@@1M' ::/syslinux/syslinux.cfg | sed 's/^APPEND/& quiet/' >syslinux.cfg
         mcopy -o -i '{1}@@1M' syslinux.cfg ::/syslinux",
        directory.display(),
        disk.display()
    ));
    let drive = format!("file={},if=none,id=disk,format=raw,cache=unsafe", disk.display());
    let arguments: Vec<&str> = ["-drive", &drive].into_iter().chain(arguments.split_whitespace()).collect();
    let mut machine = Machine::with(Accel::find(&image, directory).unwrap(), &[], &disk, &[], &arguments);
    machine.log_in();
    machine
}

/// The switch needs more memory than any other step of a boot. At the documented minimum of 256 MiB, a lack of
/// margin would fail only some boots.
#[test]
fn it_switches_to_another_kernel_in_244_mib() {
    if !has_image() {
        return;
    }
    let (image, directory) = (Image::open(&image_dir()).unwrap(), tempfile::tempdir().unwrap());
    let (disk, accel) = (stick(&image, directory.path(), ""), Accel::find(&image, directory.path()).unwrap());
    // /init restarts the kernel to add a default parameter that is missing.
    let line = format!("console=ttyS0 {}", accel.kernel_parameters().replace("oops=panic", ""));
    let [kernel, initrd] = [image.kernel(), image.initrd()].map(|path| path.display().to_string());
    let arguments = ["-m", "244", "-no-reboot", "-kernel", &kernel, "-initrd", &initrd, "-append", &line];
    let machine = Machine::with(accel, &[&disk], &disk, &[], &arguments);
    machine.hear("starting kernel");
    machine.hear("ready after");
}

/// The firmware holds the boot program, the unpacked kernel and a copy of the initrd at the same time.
#[test]
fn uefi_starts_the_kernel_in_244_mib() {
    if !has_image() {
        return;
    }
    let (image, directory) = (Image::open(&image_dir()).unwrap(), tempfile::tempdir().unwrap());
    let (disk, accel) = (stick(&image, directory.path(), ""), Accel::find(&image, directory.path()).unwrap());
    Machine::with(accel, &[&disk], &disk, &[], &["-m", "244", "-bios", UEFI]).hear("init: ");
}

#[test]
#[ignore = "long: make provisioning"]
fn it_boots_from_each_disk_controller_with_a_bios() {
    boot_from_each_controller("");
}

#[test]
#[ignore = "long: make provisioning"]
fn it_boots_from_each_disk_controller_with_uefi() {
    boot_from_each_controller(&format!("-bios {UEFI}"));
}

fn boot_from_each_controller(firmware: &str) {
    if !has_image() {
        return;
    }
    #[rustfmt::skip]
    let controllers = [
        ("sym53c8xx",    "lsi53c895a -device scsi-hd"),
        // Linux ignores a SAS disk without an address.
        ("mptsas",       "mptsas1068 -device scsi-hd,wwn=0x5000000000000001"),
        ("vmw_pvscsi",   "pvscsi -device scsi-hd"),
        ("megaraid_sas", "megasas -device scsi-hd"),
        ("nvme",         "nvme,serial=1"),
        ("xhci_hcd",     "qemu-xhci -device usb-storage"),
    ];
    for (driver, device) in controllers {
        let directory = tempfile::tempdir().unwrap();
        let mut firmware = firmware.to_owned();
        if firmware.contains(UEFI) && device.contains("scsi-hd") {
            // OVMF has no drivers for these controllers, so it loads the boot program from another disk.
            let (image, copy) = (image_dir().join("proa.img"), directory.path().join("esp"));
            let (image, copy) = (image.display(), copy.display());
            namespaces::run(&format!("mkdir '{copy}'; mcopy -s -i '{image}@@1M' ::/EFI '{copy}'"));
            firmware += &format!(
                " -drive file=fat:{copy},if=none,id=esp,readonly=on -device virtio-blk,drive=esp,bootindex=0"
            );
        }
        let mut machine = boot(
            directory.path(),
            "proa.dhcp=false",
            &format!("{firmware} -m 256 -device {device},drive=disk,bootindex=1"),
        );
        machine.run_all(&format!(
            "ls -d /sys/bus/pci/drivers/{driver}/0*; until etcdctl put a b; do sleep 1; done"
        ));
        println!("{driver}: booted in 256 MiB, and the store accepts writes");
    }
}

#[test]
#[ignore = "long: make provisioning"]
fn interfaces_are_selected_by_mac_address_and_messages_reach_the_screen() {
    if !has_image() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let parameters = "ifname=lan0:02:00:00:00:00:02 proa.interface=02:00:00:00:00:02 vlan=wrong bond=bond0:eth0 \
                      ip=10.1.0.5:::24::bond0:off ip=10.2.0.5:::24:node1:02-00-00-00-00-02:off \
                      proa.open etcd.discovery=lan://test?size=1";
    let nic = |number| {
        format!(
            "-netdev user,id=n{number},restrict=on -device virtio-net-pci,netdev=n{number},mac=02:00:00:00:00:0{number}"
        )
    };
    let numa = "-smp 2,sockets=2 -object memory-backend-ram,id=a,size=256M -object memory-backend-ram,id=b,size=256M \
                -numa node,memdev=a,cpus=0 -numa node,memdev=b,cpus=1";
    let arguments = format!(
        "-device intel-iommu {numa} -device VGA -device nvme,serial=1,drive=disk,bootindex=1 {} {}",
        nic(1),
        nic(2)
    );
    let mut machine = boot(directory.path(), parameters, &arguments);
    // journalctl skips a file that journald enlarges at that moment.
    machine.run_all(
        "until etcdctl member list | grep 10.2.0.5:2379; do sleep 1; done
         ip addr show lan0 | grep 10.2.0.5; grep 02:00:00:00:00:01 /sys/class/net/bond0/address
         hostname | grep -x node1; until journalctl -b | grep 'init: vlan=wrong'; do sleep 1; done
         grep -ao 'init: ready' /dev/vcs1
         ls -d /sys/devices/system/node/node1 /sys/kernel/iommu_groups/0",
    );
}
