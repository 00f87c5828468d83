//! An isolated LAN with an operator's computer, a registry, an optional boot server, and QEMU machines.

use std::net::TcpListener;
use std::path::Path;
use std::process::Child;
use std::sync::Mutex;
use std::time::Duration;

use proa_qemu::{Accel, Image, registry, spawn::spawn};
use proa_test_support::console::{DRIVE_OPTIONS, Machine};
use proa_test_support::namespaces::{GATEWAY, Network, run};
use proa_test_support::operator::Operator;
use proa_test_support::prerequisites::{as_root_in_namespaces, has_media, image_dir};

/// QEMU's arguments for a CD drive with `FILE` in it.
pub const CDROM: &str = "-drive file=FILE,format=raw,if=none,id=cd,media=cdrom -device ide-cd,drive=cd";

/// The start of the machines' MAC addresses.
pub const MAC_PREFIX: [u8; 3] = [0xbc, 0x24, 0x11];

/// Emulated members would spend most of their CPU time on the default heartbeats.
const SLOW_TIMERS: &str = "--set etcd.heartbeat-interval=600 --set etcd.election-timeout=3000";

const JOURNAL_TIMEOUT: Duration = Duration::from_secs(120);

/// See [`Site::journals_on_failure`].
pub struct Journals<'a> {
    site: &'a Site,
    machines: usize,
}

impl Drop for Journals<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.site.print_journals(self.machines);
        }
    }
}

pub struct Site {
    pub operator: Operator,
    accel: Accel,
    servers: Mutex<Vec<Child>>,
    _home: tempfile::TempDir,
}

impl Site {
    /// Runs `proactl init prod` with these flags. With `--image`, there is also a DHCP server.
    pub fn start(flags: &str) -> Option<Self> {
        if !has_media() || !as_root_in_namespaces() {
            return None;
        }
        let (home, image) = (tempfile::tempdir().unwrap(), image_dir().canonicalize().unwrap());
        Network::new(0);
        run("for n in 1 2 3; do ip tuntap add tap$n mode tap; ip link set tap$n master br0 up; done");
        let listener = TcpListener::bind((GATEWAY, 0)).unwrap();
        registry::serve(&listener, &image.join("demo-images")).unwrap();
        let mirror = registry::with_mirror("", listener.local_addr().unwrap());
        let operator = Operator::new(home.path());
        std::os::unix::fs::symlink(image.join("media"), home.path().join("media")).unwrap();
        run(&format!("cp -R buildroot/demo '{}'", home.path().display()));
        operator.run(&format!(
            "proactl init prod --endpoints 10.99.0.1,10.99.0.2 --set proa.ntp=false --set {mirror} {SLOW_TIMERS} {flags}"
        ));
        let accel = Accel::find(&Image::open(&image).unwrap(), home.path()).unwrap();
        let site = Self { operator, accel, servers: Mutex::default(), _home: home };
        if flags.contains("--image") {
            site.serve("");
        }
        Some(site)
    }

    /// Starts DHCP and HTTP servers after running `prepare`; the URL of the directory `www`.
    pub fn serve(&self, prepare: &str) -> String {
        let url = format!("http://{GATEWAY}");
        self.operator.run(&format!("cp -r media/pxe www; {prepare}"));
        let hosts = [1, 2, 3]
            .map(|number| format!("--dhcp-host=bc:24:11:00:00:0{number},10.99.0.{number}"))
            .join(" ");
        let dnsmasq = format!(
            "dnsmasq -d -C /dev/null --port=0 --leasefile-ro --dhcp-range=10.99.0.0,static {hosts} \
             --dhcp-boot={url}/prod.ipxe"
        );
        for server in [&dnsmasq, "python3 -m http.server -d www 80"] {
            let command = self.operator.command(&format!("exec {server} >>servers.log 2>&1"));
            self.servers.lock().unwrap().push(spawn(command, None).unwrap());
        }
        self.operator.wait_for(&format!("curl -s {url}/boot.ipxe"), &["#!ipxe"]);
        url
    }

    /// Lets the machines reach a port on the test's loopback interface.
    pub fn forward(&self, port: u16, local_port: u16) {
        // The timeout ends the process of a connection whose machine was switched off.
        let socat =
            format!("exec socat -T 120 TCP-LISTEN:{port},bind={GATEWAY},fork TCP:127.0.0.1:{local_port}");
        self.servers.lock().unwrap().push(spawn(self.operator.command(&socat), None).unwrap());
        self.operator.wait_for(&format!("curl -si http://{GATEWAY}:{port}/"), &["HTTP/"]);
    }

    pub fn set_boot_parameters(&self, parameters: &str) {
        self.operator
            .write("www/prod.ipxe", &format!("#!ipxe\nset proa-parameters {parameters}\nchain boot.ipxe\n"));
    }

