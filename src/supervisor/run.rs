//! The life of a replica's container, from the pull to the exit status.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use proa_fleet_model::runtime::arguments::{
    self, ENVIRONMENT_FILE, ID_FILE, LABEL_FILE, Launch, MONITOR_PID_FILE, PID_FILE,
};
use proa_fleet_model::runtime::variables::{self, Placeholders};
use proa_fleet_model::runtime::{health_check, readiness};
use proa_fleet_model::service::container::{Instance, RestartCondition, STATUS_STARTING};
use proa_podman_executor::podman;
use proa_system::process::{Process, readable};
use proa_system::terminal;
use proa_volume_executor::Claim;

use crate::network_owner::NetworkOwner;
use crate::output::{self, Relay};
use crate::replica::{self, Replica, set_ready, set_status};
use crate::supervisor::{End, Lifecycle, Supervisor};
use crate::{Error, attach, cleanup, files, image, mounts, network, syscall};

const EXITS_DIRECTORY: &str = "/run/libpod/exits";
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Runs the container of a replica's unit. Returns its exit status, or 0 after a requested stop.
///
/// # Errors
/// If the container cannot be prepared or supervised. The unit's `cleanup` removes the remains.
pub fn run(unit_file: &Path) -> Result<u8, Error> {
    let replica = Replica::load(unit_file)?;
    crate::journal::connect(&replica.unit);
    loop {
        if let Some((status, is_stopped)) =
            run_container(&replica, |command| connect_streams(&replica.instance, command), None)?
        {
            return Ok(if is_stopped { 0 } else { status });
        }
        eprintln!("restarting, because the container whose network this one shares has exited");
    }
}

/// Runs one container. Returns its exit status and whether the unit was stopped, or `None` if it must start again in a
/// new network namespace, whatever its restart policy.
///
/// If the container exits by itself, `report` may get its status after its last output but before its removal.
pub fn run_container<S>(
    replica: &Replica,
    connect: impl FnOnce(&mut Command) -> io::Result<S>,
    report: Option<&dyn Fn(u8)>,
) -> Result<Option<(u8, bool)>, Error> {
    let (command, lifecycle, _claims) = prepare(replica)?;
    // Up to here SIGTERM ends the process, which systemd counts as a clean stop.
    let termination = syscall::catch_termination().map_err(Error::io("handle signals"))?;
    let (status, end) = execute(replica, command, connect, &lifecycle, &termination, report)?;
    // The container may have noticed the loss first.
    let has_lost_network = end == Some(End::NetworkLost)
        || (status != 0 && lifecycle.network_owner.as_ref().is_some_and(NetworkOwner::has_exited));
    if has_lost_network {
        syscall::release_termination();
    }
    let is_stopped = is_requested(&termination);
    // With RemainAfterExit=, systemd would run `cleanup` only when the unit is stopped.
    if let Err(error) = cleanup::remove_remains(&replica.unit) {
        eprintln!("warning: {}", proa_base::cli::chain(&error));
    }
    if has_lost_network && !is_stopped {
        return Ok(None);
    }
    set_status(&format!("exited with status {status}"));
    let restarts = replica.instance.container.restart.condition == RestartCondition::Always;
    if status == 0 && !is_stopped && (replica.instance.job || !restarts) {
        set_ready();
    }
    Ok(Some((status, is_stopped)))
}

/// Creates everything that the container needs. Returns `podman run`, its checks and hooks, and the claims on its data.
fn prepare(replica: &Replica) -> Result<(Command, Lifecycle, Vec<Claim>), Error> {
    let Replica { unit, instance, .. } = replica;
    let mut confidential = replica.confidential()?;
    cleanup::sweep_once()?;
    cleanup::remove_remains(unit)?;
    proa_podman_executor::restore_ballast();
    let image = image::ensure(&instance.container)?;
    set_status(STATUS_STARTING);
    for (name, _) in confidential.labels.iter().filter(|(_, value)| value.trim_end().contains('\n')) {
        eprintln!("warning: line breaks in label {name} are replaced with spaces");
    }
    if arguments::has_switch(instance, "--tty") {
        confidential.environment.entry("TERM".into()).or_insert_with(|| "xterm".into());
    }
    let hostname = files::read_trimmed("/proc/sys/kernel/hostname")?;
    let placeholders = Placeholders::new(unit, instance, &files::read_trimmed("/etc/machine-id")?, &hostname);
    let mut environment = variables::environment(&confidential.environment, &placeholders)?;
    let directory = replica::directory(unit);
    files::create_private_directory(&directory)?;
    files::write(&directory.join(ENVIRONMENT_FILE), &environment.file)?;
    files::write(&directory.join(LABEL_FILE), &variables::label_file(unit, instance, &confidential.labels)?)?;
    let (mut extra_options, claims) = mounts::prepare(replica, &confidential, &image.volumes())?;
    // In podman's own environment, a variable such as LD_PRELOAD would act on the machine.
    let as_arguments = environment.inherited.extract_if(.., |_, _| instance.confined);
    extra_options.extend(as_arguments.map(|(name, value)| format!("--env={name}={value}")));
    extra_options.extend(environment.inherited.keys().map(|name| format!("--env={name}")));
    let readiness =
        confidential.readiness.as_ref().and_then(|check| readiness::Check::new(check, &image.config));
    let (port, hostname) =
        (health_check::exposed_port(&image.config), arguments::hostname(unit, instance, &placeholders));
    let (address, network_options) = network::attach(replica, port, readiness.as_ref(), hostname)?;
    extra_options.extend(network_options);
    let network_owner = NetworkOwner::wait(instance);
    extra_options.extend(network_owner.iter().flat_map(|owner| owner.options.clone()));
    let own_cgroup = files::read_trimmed("/proc/self/cgroup")?;
    let cgroup = proa_docker_model::owner::cgroup(&own_cgroup);
    network::restrict_host_access(replica, cgroup)?;
    let launch = Launch {
        unit,
        instance,
        confidential: &confidential,
        placeholders: &placeholders,
        address,
        image_id: &image.id,
        cgroup,
        directory: &directory.to_string_lossy(),
        neighbors: &replica::running_units(),
        extra_options: &extra_options,
    };
    let mut command = podman::command();
    command.args(launch.arguments()?).envs(environment.inherited);
    let lifecycle = Lifecycle {
        probe: health_check::probe(instance, &confidential.health_check, &image.config),
        readiness,
        post_start: confidential.post_start,
        pre_stop: confidential.pre_stop,
        network_owner,
    };
    if lifecycle.readiness.is_some() {
        files::write(&directory.join(readiness::MARKER_FILE), "")?;
    }
    Ok((command, lifecycle, claims))
}

