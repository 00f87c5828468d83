//! Machines with all programs and units of the image, on this host's kernel: each has namespaces
//! of its own, systemd as its first process, and a computer of a [`Network`].
//!
//! They run real containers. Resource limits apply only if the host has cgroup v2 controllers, and
//! there are no disks or slots. Requires [`has_image`] and [`as_root_in_namespaces`].

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use crate::etcd::{proa, wait_for};
use crate::lossy_disk::LossyDisk;
use crate::namespaces::{self, GATEWAY, Network};
use crate::place::{Place, said};
use crate::prerequisites::{as_root_in_namespaces, has_image, image_dir};
use crate::registry;

/// The port of fleetd's API on the machines of a [`Cluster`].
pub const FLEET_PORT: u16 = 49153;

const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Machines that share a cluster key, serve fleetd's API and accept the test's [`registry`].
pub struct Cluster {
    /// `machines[0]` is machine 1, at 10.99.0.1.
    pub machines: Vec<Machine>,
    /// The network, with one spare computer after the machines, and the cluster key in the file `key`.
    pub place: Place,
}

impl Cluster {
    /// Boots `count` machines with additional kernel parameters, and waits until all are ready.
    /// Returns `None` if the test is skipped, or has run in a child process.
    pub fn start(count: usize, parameters: &str) -> Option<Self> {
        (has_image() && as_root_in_namespaces())
            .then(|| Self::start_in(Place::new(count + 1), count, parameters))
    }

    /// Like [`Self::start`], for a test that has prepared files or the network.
    pub fn start_in(place: Place, count: usize, parameters: &str) -> Self {
        let key = place.new_key("key");
        let encryption = if has_wireguard() { "" } else { "network.encryption=off" };
        let parameters = format!(
            "proa.network=10.99.0.0/24 etcd.discovery=lan://test?size={count} \
             fleet.listen=0.0.0.0:{FLEET_PORT} docker.insecure-registry={} {encryption} {parameters}",
            registry::ADDRESS
        );
        let start = |number| Machine::start(&place.network, number, &place.path(""), &parameters, Some(&key));
        let cluster = Self { machines: (1..=count).map(start).collect(), place };
        cluster.wait_until_ready();
        cluster
    }

    /// Waits until every machine can run containers and lists all machines as ready.
    pub fn wait_until_ready(&self) {
        let count = self.machines.len();
        for machine in &self.machines {
            machine.wait_for(&format!(
                "systemctl is-active docker && \
                 [ $(fleetctl list-machines --no-legend --fields=state | grep -c ready) = {count} ]"
            ));
        }
    }
}

/// One machine; it ends when dropped, as by a power cut.
pub struct Machine {
    number: usize,
    folder: PathBuf,
    cgroup: PathBuf,
    /// The parent of systemd, while the machine is on.
    outer: Option<Child>,
    /// Its systemd, as this host numbers it.
    systemd: u32,
    /// Its `/var`, if that loses unsynced writes.
    var: Option<LossyDisk>,
}

impl Machine {
    /// Starts a machine on the `number`th computer, with this kernel command line and cluster key.
    /// Its state is in `folder/machineNUMBER`; `userland.sh` lists what a test may put there.
    /// With the file `lossy`, its `/var` is a [`LossyDisk`].
    pub fn start(network: &Network, number: usize, folder: &Path, words: &str, key: Option<&str>) -> Self {
        let folder = folder.join(format!("machine{number}"));
        fs::create_dir_all(folder.join("disk")).unwrap();
        // The temporary directory may be on a file system that overlayfs cannot write to.
        namespaces::run(&format!("mount -t tmpfs -o mode=755 tmpfs '{}/disk'", folder.display()));
        let var = folder.join("lossy").exists().then(|| LossyDisk::create(&folder.join("var")));
        fs::write(folder.join("machine-id"), format!("{number:08x}0123456789abcdef01234567\n")).unwrap();
        fs::write(folder.join("cmdline"), format!("{words}\n")).unwrap();
        if let Some(key) = key {
            fs::write(folder.join("key"), key).unwrap();
        }
        let mut mounts = ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"].map(Path::new).into_iter();
        let mount = mounts.find(|mount| mount.join("cgroup.subtree_control").exists());
        let name = format!("proa-test-{}-{number}", std::process::id());
        let cgroup = mount.expect("cgroup v2 is mounted").join(name);
        let mut machine = Self { number, folder, cgroup, outer: None, systemd: 0, var };
        machine.spawn(network);
        machine
    }

