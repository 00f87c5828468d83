//! Scheduled backups, with the image's restic, from an operator's computer.

mod benchmark;
mod databases;
pub mod servers;
mod services;
mod targets;

use proa_test_support::namespaces::run;
use proa_test_support::prerequisites::{as_root_in_namespaces, has_image};
use proa_test_support::userland::{Machine, has_wireguard};
use proa_test_support::{operator::Operator, place::Place};

/// The keys of a Compose service that runs the image `bb` and deploys quickly.
pub const BASE: &str = "image: bb, pull_policy: never, init: true, deploy: {update_config: {monitor: 1s}}";
/// The number of the last computer, which is never part of the cluster.
const SERVER: usize = 7;

pub struct Site {
    pub machines: Vec<Machine>,
    pub operator: Operator,
    pub place: Place,
    parameters: String,
}

impl Site {
    pub fn start(count: usize) -> Option<Self> {
        Self::start_with(count, "")
    }

    /// Like [`Self::start`], with additional kernel parameters.
    pub fn start_with(count: usize, parameters: &str) -> Option<Self> {
        Self::start_after(count, || parameters.to_owned())
    }

    /// `prepare` runs once the network exists, and returns further kernel parameters.
    pub fn start_after(count: usize, prepare: impl FnOnce() -> String) -> Option<Self> {
        let place = (has_image() && as_root_in_namespaces()).then(|| Place::new(SERVER))?;
        let mut site = Self {
            machines: Vec::new(),
            operator: Operator::new(&place.path("home")),
            place,
            parameters: prepare(),
        };
        site.replace_machines(1..=count, "key.txt");
        Some(site)
    }

    /// Destroys all machines, and forms a cluster of new ones with a new key.
    pub fn replace_machines(&mut self, numbers: std::ops::RangeInclusive<usize>, key_file: &str) {
        self.machines.drain(..).for_each(|mut machine| machine.power_cut());
        let key = self.operator.run(&format!("proa-key generate | tee {key_file}"));
        let encryption = if has_wireguard() { "" } else { "network.encryption=off" };
        let count = numbers.clone().count();
        let parameters = format!(
            "proa.network=10.99.0.0/24 fleet.agent-ttl=10s etcd.discovery=lan://test?size={count} {encryption} {}",
            self.parameters
        );
        for number in numbers.clone() {
            // `/var` is on the host's disk, because changes on a tmpfs cannot be tracked. There are no slots to update.
            run(&format!(
                "mkdir -p '{0}/var' '{0}/files/etc/systemd/system'
                 ln -s /dev/null '{0}/files/etc/systemd/system/update-engine.service'",
                self.place.path(&format!("machine{number}")).display()
            ));
            self.machines.push(Machine::start(
                &self.place.network,
                number,
                &self.place.path(""),
                &parameters,
                Some(&key),
            ));
        }
        self.operator.names = numbers.clone().map(|number| format!("proa-{number:08x}")).collect();
        let endpoints = Vec::from_iter(numbers.map(|number| format!("10.99.0.{number}"))).join(",");
        self.machines
            .iter()
            .for_each(|it| drop(it.wait_for("systemctl is-active docker proad | grep -cx active | grep 2")));
        self.operator.run(&format!("proactl context add test --endpoints {endpoints} --key-file {key_file}"));
        self.wait_until_healthy();
        self.machines.iter().for_each(|it| it.import_busybox("bb"));
    }

    pub fn wait_until_healthy(&self) {
        let want = format!("healthy={}", self.machines.len());
        self.operator.wait_for("echo healthy=$(proactl status | grep -c ' healthy$')", &[&want]);
    }

    /// The time of the newest backup of a name, in the form that `--time` takes.
    fn newest(&self, name: &str) -> String {
        self.operator.run(&format!("proactl backup history {name} | tail -n 1 | grep -o '[-0-9]* ..:..:..'"))
    }
}

/// The number in a variable of the environment.
pub fn setting(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}
