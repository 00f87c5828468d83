//! The first boot in QEMU: drives, fw_cfg, URLs, data disks and power cuts. The tests have their own network namespace.

use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use proa_qemu::{Accel, Image};
use proa_test_support::console::Machine;
use proa_test_support::prerequisites::{has_image, image_dir, may_mount};
use proa_test_support::{forgetful_disk::ForgetfulDisk, operator::Operator};
use serde_json::json;

use super::{SSH_KEY, server::Server};

const WAIT_FOR_STORE: &str = "until etcdctl member list | grep :2379; do sleep 1; done";
/// The steps after which the power is cut, and the longest delay in milliseconds. A finished step does not recur.
const MOMENTS: [(&str, u64); 10] = [
    ("reading", 1000),
    ("partitioning|formatting|writing", 300),
    ("partitioning|formatting|writing", 600),
    ("formatting|writing", 1000),
    ("formatting /dev/vdd|writing", 500),
    ("writing", 50),
    ("writing", 150),
    ("writing", 300),
    ("this machine belongs", 200),
    ("applied", 1000),
];

/// A directory with `system.img` and a `user-data` file that has a cluster key.
struct Host {
    shell: Operator,
    image: Image,
    accel: Accel,
    _directory: tempfile::TempDir,
}

impl Host {
    fn new() -> Option<Self> {
        let directory = (has_image() && may_mount()).then(|| tempfile::tempdir().unwrap())?;
        let (shell, image) = (Operator::new(directory.path()), Image::open(&image_dir()).unwrap());
        let key = shell.run("proa-key generate 2>/dev/null");
        let parameters = "['etcd.discovery=lan://test?size=1', proa.timezone=Asia/Kolkata]";
        shell.write("user-data", &format!("#cloud-config\nproa: {{key: {key}, parameters: {parameters}}}\n"));
        let accel = Accel::find(&image, directory.path()).unwrap();
        let host =
            Self { shell, image: image.unpacked(directory.path()).unwrap(), accel, _directory: directory };
        proa_qemu::disk::copy(&host.image.disk(), &host.path("system.img"), 0).unwrap();
        Some(host)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.shell.home.join(name)
    }

    /// `@` in QEMU's `arguments` is the directory.
    fn power_on(&self, parameters: &str, arguments: &str) -> Machine {
        let [kernel, initrd, directory] =
            [self.image.kernel(), self.image.initrd(), self.path("")].map(|it| it.display().to_string());
        let parameters = format!(
            "console=ttyS0 quiet {} proa.autologin=ttyS0 proa.ntp=false {parameters}",
            self.accel.kernel_parameters()
        );
        let arguments: Vec<String> =
            arguments.split_whitespace().map(|it| it.replace('@', &directory)).collect();
        let mut words = vec!["-kernel", &kernel, "-initrd", &initrd, "-append", &parameters];
        words.extend([
            "-netdev",
            "user,id=net",
            "-device",
            "virtio-net-pci,netdev=net,mac=52:54:00:00:00:07,romfile=",
        ]);
        words.extend(arguments.iter().map(String::as_str));
        Machine::with(self.accel, &[], "".as_ref(), &[], &words)
    }
}

fn expect(machine: &mut Machine, checks: &[(&str, &str)]) {
    for (command, want) in checks {
        let (output, _) = machine.run(command);
        assert!(
            output.contains(want),
            "{command}: no {want:?} in {output}\n{}",
            machine.run("journalctl -b | tail -n 150").0
        );
    }
}

/// Waits for a line of the agent that starts with one of the `|`-separated `steps`, and fails at its first error.
fn wait_for_step(machine: &Machine, steps: &str) -> String {
    loop {
        machine.hear("provision: ");
        let line = machine.hear("\n");
        println!("provision: {}", line.trim());
        if steps.split('|').any(|step| line.starts_with(step)) || line.starts_with("applied") {
            return line;
        }
        assert!(!line.starts_with("failed"), "{line}");
    }
}