    /// Starts a machine with the disk `NUMBER.disk`. `HOME` in QEMU's `arguments` is the operator's directory.
    pub fn power_on(&self, number: usize, format: &str, arguments: &str) -> Machine {
        self.power_on_with(number, format, arguments, &[])
    }

    /// The same with further arguments for QEMU, which may contain spaces.
    fn power_on_with(&self, number: usize, format: &str, arguments: &str, verbatim: &[&str]) -> Machine {
        let arguments = format!(
            "-drive file=HOME/{number}.disk,format={format},if=virtio,{DRIVE_OPTIONS} \
             -netdev tap,id=lan,ifname=tap{number},script=no,downscript=no \
             -device virtio-net-pci,netdev=lan,mac=bc:24:11:00:00:0{number} {arguments}"
        )
        .replace("HOME", self.operator.home.to_str().unwrap());
        let arguments = Vec::from_iter(arguments.split_whitespace().chain(verbatim.iter().copied()));
        Machine::with(self.accel, &[], Path::new(""), &[], &arguments)
    }

    /// Like [`Self::power_on`], without the boot loader. Only then does an emulated CPU have CMPXCHG16B, which
    /// HAProxy requires.
    pub fn boot_directly(&self, number: usize, format: &str, arguments: &str) -> Machine {
        let image = Image::open(&image_dir()).unwrap();
        let [kernel, initrd] = [image.kernel(), image.initrd()].map(|path| path.display().to_string());
        let parameters = format!("console=ttyS0 net.ifnames=0 {}", self.accel.kernel_parameters());
        let cpu = self.accel.direct_boot_cpu();
        let verbatim = ["-cpu", cpu, "-kernel", &kernel, "-initrd", &initrd, "-append", &parameters];
        self.power_on_with(number, format, arguments, &verbatim)
    }

    /// Starts a machine from the qcow2 image, with a cloud-init drive as Proxmox makes it.
    pub fn boot_cloud_image(&self, number: usize) -> Machine {
        self.power_on(number, "qcow2", &self.prepare_cloud_image(number))
    }

    /// The same with [`Self::boot_directly`].
    pub fn boot_cloud_image_directly(&self, number: usize) -> Machine {
        self.boot_directly(number, "qcow2", &self.prepare_cloud_image(number))
    }

    /// Returns QEMU's arguments for the cloud-init drive.
    fn prepare_cloud_image(&self, number: usize) -> String {
        self.operator.write("meta-data", &format!("instance-id: {number:040}\n"));
        self.operator
            .write("network-config", &include_str!("network-config").replace('#', &number.to_string()));
        self.operator.run(&format!(
            "cp media/proa.qcow2 {number}.disk; : >vendor-data
             xorriso -as mkisofs -quiet -R -V cidata -o {number}.iso prod/user-data meta-data network-config vendor-data"
        ));
        CDROM.replace("FILE", &format!("HOME/{number}.iso"))
    }

    /// Prints the end of the journals of the first `machines` machines.
    fn print_journals(&self, machines: usize) {
        for number in 1..=machines {
            let journal = format!("proactl exec -m 10.99.0.{number} journalctl -n 400");
            let (_, output) = self.operator.attempt_within(JOURNAL_TIMEOUT, "TERM", &journal);
            println!("--- journal of machine {number}:\n{output}");
        }
    }

    /// A guard that prints the journals if the test fails. Create it after the machines, so that they still run.
    pub fn journals_on_failure(&self, machines: usize) -> Journals<'_> {
        Journals { site: self, machines }
    }

    /// Checks that three machines form an authenticated cluster.
    pub fn wait_for_cluster(&self) {
        let operator = &self.operator;
        operator.wait_for(
            "fleetctl list-machines --no-legend 2>/dev/null",
            &["10.99.0.1", "10.99.0.2", "10.99.0.3"],
        );
        operator.wait_for(
            "etcdctl member list",
            &["https://10.99.0.1:2380", "https://10.99.0.2:2380", "https://10.99.0.3:2380"],
        );
        operator.expect_error("curl -fsSk https://10.99.0.1:2379/v2/keys", "curl:");
    }

    /// Waits for the cluster, and deploys the demo.
    pub fn run_application(&self) {
        let (operator, _journals) = (&self.operator, self.journals_on_failure(3));
        self.wait_for_cluster();
        operator.run("fleetctl up demo/compose.yaml");
        for number in 1..=3 {
            operator.wait_for(&format!("curl -sm 10 http://10.99.0.{number}:8080/"), &["Hello"]);
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for server in self.servers.get_mut().unwrap() {
            // It may have exited already.
            let _ = server.kill().and_then(|()| server.wait());
        }
    }
}
