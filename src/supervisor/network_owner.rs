//! The container whose network namespace a replica with `network_mode: service:` joins.
//!
//! A sidecar is a service of its own, placed by a constraint. It joins its owner's namespace through a
//! descriptor, and restarts itself when that container exits, because podman would kill a dependent container.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::time::Duration;

use proa_fleet_model::runtime::arguments::{self, ID_FILE, PID_FILE};
use proa_fleet_model::service::container::{Instance, STATUS_STARTING, STATUS_WAITING};
use proa_fleet_model::unit_name::UnitName;
use proa_system::process::Process;

use crate::replica::{self, set_status};
use crate::{crun, files};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub struct NetworkOwner {
    /// Its first process.
    pub process: Process,
    /// The options of `podman run` that join its namespace.
    pub options: Vec<String>,
    /// The options refer to this descriptor, because another process may reuse the owner's PID.
    _namespace: File,
}

impl NetworkOwner {
    /// Waits until the owner runs on this machine. `None` if the replica has a network of its own.
    pub fn wait(instance: &Instance) -> Option<Self> {
        let service = arguments::network_owner(instance)?;
        let find = || Self::open(instance, arguments::newest(&replica::running_units(), service)?);
        find().or_else(|| {
            eprintln!("waiting for {service} to run on this machine, to share its network");
            set_status(&format!("{STATUS_WAITING}it shares the network of {service}, which does not run"));
            loop {
                std::thread::sleep(POLL_INTERVAL);
                if let Some(owner) = find() {
                    set_status(STATUS_STARTING);
                    return Some(owner);
                }
            }
        })
    }

    /// `None` while the unit's container is being created or removed.
    fn open(instance: &Instance, unit: &UnitName) -> Option<Self> {
        let directory = replica::directory(unit);
        let process = Process::open(files::read_pid(&directory.join(PID_FILE)).ok()?).ok()?;
        let id = files::read_trimmed(directory.join(ID_FILE)).ok()?;
        let namespace = File::open(format!("/proc/{}/ns/net", process.pid)).ok()?;
        let path = format!("/proc/{}/fd/{}", std::process::id(), namespace.as_raw_fd());
        let options = arguments::shared_network_options(instance, &path, &crun::configuration(&id).ok()?);
        let is_running = crun::main_pid(&id) == u64::try_from(process.pid).ok();
        Some(Self { process, options, _namespace: namespace }).filter(|it| is_running && !it.has_exited())
    }

    pub fn has_exited(&self) -> bool {
        self.process.exits_within(Duration::ZERO)
    }
}
