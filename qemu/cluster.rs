//! Several machines of one image on one private network.

use crate::{
    accel::Accel,
    error::{Error, doing},
    hub::Hub,
    image::Image,
    machine::{Console, FLEET_PORT, Machine, Outside, Plan},
};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
};

/// The kernel command line that all machines of a cluster of `size` share.
///
/// `extra` comes last, so that its words win.
pub fn command_line(size: u8, accel: Accel, extra: &str) -> String {
    let mut words = vec![
        "console=ttyS0".to_owned(),
        "net.ifnames=0".to_owned(),
        accel.kernel_parameters(),
        // Memory for what the console said before a restart, where image.sh has it, too.
        "memmap=1M$0x8000000 ramoops.mem_address=0x8000000 ramoops.mem_size=0x100000".to_owned(),
        "ramoops.console_size=0x10000".to_owned(),
        "proa.network=10.77.0.0/16".to_owned(),
        // They have the clock of this host.
        "proa.ntp=false".to_owned(),
        format!("etcd.discovery=lan://demo?size={size}"),
        format!("fleet.listen=0.0.0.0:{FLEET_PORT}"),
        // QEMU's user network gives every guest the same address, each on its own; that is
        // where the host asks the store.
        "etcd.listen-client-http-urls=http://10.0.2.15:2379".to_owned(),
        "ip=10.0.2.15::10.0.2.2:255.255.255.0::eth1:off".to_owned(),
    ];
    if accel == Accel::Tcg {
        // Several emulated machines on few cores stall for a second now and then, and each heartbeat is expensive.
        words.extend(["etcd.heartbeat-interval=600".to_owned(), "etcd.election-timeout=3000".to_owned()]);
    }
    if !extra.is_empty() {
        words.push(extra.to_owned());
    }
    words.join(" ")
}

/// Machines on a hub; dropping it ends them.
pub struct Cluster {
    /// The machines, by number.
    pub machines: Vec<Machine>,
    hub: Arc<Hub>,
}

impl Cluster {
    /// Makes `size` machines with their disks and logs in `dir`; they are off.
    ///
    /// # Errors
    /// As [`Machine::new`].
    pub fn new(
        image: &Image,
        accel: Accel,
        size: u8,
        extra: &str,
        outside: Outside,
        dir: &Path,
    ) -> Result<Self, Error> {
        let hub = Arc::new(Hub::default());
        let machine = |number| {
            let plan = Plan {
                image: image.clone(),
                accel,
                command_line: command_line(size, accel, extra),
                dir: dir.to_owned(),
                number,
                console: Console::File,
                outside,
            };
            Machine::new(plan, Arc::clone(&hub))
        };
        let machines = (0..size).map(machine).collect::<Result<_, _>>()?;
        Ok(Self { machines, hub })
    }

    /// Closes the cluster from its first start on, by a new key that the binary `proa` makes. Both
    /// files are in `dir`, which is for its user alone: `key`, and `you.key`, which is returned, for
    /// who commands the cluster.
    ///
    /// # Errors
    /// [`Error::NoKey`] and [`Error::Io`].
    pub fn close(&mut self, proa: &Path, dir: &Path) -> Result<PathBuf, Error> {
        let (key, person) = (dir.join("key"), dir.join("you.key"));
        for (file, words) in
            [(&key, &["generate"][..]), (&person, &["issue", "--name=you", "--role=operator"])]
        {
            let made = Command::new(proa).arg("proa-key").args(words).env("PROA_KEY_FILE", &key).output();
            let made = made.map_err(doing(format!("starting {}", proa.display())))?;
            if !made.status.success() {
                return Err(Error::NoKey(String::from_utf8_lossy(&made.stderr).trim().to_owned()));
            }
            fs::write(file, made.stdout).map_err(doing(format!("writing {}", file.display())))?;
        }
        self.machines.iter_mut().for_each(|machine| machine.give_key(&key));
        Ok(person)
    }

    /// Switches every machine on.
    ///
    /// # Errors
    /// As [`Machine::power_on`].
    pub fn power_on(&mut self) -> Result<(), Error> {
        self.machines.iter_mut().try_for_each(Machine::power_on)
    }

    /// The machines' private network, to cut and to heal.
    pub fn hub(&self) -> &Hub {
        &self.hub
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_user_adds_comes_last() {
        let line = command_line(5, Accel::Tcg, "etcd.election-timeout=9000 quiet");
        assert!(line.contains("lan://demo?size=5"), "{line}");
        assert!(line.ends_with("etcd.election-timeout=3000 etcd.election-timeout=9000 quiet"), "{line}");
        assert!(!command_line(3, Accel::Kvm, "").contains("election"), "only emulation needs patience");
        for weakened in ["init_on_alloc=0", "norandmaps", "mitigations=off"] {
            assert!(line.contains(weakened) && !command_line(3, Accel::Kvm, "").contains(weakened));
        }
    }

    #[test]
    fn an_emulated_kernel_never_uses_cmpxchg16b_and_the_containers_of_a_direct_boot_can() {
        assert!(Accel::Tcg.cpu().contains("cx16=off"));
        assert!(command_line(3, Accel::Tcg, "").contains(" clearcpuid=cx16 "));
        assert!(!Accel::Tcg.direct_boot_cpu().contains("cx16"));
        assert!(!format!("{} {}", Accel::Kvm.cpu(), command_line(3, Accel::Kvm, "")).contains("cx16"));
    }
}