    fn spawn(&mut self, network: &Network) {
        let tree =
            fs::canonicalize(image_dir().join("root")).expect("`make quick-image` makes the image's tree");
        let log = File::create(self.folder.join("log")).unwrap();
        fs::create_dir_all(&self.cgroup).unwrap();
        let mut command = network.command(self.number, "unshare".as_ref());
        command.args(["--mount", "--pid", "--fork", "--kill-child=KILL", "--uts", "--ipc"]);
        command.args(["sh", "-euc", include_str!("userland.sh"), "machine"]);
        command.args([&self.folder, &tree, &fs::canonicalize(proa()).unwrap(), &self.cgroup]).arg(GATEWAY);
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        // unshare ignores SIGINT and SIGTERM, so the machine would outlive an interrupted test.
        let outer = self.outer.insert(proa_qemu::spawn::spawn(command, None).unwrap());
        self.systemd = wait_for("systemd", || {
            if let Some(status) = outer.try_wait().unwrap() {
                panic!("{status}: {}", fs::read_to_string(self.folder.join("log")).unwrap());
            }
            let children = format!("/proc/{0}/task/{0}/children", outer.id());
            let child: u32 = fs::read_to_string(children).ok()?.trim().parse().ok()?;
            let is_systemd = fs::read_to_string(format!("/proc/{child}/comm")).ok()? == "systemd\n";
            (is_systemd && Path::new(&format!("/proc/{child}/root/run/systemd/private")).exists())
                .then_some(child)
        });
    }

    /// Its IPv4 address.
    pub fn address(&self) -> String {
        format!("10.99.0.{}", self.number)
    }

    /// Drops all packets to and from the machine. Its interface keeps the carrier.
    pub fn cut_link(&self) {
        namespaces::run(&format!("ip link set v{} nomaster", self.number));
    }

    /// Undoes [`Self::cut_link`].
    pub fn restore_link(&self) {
        namespaces::run(&format!("ip link set v{} master br0", self.number));
    }

    /// Kills the machine without a last packet. Only a [`LossyDisk`] loses unsynced writes then.
    pub fn power_cut(&mut self) {
        self.cut_link();
        self.var.iter().for_each(LossyDisk::cut);
        self.kill();
    }

    /// Waits until the machine has shut down by itself, as after `systemctl reboot`.
    pub fn wait_until_off(&mut self) {
        let outer = self.outer.as_mut().expect("the machine is on");
        wait_for("the shutdown", || outer.try_wait().unwrap());
        // A real shutdown unmounts `/var`.
        self.var.iter().for_each(LossyDisk::sync);
        self.power_cut();
    }

    /// Boots a machine that is off, with its `/var` and `/etc` and a new network stack.
    pub fn boot(&mut self, network: &Network) {
        assert!(self.outer.is_none(), "the machine is on");
        network.reset(self.number);
        self.var.iter().for_each(LossyDisk::power_on);
        self.spawn(network);
    }

    /// Shuts down cleanly and boots again.
    pub fn reboot(&mut self, network: &Network) {
        // The shutdown may kill the command.
        self.run("systemctl reboot");
        self.wait_until_off();
        self.boot(network);
    }

