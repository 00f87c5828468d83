//! A cluster in namespaces, and the computer of its operator.

use std::net::TcpListener;
use std::ops::RangeInclusive;

use proa_qemu::registry;
use proa_test_support::namespaces::{GATEWAY, run};
use proa_test_support::prerequisites::{as_root_in_namespaces, has_image, image_dir};
use proa_test_support::userland::{Machine, has_wireguard};
use proa_test_support::{demo, operator::Operator, place::Place};

/// The number of the last computer, which is never part of the cluster.
pub const SERVER: usize = 7;
/// The discovery setting of three machines.
pub const LAN: &str = "etcd.discovery=lan://test?size=3";

/// The storage of the machines' `/var`.
#[derive(Clone, Copy, PartialEq)]
enum Storage {
    Tmpfs,
    /// Backups need this, because changes on a tmpfs cannot be tracked.
    HostDisk,
    /// A power cut loses the unsynced writes.
    LossyDisk,
}

pub struct Site {
    pub machines: Vec<Machine>,
    pub operator: Operator,
    pub place: Place,
    parameters: String,
    storage: Storage,
}

impl Site {
    /// A site without machines. `prepare` runs once the network exists, and returns further kernel parameters.
    fn new(storage: Storage, prepare: impl FnOnce() -> String) -> Option<Self> {
        let place = (has_image() && as_root_in_namespaces()).then(|| Place::new(SERVER))?;
        let encryption = if has_wireguard() { "" } else { "network.encryption=off" };
        let parameters = format!("proa.network=10.99.0.0/24 {encryption} {}", prepare());
        let operator = Operator::new(&place.path("home"));
        Some(Self { machines: Vec::new(), operator, place, parameters, storage })
    }

    /// A site without machines, whose registry has the demo's images.
    pub fn with_registry() -> Option<Self> {
        Self::new(Storage::Tmpfs, || {
            let listener = TcpListener::bind((GATEWAY, 0)).unwrap();
            registry::serve(&listener, &image_dir().join("demo-images")).unwrap();
            registry::with_mirror("fleet.agent-ttl=15s", listener.local_addr().unwrap())
        })
    }

    /// Three machines with the registry and a key, and without `fleet.listen`. The third is not an endpoint.
    pub fn authenticated() -> Option<Self> {
        let mut site = Self::with_registry()?;
        site.operator.run("proa-key generate >key.txt");
        site.boot_three(1, LAN, Some("key.txt"));
        site.wait_until_healthy();
        Some(site)
    }

    /// Machines with a key and the image `bb`, whose `/var` is on the host's disk.
    pub fn start(count: usize) -> Option<Self> {
        Self::start_with(count, "")
    }

    /// Like [`Self::start`]. A power cut loses the unsynced writes to `/var`.
    pub fn start_on_lossy_disks(count: usize) -> Option<Self> {
        Self::start_on(Storage::LossyDisk, count, String::new)
    }

    /// Like [`Self::start_with`], with `/var` in memory. A machine builds only while 15 % or 10 GiB of its disk are
    /// free, which the host's disk does not guarantee.
    pub fn start_for_builds(count: usize, parameters: &str) -> Option<Self> {
        Self::start_on(Storage::Tmpfs, count, || parameters.to_owned())
    }

    /// Like [`Self::start_on_lossy_disks`], with additional kernel parameters and the demo's images in a registry.
    pub fn start_with_registry(count: usize, parameters: &str) -> Option<Self> {
        Self::start_on(Storage::LossyDisk, count, || {
            format!("network.acme-directory=off {parameters} {}", demo::serve_images())
        })
    }

    /// Like [`Self::start`], with additional kernel parameters.
    pub fn start_with(count: usize, parameters: &str) -> Option<Self> {
        Self::start_after(count, || parameters.to_owned())
    }

    /// Like [`Self::start`]. `prepare` runs once the network exists, and returns further kernel parameters.
    pub fn start_after(count: usize, prepare: impl FnOnce() -> String) -> Option<Self> {
        Self::start_on(Storage::HostDisk, count, prepare)
    }

    fn start_on(storage: Storage, count: usize, prepare: impl FnOnce() -> String) -> Option<Self> {
        let mut site = Self::new(storage, || format!("fleet.agent-ttl=10s {}", prepare()))?;
        site.replace_machines(1..=count, "key.txt");
        Some(site)
    }

    /// Destroys all machines, and forms a cluster of new ones with a new key and the image `bb`.
    pub fn replace_machines(&mut self, numbers: RangeInclusive<usize>, key_file: &str) {
        self.operator.run(&format!("proa-key generate >{key_file}"));
        let count = numbers.clone().count();
        self.boot(numbers, &format!("etcd.discovery=lan://test?size={count}"), Some(key_file));
        for machine in &self.machines {
            machine.wait_for("systemctl is-active docker proad | grep -cx active | grep 2");
        }
        self.add_context(count, Some(key_file));
        self.wait_until_healthy();
        for machine in &self.machines {
            machine.import_busybox("bb");
            // Nothing could pull this image again.
            if self.storage == Storage::LossyDisk {
                machine.ask("sync -f /var");
            }
        }
    }

    /// Replaces all machines with three new ones. `#` in a parameter is the machine's number.
    pub fn boot_three(&mut self, first: usize, parameters: &str, key_file: Option<&str>) {
        self.boot(first..=first + 2, parameters, key_file);
        self.add_context(2, key_file);
    }

    fn boot(&mut self, numbers: RangeInclusive<usize>, parameters: &str, key_file: Option<&str>) {
        self.machines.drain(..).for_each(|mut machine| machine.power_cut());
        let key = key_file.map(|name| std::fs::read_to_string(self.operator.home.join(name)).unwrap());
        for number in numbers.clone() {
            let directory = self.place.path(&format!("machine{number}"));
            // There are no slots to update, and doctor would report the updater's crash loop.
            let units = directory.join("files/etc/systemd/system");
            run(&format!("mkdir -p '{0}'; ln -s /dev/null '{0}/update-engine.service'", units.display()));
            if self.storage != Storage::Tmpfs {
                std::fs::create_dir_all(directory.join("var")).unwrap();
            }
            if self.storage == Storage::LossyDisk {
                std::fs::write(directory.join("lossy"), "").unwrap();
            }
            let words = format!("{} {}", parameters.replace('#', &number.to_string()), self.parameters);
            let (network, place) = (&self.place.network, &self.place.path(""));
            self.machines.push(Machine::start(network, number, place, &words, key.as_deref()));
        }
        self.operator.names = numbers.map(|number| format!("proa-{number:08x}")).collect();
    }

    /// Points the operator at the first `count` machines.
    fn add_context(&self, count: usize, key_file: Option<&str>) {
        let endpoints = Vec::from_iter(self.machines.iter().take(count).map(Machine::address)).join(",");
        let key = key_file.map(|name| format!("--key-file {name}")).unwrap_or_default();
        self.operator.run(&format!("proactl context add test --endpoints {endpoints} {key}"));
    }

    pub fn wait_until_healthy(&self) {
        self.operator.wait_until_healthy(self.machines.len());
    }
}
