//! The systemd unit that owns a container: finding it, recording it, and stopping it.

use std::{
    env,
    fs::{self, File},
    io,
    path::Path,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use proa_docker_model::owner::{self, ENGINE, Unit};
use proa_podman_executor::{Error, podman};
use proa_system::systemd;
use serde_json::Value;

use crate::sys;

/// A file in a container's directory: the cgroup of its owner, in place of the one that created it.
const OWNER: &str = "proa-owner";
const RUNTIME_UNITS: &str = "/run/systemd/system";
const DROP_IN: &str = "zz-stop-containers.conf";
/// With more drop-ins than this, those of stopped units are removed.
const MAX_DROP_INS: usize = 256;
/// The stop hook kills this long before its own timeout, after which systemd would wait once more.
const STOP_MARGIN: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The properties of the service with this cgroup; none if it is not a service.
pub fn show(cgroup: &str) -> Unit {
    Unit(
        owner::unit_name(cgroup)
            .and_then(|name| systemd::show(Unit::PROPERTIES, &[name]).ok())
            .unwrap_or_default(),
    )
}

/// The ID of a unit's current run; empty if it is stopped. Much cheaper than [`show`].
pub fn invocation(name: &str) -> String {
    fs::read_link(format!("/run/systemd/units/invocation:{name}")).unwrap_or_default().display().to_string()
}

/// The owner that [`Caller::claim`] has recorded for a container.
pub fn recorded_owner(id: &str) -> Option<String> {
    fs::read_to_string(podman::directory(id).join(OWNER)).ok().filter(|cgroup| !cgroup.is_empty())
}

/// The cgroup of the owner of an inspected container.
pub fn owner_of(container: &Value) -> String {
    let creator = || container["HostConfig"]["CgroupParent"].as_str().unwrap_or_default().to_owned();
    recorded_owner(podman::id(container)).unwrap_or_else(creator)
}

/// How a caller starts an existing container.
#[derive(Clone, Copy)]
pub enum Start {
    /// It waits for the container.
    Attached,
    /// It leaves the container running.
    Detached,
    /// It starts the container for its current owner.
    ForOwner,
}

/// The process that a command or request comes from.
pub struct Caller {
    pid: u32,
    /// Its `/proc/PID/cgroup`.
    cgroups: String,
}

impl Caller {
    /// Looks up a process. An unknown one belongs to no unit.
    pub fn new(pid: u32) -> Self {
        Self { pid, cgroups: fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default() }
    }

    /// The cgroup for the containers that it creates.
    pub fn owner(&self) -> &str {
        owner::cgroup(&self.cgroups)
    }

    /// Whether it is the main process of a unit that stops when it exits.
    pub fn stands_for_unit(&self) -> bool {
        env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid == self.pid.to_string())
            && !owner::is_control(&self.cgroups)
            && owner::waits_for_main(show(self.owner()).get("Type"))
    }

    /// Decides which unit owns a container that the caller is about to start.
    pub fn claim(&self, name: &str, start: Start) -> Result<(), Error> {
        let container = podman::inspect(name)?;
        let current = owner_of(&container);
        // A `--cgroup-parent` of the user's stays.
        let is_movable =
            container.is_object() && (current.is_empty() || owner::unit_name(&current).is_some());
        if !is_movable || container["State"]["Running"] == true {
            return Ok(());
        }
        let adopts = self.owner() != ENGINE
            && match start {
                Start::Attached => true,
                Start::Detached => !owner::is_in_container(&self.cgroups) && show(self.owner()).adopts(),
                Start::ForOwner => false,
            };
        let owner = if adopts {
            self.owner()
        } else if current == self.owner() || show(&current).is_up() {
            &current
        } else {
            ENGINE
        };
        if owner != current {
            let file = podman::directory(podman::id(&container)).join(OWNER);
            proa_base::file::replace(&file, owner.as_bytes()).map_err(Error::file("write", file))?;
        }
        add_stop_hook(owner, container["Name"].as_str());
        Ok(())
    }
}

