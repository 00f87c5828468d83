//! Proa's own kernel: its configuration, and booting from each disk controller that QEMU emulates.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use proa_qemu::{Accel, Image};
use proa_test_support::console::{Machine, stick};
use proa_test_support::prerequisites::{has_image, image_dir, missing};

const DEBIAN_CONFIG: &str = "/usr/src/linux-config-6.12/config.amd64_none_amd64.xz";

/// Options that must be as in Debian. Its modules are built in here.
const IMPORTANT: &str = "
    SLUB SLUB_TINY SLUB_CPU_PARTIAL SPARSEMEM_VMEMMAP BASE_SMALL COMPAT_32BIT_TIME NUMA NUMA_BALANCING
    X86_X2APIC IRQ_REMAP INTEL_IOMMU INTEL_IOMMU_DEFAULT_ON_INTGPU_OFF AMD_IOMMU PCI_IOV MICROCODE
    EDAC ACPI_APEI_GHES MEMORY_FAILURE IPMI_SI SOFTLOCKUP_DETECTOR HARDLOCKUP_DETECTOR
    HARDENED_USERCOPY FORTIFY_SOURCE SLAB_FREELIST_RANDOM SLAB_FREELIST_HARDENED SHUFFLE_PAGE_ALLOCATOR
    RANDOMIZE_BASE RANDOMIZE_MEMORY RANDOMIZE_KSTACK_OFFSET_DEFAULT LIST_HARDENED
    STACKPROTECTOR_STRONG STRICT_KERNEL_RWX VMAP_STACK X86_UMIP STRICT_DEVMEM IO_STRICT_DEVMEM
    DEFAULT_MMAP_MIN_ADDR BPF_UNPRIV_DEFAULT_OFF SECURITY_YAMA SECURITY_DMESG_RESTRICT SECCOMP_FILTER
    SCSI_HPSA SCSI_SMARTPQI SCSI_AACRAID SCSI_MPI3MR SCSI_MPT3SAS MEGARAID_SAS FUSION_SPI FUSION_SAS
    SCSI_SYM53C8XX_2 VMWARE_PVSCSI HYPERV_STORAGE XEN_BLKDEV_FRONTEND BLK_DEV_NVME VMD BLK_DEV_SR
    HYPERV_NET XEN_NETDEV_FRONTEND MLX4_EN MLX5_CORE_EN ICE IXGBEVF IAVF BNX2 BNX2X GVE AQTION USB_RTL8152
    ISO9660_FS JOLIET XFS_FS BTRFS_FS NFS_V3 NFS_V4_2 WIREGUARD";

/// The options in a shell command's output, without those that are off.
fn options(command: &str) -> BTreeMap<String, String> {
    let output = Command::new("bash").args(["-ec", command]).env("PROA_KERNEL", "own").output().unwrap();
    assert!(output.status.success(), "{command}: {output:?}");
    let text = String::from_utf8(output.stdout).unwrap().replace("=m\n", "=y\n");
    let pairs = text.lines().filter_map(|line| line.strip_prefix("CONFIG_")?.split_once('='));
    pairs
        .filter(|(_, value)| *value != "n")
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

#[test]
fn important_options_are_as_in_debian_and_no_requested_option_is_dropped() {
    if !has_image() || !(Path::new(DEBIAN_CONFIG).exists() || missing("the package linux-config-6.12")) {
        return;
    }
    let (ours, debian) =
        (options("cat \"$(buildroot/kernel.sh)/config\""), options(&format!("xzcat {DEBIAN_CONFIG}")));
    let mitigations = debian.keys().map(String::as_str).filter(|name| name.starts_with("MITIGATION_"));
    // That one depends on KVM.
    let names = IMPORTANT.split_whitespace().chain(mitigations.filter(|name| *name != "MITIGATION_VMSCAPE"));
    assert_eq!(names.filter(|name| ours.get(*name) != debian.get(*name)).collect::<Vec<_>>(), [""; 0]);
    let off: Vec<_> = IMPORTANT.split_whitespace().filter(|name| !ours.contains_key(*name)).collect();
    assert_eq!(off, ["SLUB_TINY", "BASE_SMALL"]);
    for (name, value) in options("cat buildroot/kernel.fragment") {
        assert_eq!(ours.get(&name), Some(&value), "{name}");
    }
}

/// Boots through the BIOS. The drive `disk` is attached by QEMU's `arguments`.
fn boot(directory: &Path, parameters: &str, arguments: &str) -> Machine {
    let image = Image::open(&image_dir()).unwrap();
    let disk = stick(&image, directory, &format!("proa.autologin=ttyS0 proa.ntp=false {parameters}"));
    // Otherwise the kernel's log scrolls the messages of /init off the screen.
    proa_test_support::namespaces::run(&format!(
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

#[test]
#[ignore = "long: make provisioning"]
fn it_boots_from_each_disk_controller() {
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
        let mut machine = boot(
            directory.path(),
            "proa.dhcp=false",
            &format!("-m 256 -device {device},drive=disk,bootindex=1"),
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
                      etcd.discovery=lan://test?size=1";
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
    machine.run_all(
        "until etcdctl member list | grep 10.2.0.5:2379; do sleep 1; done
         ip addr show lan0 | grep 10.2.0.5; grep 02:00:00:00:00:01 /sys/class/net/bond0/address
         hostname | grep -x node1; journalctl -b | grep 'init: vlan=wrong'; grep -ao 'init: ready' /dev/vcs1
         ls -d /sys/devices/system/node/node1 /sys/kernel/iommu_groups/0",
    );
}
