//! Disks, NFS, the guest agent and the power button, in QEMU.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::{fs::FileExt, net::UnixStream};
use std::path::Path;
use std::process::Command;

use proa_qemu::{Accel, Image};
use proa_test_support::console::{Machine, PATIENCE};
use proa_test_support::etcd::wait_for;
use proa_test_support::place::{Place, Process};
use proa_test_support::prerequisites::{as_root_in_namespaces, has_image, image_dir};

/// Runs a function of `guest.sh`, which the machine reads from fw_cfg.
fn run(machine: &mut Machine, step: &str) {
    machine.run_all(&format!("bash /sys/firmware/qemu_fw_cfg/by_name/opt/test/raw {step}"));
}

#[test]
#[ignore = "long: make prove"]
fn a_machine_mounts_its_disks_repairs_var_and_obeys_its_hypervisor() {
    if !has_image() || !as_root_in_namespaces() {
        return;
    }
    let place = Place::new(0);
    let _servers = nfs_server(&place);
    let image = Image::open(&image_dir()).unwrap();
    let accel = Accel::find(&image, &place.path("")).unwrap();
    proa_qemu::disk::copy(&image.disk(), &place.path("system"), 0).unwrap();
    File::create(place.path("data")).unwrap().set_len(1 << 30).unwrap();
    fs::write(place.path("guest.sh"), include_str!("guest.sh")).unwrap();

    let mut machine = boot(&place, &image, accel);
    machine.log_in();
    for step in ["defaults", "disks", "nfs", "configure"] {
        run(&mut machine, step);
    }
    let agent = |command: &str| request(&place.path("agent"), command);
    assert!(agent(r#""guest-network-get-interfaces""#).contains("10.0.2.15"));
    assert!(agent(r#""guest-exec", "arguments": {"path": "true"}"#).contains("has been disabled"));
    for command in [r#""guest-fsfreeze-freeze""#, r#""guest-fsfreeze-thaw""#] {
        assert!(agent(command).starts_with(r#"{"return""#), "{command}");
    }
    let offset = machine.run_all("echo $(($(cat /sys/class/block/vda9/start) * 512))");
    let mut monitor = UnixStream::connect(place.path("monitor")).unwrap();
    writeln!(monitor, "system_powerdown").unwrap();
    machine.hear("reboot: Power down");
    drop(machine);

    // Without its primary superblock, the kernel cannot mount /var.
    let disk = File::options().write(true).open(place.path("system")).unwrap();
    disk.write_all_at(&[0; 1024], offset.parse::<u64>().unwrap() + 1024).unwrap();
    let mut machine = boot(&place, &image, accel);
    machine.hear("transparent_hugepage: Linux does not read this file");
    machine.hear("e2fsck repaired /var");
    machine.log_in();
    run(&mut machine, "after_reboot");
    assert_eq!(fs::read_to_string(place.path("export/log")).unwrap(), "v3\ndocker\ncompose\nfstab\n");
    machine.run_all("echo test >/sys/fs/ext4/vda9/trigger_fs_error");
    let mut agent = UnixStream::connect(place.path("agent")).unwrap();
    writeln!(agent, r#"{{"execute": "guest-shutdown"}}"#).unwrap();
    machine.hear("reboot: Power down");
    drop(machine);

    let machine = boot(&place, &image, accel);
    machine.hear("checking the file system of /var");
    machine.hear("ready after");
}

fn boot(place: &Place, image: &Image, accel: Accel) -> Machine {
    let path = |name| place.path(name).display().to_string();
    #[rustfmt::skip]
    let arguments = [
        "-kernel", &image.kernel().display().to_string(), "-initrd", &image.initrd().display().to_string(),
        "-append", &format!("console=ttyS0 net.ifnames=0 quiet proa.autologin proa.ntp=false {}", accel.kernel_parameters()),
        "-netdev", "user,id=a", "-device", "virtio-net-pci,netdev=a,addr=3,romfile=",
        "-netdev", "user,id=b,net=10.0.3.0/24", "-device", "virtio-net-pci,netdev=b,addr=4,romfile=,mac=52:54:00:00:00:02",
        "-fw_cfg", &format!("name=opt/test,file={}", path("guest.sh")),
        "-monitor", &format!("unix:{},server=on,wait=off", path("monitor")),
        "-chardev", &format!("socket,id=agent,path={},server=on,wait=off", path("agent")),
        "-device", "virtio-serial", "-device", "virtserialport,chardev=agent,name=org.qemu.guest_agent.0",
    ];
    let system = place.path("system");
    Machine::with(accel, &[&system, &place.path("data")], &system, &[], &arguments)
}

fn request(socket: &Path, command: &str) -> String {
    let mut stream = UnixStream::connect(socket).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    writeln!(stream, r#"{{"execute": {command}}}"#).unwrap();
    BufReader::new(stream).lines().next().unwrap().unwrap()
}

/// Exports the directory `export` as `/export` on the test's loopback, which is 10.0.2.2 to the machine.
fn nfs_server(place: &Place) -> [Process; 2] {
    // nfs-ganesha cannot export every kind of file system that the temporary directory may be on.
    proa_test_support::namespaces::run(&format!(
        "cd '{}'; mkfs.ext4 -q export.img 16M; mount -t tmpfs tmpfs /run; mount -t tmpfs tmpfs /var/lib/nfs
         mkdir /run/export /run/ganesha /run/rpcbind; mount -o loop export.img /run/export; ln -s /run/export export",
        place.path("").display()
    ));
    let config = "NFS_CORE_PARAM { mount_path_pseudo = true; Enable_RQUOTA = false; }
        NFSV4 { Graceless = true; }
        EXPORT { Export_Id = 1; Path = /run/export; Pseudo = /export; Protocols = 3, 4; SecType = sys;
                 Access_Type = RW; Squash = None; FSAL { Name = VFS; } }\n";
    fs::write("/run/ganesha.conf", config).unwrap();
    [("rpcbind", "-f", 111), ("ganesha.nfsd", "-F -L STDERR -f /run/ganesha.conf", 2049)].map(
        |(name, flags, port)| {
            let server = place.spawn(Command::new(name).args(flags.split(' ')), name);
            wait_for(name, || TcpStream::connect(("127.0.0.1", port)).ok());
            server
        },
    )
}