    fn kill(&mut self) {
        if let Some(mut outer) = self.outer.take() {
            // It may have ended by itself.
            let _ = outer.kill();
            let _ = outer.wait();
        }
        remove_group(&self.cgroup);
        self.systemd = 0;
    }

    /// A line for the shell of the machine's root.
    pub fn command(&self, line: &str) -> Command {
        assert!(self.systemd != 0, "the machine is off: {line}");
        let mut command = Command::new("sh");
        command.args(["-ec", r#"mkdir -p "$0"; echo 0 >"$0/cgroup.procs"; exec "$@""#]);
        command.arg(self.cgroup.join("shell")).arg("nsenter").arg(format!("--target={}", self.systemd));
        command.args(["--mount", "--pid", "--net", "--uts", "--ipc", "--cgroup", "--root", "--wd"]);
        command.args(["env", "-i", "PATH=/usr/sbin:/usr/bin:/opt/bin", "HOME=/root", "sh", "-c", line]);
        command.stdin(Stdio::null());
        command
    }

    /// Sends a signal, such as `STOP`, to its systemd. From inside the machine that is not possible.
    pub fn signal_systemd(&self, signal: &str) {
        assert!(self.systemd != 0, "the machine is off");
        namespaces::run(&format!("kill -{signal} {}", self.systemd));
    }

    /// Runs it.
    pub fn run(&self, line: &str) -> Output {
        self.command(line).output().unwrap()
    }

    /// What a line prints that succeeds.
    pub fn ask(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {}\n{}", output.status, said(&output));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Waits until a line succeeds; what it prints then.
    pub fn wait_for(&self, line: &str) -> String {
        let attempt = || match self.run(line) {
            output if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            output => Err(said(&output)),
        };
        crate::wait::retry(TIMEOUT, POLL_INTERVAL, attempt)
            .unwrap_or_else(|text| panic!("timed out waiting for: {line}\n{text}"))
    }

    /// The path at which the test can open a file of the machine.
    pub fn host_path(&self, path: &str) -> PathBuf {
        format!("/proc/{}/root{path}", self.systemd).into()
    }

    /// Writes a file in the machine, and creates its directory.
    pub fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        let mut command = self.command(r#"mkdir -p "$(dirname "$0")" && cat >"$0""#);
        let mut child = command.arg(path).stdin(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(content.as_ref()).unwrap();
        assert!(child.wait().unwrap().success(), "cannot write {path}");
    }

    /// Creates the local image `name`: all of busybox, and `hello` in `/www/index.html`.
    pub fn import_busybox(&self, name: &str) {
        self.ask(&format!(
            "set -e; dir=$(mktemp -d); cd $dir; chmod 755 .; mkdir bin etc www; mkdir -m 1777 tmp
             cp /usr/bin/busybox bin; chroot . /bin/busybox --install -s /bin
             echo hello >www/index.html; echo root:x:0:0::/:/bin/sh >etc/passwd
             tar -c . | docker import --change 'CMD [\"sh\"]' - {name}; rm -r $dir"
        ));
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() && self.systemd != 0 {
            let said = self.run("journalctl --no-pager -n 60").stdout;
            eprintln!("--- {}:\n{}", self.folder.display(), String::from_utf8_lossy(&said));
        }
        self.kill();
        let _ = Command::new("umount").arg("--lazy").arg(self.folder.join("disk")).output();
    }
}

/// Removes a control group and those in it, whose processes have just been killed.
fn remove_group(group: &Path) {
    let Ok(entries) = fs::read_dir(group) else { return };
    for entry in entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())) {
        remove_group(&entry.path());
    }
    let begun = std::time::Instant::now();
    while fs::remove_dir(group).is_err() && begun.elapsed().as_secs() < 5 {
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
}

/// Whether the host's kernel can create WireGuard interfaces.
pub fn has_wireguard() -> bool {
    let probe = ["--net", "ip", "link", "add", "probe", "type", "wireguard"];
    Command::new("unshare").args(probe).output().unwrap().status.success()
}