#[test]
#[ignore = "long: make prove"]
fn a_proxmox_drive_sets_the_key_the_network_and_the_user() {
    let Some(host) = Host::new() else { return };
    host.shell.write(
        "network-config",
        "version: 1\nconfig:\n- {type: physical, name: eth0, mac_address: '52:54:00:00:00:07', subnets: \
         [{type: static, address: 10.0.2.77, netmask: 255.255.255.0, gateway: 10.0.2.2}]}\n\
         - {type: nameserver, address: [10.0.2.53]}\n",
    );
    host.shell.run(&format!(
        "sed -i 's/proa.timezone/nf_conntrack.hashsize=8192, &/' user-data
         printf '%s\\n' 'hostname: web1' 'user: anna' 'ssh_authorized_keys: [{SSH_KEY}]' 'package_upgrade: true' \
             'users: [default]' 'runcmd: [echo once >>/var/count]' >>user-data
         echo 'instance-id: 7' >meta-data
         xorriso -as mkisofs -quiet -R -V cidata -o seed.iso user-data meta-data network-config"
    ));
    let mut machine = host.power_on("", "-drive file=@system.img,format=raw,if=virtio -cdrom @seed.iso");
    machine.hear("the module nf_conntrack was loaded before the user data");
    wait_for_step(&machine, "applied");
    machine.log_in();
    let checks = [
        (WAIT_FOR_STORE, "web1, https://10.0.2.77:2380"),
        ("date +%z", "+0530"),
        ("cat /etc/resolv.conf", "10.0.2.53"),
        ("systemctl is-system-running --wait || systemctl --failed | cat", "running"),
        ("until [ -s /var/count ]; do sleep 1; done; wc -l /var/count", "1 /var"),
        ("until echo | nc 127.0.0.1 22; do sleep 1; done", "OpenSSH"),
        (
            "sudo -u anna cat /dev/sr0 /boot/cmdline.txt /var/lib/proa/provision/applied.json 2>&1 | grep -c denied",
            "3",
        ),
    ];
    expect(&mut machine, &checks);
    machine.restart("reboot");
    expect(&mut machine, &checks);
    expect(&mut machine, &[("sysctl net.netfilter.nf_conntrack_buckets", "= 8192")]);
}

#[test]
#[ignore = "long: make prove"]
fn a_url_is_retried_and_never_wipes_the_system_disk() {
    let Some(host) = Host::new() else { return };
    host.shell.run(
        r#"mkdir -p openstack/latest; echo '{"uuid": "7", "hostname": "web2"}' >openstack/latest/meta_data.json
           mkfs.fat -C -n CONFIG-2 seed.img 1024; mcopy -s -i seed.img openstack ::"#,
    );
    let server = Server::start("127.0.0.1");
    let wipe = json!({"ignition": {"version": "3.4.0"}, "storage": {"disks": [{"device": "/dev/vda", "wipeTable": true}]}});
    let mut machine = host.power_on(
        &format!("ignition.config.url={}/file", server.url.replace("127.0.0.1", "10.0.2.2")),
        "-drive file=@system.img,format=raw,if=virtio -drive file=@seed.img,format=raw,if=virtio",
    );
    assert!(wait_for_step(&machine, "failed").contains("404"));
    machine.log_in();
    expect(&mut machine, &[("systemctl start etcd; systemctl is-active etcd", "inactive")]);
    server.route("GET /file", "", &wipe.to_string());
    machine.hear("/dev/vda: the system disk cannot");
    let file = host
        .shell
        .run("cat user-data")
        .replace("proa.timezone", "'ip=10.0.2.78::10.0.2.2:24::eth0:off', proa.timezone");
    server.route("GET /file", "", &file);
    machine.hear("provision: applied");
    machine.log_in();
    expect(
        &mut machine,
        &[
            ("ip addr | grep -c 'inet 10.0.2.15'", "0"),
            ("nft list table inet proa-user-data", "reject"),
            (WAIT_FOR_STORE, "web2, https://10.0.2.78:2380"),
        ],
    );
}

#[test]
#[ignore = "long: make prove"]
fn reattached_disks_keep_their_files_as_with_cloud_init() {
    let Some(host) = Host::new() else { return };
    host.shell.write(
        "disks",
        "\
disk_setup: {vdb: {layout: [50, 50], overwrite: true}, vdc: {layout: true}, vde: {layout: true}}
fs_setup:
  - {device: vdb, partition: 2, filesystem: ext4}
  - {device: vdc, filesystem: ext4}
  - {device: vdd, filesystem: ext4, overwrite: true}
  - {device: vde, filesystem: ext4}
mounts: [[vdb2, /mnt/gpt], [vdc, /mnt/mbr], [vdd, /mnt/whole], [vde, /mnt/blank]]
",
    );
    host.shell.run(
        r"cat disks >>user-data; mcopy -i system.img@@1M user-data ::; truncate -s 32M {gpt,mbr,whole,blank}.img
          printf ',16M\n,\n' | sfdisk -q -X gpt gpt.img; echo , | sfdisk -q mbr.img
          fill() { mkdir $1; printf $1. >$1/old; mkfs.ext4 -qF -E offset=$(($2 << 20)) -d $1 $1.img 8M; }
          fill gpt 17; fill mbr 1; fill whole 0",
    );
    let drives = ["system", "gpt", "mbr", "whole", "blank"]
        .map(|it| format!("-drive file=@{it}.img,format=raw,if=virtio"));
    let mut machine = host.power_on("", &drives.join(" "));
    wait_for_step(&machine, "applied");
    machine.log_in();
    expect(
        &mut machine,
        &[(
            "systemctl start /mnt/*; cat /mnt/*/old; findmnt -no SOURCE /mnt/blank",
            "gpt.mbr.whole./dev/vde1",
        )],
    );
}