/// Starts the container, and returns its exit status and the cause once conmon has removed it.
fn execute<S>(
    replica: &Replica,
    mut command: Command,
    connect: impl FnOnce(&mut Command) -> io::Result<S>,
    lifecycle: &Lifecycle,
    termination: &impl AsFd,
    report: Option<&dyn Fn(u8)>,
) -> Result<(u8, Option<End>), Error> {
    let streams = connect(&mut command).map_err(Error::io("create the container's streams"))?;
    let pid_file = replica::directory(&replica.unit).join(PID_FILE);
    let start = move || match replica.instance.container.options.iter().any(|it| it == arguments::FOREGROUND)
    {
        true => attach::start_in_foreground(command, &pid_file),
        false => command.spawn().and_then(|mut podman| podman.wait().map(|_| podman)),
    };
    let mut podman = syscall::adopting_orphans(start).map_err(Error::io("start podman"))?;
    if let Some(status) = podman.try_wait().map_err(Error::io("wait for podman"))?.filter(|it| !it.success())
    {
        return Ok((status.code().map_or(1, |code| code as u8), None));
    }
    let monitor = files::read_pid(&replica::directory(&replica.unit).join(MONITOR_PID_FILE))?;
    let monitor = Process::open(monitor).map_err(Error::io("watch conmon"))?;
    let network_owner = lifecycle.network_owner.as_ref().map(|owner| owner.process.as_fd());
    let supervisor = Supervisor::attach(replica, &monitor, termination.as_fd(), network_owner)?;
    let end = supervisor.map(|supervisor| supervisor.run(lifecycle)).transpose()?;
    if let Some(report) = report.filter(|_| network_owner.is_none())
        && end.is_none_or(|it| it == End::Exited)
        && !is_requested(termination)
        && let Some(status) = recorded_status(replica, &monitor)
    {
        drop(streams);
        report(status);
    }
    let status = monitor.reap().map_err(Error::io("wait for conmon"))?;
    // In the foreground, it may still be relaying the last output.
    podman.wait().map_err(Error::io("wait for podman"))?;
    Ok((if end == Some(End::PostStartFailed) { 1 } else { status }, end))
}

fn is_requested(termination: &impl AsFd) -> bool {
    readable(&[termination.as_fd()], Some(Duration::ZERO)).is_some()
}

/// The exit status that conmon records before it has podman remove the container. `None` if the removal is faster.
fn recorded_status(replica: &Replica, monitor: &Process) -> Option<u8> {
    let id = files::read_trimmed(replica::directory(&replica.unit).join(ID_FILE)).ok()?;
    loop {
        if let Ok(status) = files::read_trimmed(Path::new(EXITS_DIRECTORY).join(&id)) {
            return status.parse().ok();
        }
        if monitor.exits_within(EXIT_POLL_INTERVAL) {
            return None;
        }
    }
}

/// Relays the container's output to the journal. Also returns the writer that keeps its input open.
///
/// The container cannot have the journal's socket itself: `/dev/stdout` could not be opened, and journald
/// cannot determine the unit of a process that has already exited.
fn connect_streams(instance: &Instance, command: &mut Command) -> io::Result<(Relay, Option<File>)> {
    let mut input = None;
    command.stdin(Stdio::null());
    let (reader, writer) = if arguments::has_switch(instance, "--tty") {
        let (master, slave) = terminal::open()?;
        command.stdin(slave.try_clone()?);
        (master, slave.into())
    } else {
        if arguments::has_switch(instance, "--interactive") {
            let (reader, writer) = output::pipe()?;
            command.stdin(reader);
            input = Some(writer);
        }
        output::pipe()?
    };
    command.stdout(writer.try_clone()?).stderr(writer);
    // A failure of the journal must not stop the container.
    Ok((Relay::start(reader, |bytes| drop(io::stderr().write_all(bytes)))?, input))
}