/// Makes [`stop`] the last `ExecStop=` command of a unit, if the container needs that.
///
/// A drop-in for all services would cost every stop a process, and `KillMode=mixed` would kill a
/// container without notice when a wrapper script exits.
pub fn add_stop_hook(cgroup: &str, container: Option<&str>) {
    let is_needed = || cgroup != ENGINE && show(cgroup).needs_stop_hook(container);
    let Some(name) = owner::unit_name(cgroup).filter(|_| is_needed()) else { return };
    let install = || -> io::Result<()> {
        let directory = Path::new(RUNTIME_UNITS).join(format!("{name}.d"));
        fs::create_dir_all(&directory)?;
        fs::write(directory.join(DROP_IN), "[Service]\nExecStop=-+/usr/bin/dockerd hook stop-unit\n")?;
        // Units that start together share one reload.
        let lock = File::create("/run/proa/stop-hooks.lock")?;
        lock.lock()?;
        if is_needed() {
            prune_drop_ins()?;
            systemd::systemctl(&["daemon-reload"])?;
        }
        Ok(())
    };
    if let Err(error) = install() {
        eprintln!("docker: stopping {name} will signal every process of the container: {error}");
    }
}

fn prune_drop_ins() -> io::Result<()> {
    let directories = fs::read_dir(RUNTIME_UNITS)?.flatten().map(|entry| entry.path());
    let hooked: Vec<_> = directories.filter(|directory| directory.join(DROP_IN).exists()).collect();
    for directory in hooked.iter().filter(|_| hooked.len() > MAX_DROP_INS) {
        if invocation(&directory.file_stem().unwrap_or_default().to_string_lossy()).is_empty() {
            fs::remove_file(directory.join(DROP_IN))?;
            // It may contain other drop-ins.
            let _ = fs::remove_dir(directory);
        }
    }
    Ok(())
}

/// Stops the calling unit so that only the first process of each container is signaled, and only once.
///
/// The unit's own processes come first, because an attached client forwards the signal. Containers that
/// outlive them are stopped next. At the unit's timeout everything is killed.
pub fn stop() {
    let (started, caller) = (Instant::now(), Caller::new(std::process::id()));
    let root = format!("/sys/fs/cgroup{}", caller.owner());
    let read =
        |group: &str, file: &str| fs::read_to_string(format!("{root}/{group}/{file}")).unwrap_or_default();
    let is_populated = |group: &str| read(group, "cgroup.events").contains("populated 1");
    let containers = || -> Vec<String> {
        let groups = fs::read_dir(&root).into_iter().flatten().flatten();
        let names = groups.map(|group| group.file_name().to_string_lossy().into_owned());
        names.filter(|name| name.starts_with("libpod-") && is_populated(name)).collect()
    };
    if caller.owner() == ENGINE || containers().is_empty() {
        return;
    }
    let unit = show(caller.owner());
    if unit.get("KillMode") != "control-group" {
        return;
    }
    let timeout = unit.stop_timeout().map_or(Duration::MAX, |timeout| timeout - STOP_MARGIN.min(timeout / 4));
    let wait_until = |is_done: &dyn Fn() -> bool| {
        while !is_done() && started.elapsed() < timeout {
            thread::sleep(POLL_INTERVAL);
        }
        is_done()
    };
    for pid in read("main", "cgroup.procs").lines().filter_map(|pid| pid.parse().ok()).filter(|pid| *pid > 0)
    {
        sys::kill(pid, unit.get("KillSignal").parse().unwrap_or(libc::SIGTERM));
        sys::kill(pid, libc::SIGCONT);
    }
    let mut clients = Vec::new();
    if wait_until(&|| !is_populated("main")) {
        for group in containers() {
            // Not podman: this process may be in the unit's mount namespace.
            let mut docker = Command::new("/usr/bin/docker");
            docker.args(["stop", "--ignore", "--time=-1", group.trim_start_matches("libpod-")]);
            clients.extend(docker.env_clear().env("PATH", "/usr/bin").stdout(Stdio::null()).spawn());
        }
    }
    if wait_until(&|| !is_populated("main") && containers().is_empty()) {
        for mut client in clients {
            // It returns when the container's ports and name are free.
            let _ = client.wait();
        }
    } else if unit.get("SendSIGKILL") == "yes" {
        eprintln!("docker: the unit did not stop within TimeoutStopSec=; killing it");
        for group in containers().iter().map(String::as_str).chain(["main"]) {
            // systemd kills whatever remains.
            let _ = fs::write(format!("{root}/{group}/cgroup.kill"), "1");
        }
    }
}