/// Creates a disk with a file to keep, a blank one to partition and one to wipe, and their Ignition file.
fn prepare_disks(host: &Host) {
    let mut file: serde_json::Value = serde_json::from_str(include_str!("files/server.ign")).unwrap();
    file["storage"]["disks"] =
        json!([{"device": "/dev/vdc", "partitions": [{"sizeMiB": 8}, {"label": "new"}]}]);
    file["storage"]["filesystems"] = json!([
        {"device": "/dev/disk/by-label/kept", "format": "ext4", "label": "kept", "path": "/mnt/kept"},
        {"device": "/dev/disk/by-partlabel/new", "format": "ext4", "label": "new", "path": "/mnt/new"},
        {"device": "/dev/vdd", "format": "ext4", "label": "wiped", "path": "/mnt/wiped", "wipeFilesystem": true},
    ]);
    let (files, names) = (file["storage"]["files"].as_array_mut().unwrap(), ["kept", "new", "wiped"]);
    files.extend(names.map(
        |it| json!({"path": format!("/mnt/{it}/file"), "contents": {"source": format!("data:,{it}.")}}),
    ));
    let lines =
        names.map(|it| json!({"source": format!("data:,LABEL={it}%20/mnt/{it}%20auto%20defaults%0A")}));
    files.push(json!({"path": "/etc/fstab", "append": lines}));
    host.shell.write("config.ign", &file.to_string());
    host.shell.run(
        "mkdir data; printf precious. >data/old; truncate -s 32M new.img; mcopy -i system.img@@1M user-data ::
         mkfs.ext4 -q -L kept -d data kept.img 16M; mkfs.ext4 -q -d data wiped.img 16M",
    );
}

/// Each cut follows a step of the agent by a random delay, and loses or tears the unflushed writes.
/// `PROA_POWER_SEED` repeats the delays.
#[test]
#[ignore = "long: make prove"]
fn power_cuts_during_the_first_boot_lose_nothing() {
    let number = |name| std::env::var(name).ok().map(|it| it.parse::<u64>().unwrap());
    let mut state = number("PROA_POWER_SEED").unwrap_or(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs());
    let (seed, cuts) = (state, number("PROA_PROVISIONING_CUTS").unwrap_or(10));
    let mut random = move || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        state >> 33
    };
    let Some(host) = Host::new() else { return };
    println!("PROA_POWER_SEED={seed}");
    prepare_disks(&host);
    let names = ["system", "kept", "new", "wiped"];
    let disks = names.map(|name| ForgetfulDisk::serve(&host.path(&format!("{name}.img")), Vec::new()));
    let drives = names.map(|name| {
        format!("-drive file=nbd+unix:///?socket=@{name}.nbd,if=virtio,format=raw,cache=writeback")
    });
    let arguments = format!("{} -fw_cfg name=opt/com.coreos/config,file=@config.ign", drives.join(" "));
    let start = Instant::now();
    for cut in 0..cuts {
        let (steps, max_delay_ms) = MOMENTS[(cut * MOMENTS.len() as u64 / cuts) as usize];
        let (machine, delay) =
            (host.power_on("", &arguments), Duration::from_millis(random() % max_delay_ms));
        // An earlier cut may have come too late to interrupt the provisioning.
        if machine.hear("init: ready after").contains("user data is pending") {
            wait_for_step(&machine, steps);
        }
        std::thread::sleep(delay);
        drop(machine);
        let losses = disks.each_ref().map(|disk| disk.cut(&mut random)).map(|it| it.lost + it.torn);
        println!(
            "{:.0?}: cut {delay:?} later; writes lost or torn on each disk: {losses:?}",
            start.elapsed()
        );
    }
    let mut machine = host.power_on("", &arguments);
    machine.log_in();
    let checks = [
        ("cat /run/proa/provision-error", "No such file"),
        (WAIT_FOR_STORE, "https://10.0.2.15:2380"),
        ("systemctl is-system-running --wait || systemctl --failed | cat", "running"),
        ("cat /mnt/*/old /mnt/*/file /run/app | sed 's/.*/<&>/'", "<precious.kept.new.wiped.hello>"),
        ("cat /mnt/kept/old; stat -c '%U %a %h' /opt/app/config", "precious.anna 600 2"),
        (
            "cat /etc/hosts /etc/fstab /boot/cmdline.txt /proc/partitions | grep -cE ' db$|^LABEL|Kolkata|vdc.'",
            "7",
        ),
    ];
    expect(&mut machine, &checks);
}
