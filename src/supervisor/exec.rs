//! One session of `fleetctl exec`, on the connection that systemd passes as standard input.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, ffi::CStr, thread};

use proa_fleet_model::exec::{Frame, Session, Start};
use proa_fleet_model::{runtime::process, unit_name::UnitName};
use proa_system::process::{Process, poll};
use proa_system::systemd;
use serde_json::Value;

use crate::{Error, attach, connection::Connection, copy, crun, freezer::Freezer, output, port, syscall};

/// The time between SIGHUP and SIGKILL for the command of a client that has disconnected.
const HANGUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The wait for a container that a backup has frozen. One that its user has paused fails afterwards.
const THAW_TIMEOUT: Duration = Duration::from_secs(35);
const THAW_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The limit for a container's `/etc/passwd` and `/etc/group`.
const MAX_ACCOUNTS_BYTES: u64 = 4 << 20;
/// A shell's statuses for a command that is not executable, and for one that does not exist.
const NOT_EXECUTABLE: u8 = 126;
const NOT_FOUND: u8 = 127;
/// Serves one session. Its errors go to the client and not to the journal, as they may quote the command.
///
/// # Errors
/// If this process was not started by `fleet-exec.socket`.
pub fn serve_exec() -> Result<(), Error> {
    let socket = io::stdin().as_fd().try_clone_to_owned().map(UnixStream::from).ok();
    let (socket, directory) = socket
        .filter(|socket| socket.local_addr().is_ok())
        .zip(env::var_os("RUNTIME_DIRECTORY").map(PathBuf::from))
        .ok_or_else(|| {
            Error::invalid("standard input", "expected a connection from fleetd; use `fleetctl exec`")
        })?;
    let connection = Connection::new(socket);
    match (connection.request(), connection.request()) {
        (Ok(Frame::Unit(unit)), Ok(Frame::Open(session @ Session::Attach(_)))) => {
            if let Err(error) = attach::proxy(&connection, &unit, session) {
                connection.finish(Err(error));
            }
        }
        (unit, first) => {
            connection.finish(unit.and_then(|unit| session(&connection, unit, first?, &directory)))
        }
    }
    Ok(())
}

fn session(connection: &Arc<Connection>, unit: Frame, first: Frame, directory: &Path) -> Result<u8, Error> {
    let unexpected = || Error::invalid("the request", "expected a command in the first frame");
    let Frame::Unit(unit) = unit else { return Err(unexpected()) };
    let session = match first {
        Frame::Start(start) => Session::Command { start, environment: BTreeMap::new(), directory: None },
        Frame::Open(session) => session,
        _ => return Err(unexpected()),
    };
    let (id, pid) = find_container(&unit)?;
    connection.keep_alive();
    match session {
        Session::Command { start, environment, directory: working_directory }
            if !start.command.is_empty() =>
        {
            let mut process = describe_process(&id, pid, &start)?;
            environment.iter().for_each(|(name, value)| process::set_variable(&mut process, name, value));
            if let Some(path) = working_directory {
                process["cwd"] = path.into();
            }
            run_command(connection, (&id, pid), &process, directory)
        }
        Session::Download(path) => copy::download(connection, &id, &path),
        Session::Upload { source, target } => copy::upload(connection, &id, &source, &target),
        Session::Connect(number) => port::connect(connection, pid, number),
        Session::Command { .. } | Session::Attach(_) => Err(unexpected()),
    }
}

fn run_command(
    connection: &Arc<Connection>,
    (id, pid): (&str, u64),
    process: &Value,
    directory: &Path,
) -> Result<u8, Error> {
    let (failed, has_terminal) = (|| Error::io("connect to the command"), process["terminal"] == true);
    let console = UnixListener::bind(directory.join(crun::CONSOLE_SOCKET)).map_err(failed())?;
    let pipe = || output::pipe().map_err(failed());
    let (freezer, deadline) = (Freezer::of_process(pid as libc::pid_t), Instant::now() + THAW_TIMEOUT);
    let must_wait = || freezer.is_frozen() && Instant::now() < deadline;
    let (command, mut input, mut output, errors) = loop {
        while must_wait() {
            thread::sleep(THAW_POLL_INTERVAL);
        }
        let ((stdin, input), (output, stdout), (errors, stderr)) = (pipe()?, pipe()?, pipe()?);
        let command = crun::spawn(id, process, directory, [stdin, stdout, stderr].map(Stdio::from))?;
        // crun refuses a container that has been frozen in the meantime.
        if command.is_some() || !must_wait() {
            break (command, input, output, errors);
        }
    };
    if has_terminal {
        let accepted = console.set_nonblocking(true).and_then(|()| console.accept());
        let master = accepted.and_then(|(socket, _)| syscall::receive_descriptor(&socket));
        if master.is_ok() || command.is_some() {
            input = master.map_err(failed())?.into();
            output = input.try_clone().map_err(failed())?;
        }
    }
    let Some(command) = command else { return Ok(report_failure(connection, errors.chain(output))) };
    let _relays = [
        connection.relay(output, Frame::Stdout).map_err(failed())?,
        connection.relay(errors, Frame::Stderr).map_err(failed())?,
    ];
    let terminal = has_terminal.then(|| input.try_clone()).transpose().map_err(failed())?;
    connection.feed(input, terminal);
    wait(connection, command).map_err(failed())
}

/// Sends crun's message, which is on the terminal if that existed already. Returns the exit status.
fn report_failure(connection: &Connection, mut output: impl Read) -> u8 {
    let mut message = Vec::new();
    // A terminal ends with an error.
    let _ = output.read_to_end(&mut message);
    let status =
        if String::from_utf8_lossy(&message).contains("not found") { NOT_FOUND } else { NOT_EXECUTABLE };
    connection.send(Frame::Stderr(message));
    status
}

/// Waits for the command, and ends it if the client disconnects first.
pub fn wait(connection: &Connection, command: Process) -> io::Result<u8> {
    if poll(&[(command.as_fd(), libc::POLLIN), (connection.socket.as_fd(), 0)], None) == Some(1) {
        command.signal_group(libc::SIGHUP);
        if !command.exits_within(HANGUP_TIMEOUT) {
            command.signal_group(libc::SIGKILL);
        }
    }
    command.reap()
}

/// The ID and main PID of the container in the unit's cgroup.
fn find_container(unit: &UnitName) -> Result<(String, u64), Error> {
    let properties =
        systemd::show("ControlGroup", &[unit.as_str()]).map_err(Error::io("find the unit's cgroup"))?;
    let cgroup = systemd::property(&properties, "ControlGroup");
    let mut containers = Vec::new();
    // Quadlet's containers are below the subgroup of the unit's main process.
    for subgroup in ["", "main"].iter().filter(|_| !cgroup.is_empty()) {
        for entry in
            fs::read_dir(format!("/sys/fs/cgroup{cgroup}/{subgroup}")).into_iter().flatten().flatten()
        {
            if let Some(id) = process::container_of_cgroup(&entry.file_name().to_string_lossy()) {
                containers.extend(crun::main_pid(id).map(|pid| (id.to_owned(), pid)));
            }
        }
    }
    if containers.len() > 1 {
        return Err(Error::ManyContainers(unit.to_string(), containers.len()));
    }
    containers.pop().ok_or_else(|| Error::NoContainer(unit.to_string()))
}

fn describe_process(id: &str, pid: u64, start: &Start) -> Result<Value, Error> {
    let mut process = process::like_main(&crun::configuration(id)?["process"], &start.command);
    if let Some(size) = start.terminal {
        process::set_terminal(&mut process, size);
    }
    if let Some(user) = &start.user {
        let [passwd, groups] = read_accounts(pid)?;
        process::set_user(&mut process, user, &passwd, &groups)?;
    }
    Ok(process)
}

/// The `/etc/passwd` and `/etc/group` of a container's process.
pub fn read_accounts(pid: impl std::fmt::Display) -> Result<[String; 2], Error> {
    let root = File::open(format!("/proc/{pid}/root")).map_err(Error::io("open the container's root"))?;
    // Numeric IDs work in an image without these files.
    let read = |path: &CStr| {
        let file = syscall::open_in_root(&root, path);
        file.and_then(|file| io::read_to_string(file.take(MAX_ACCOUNTS_BYTES))).unwrap_or_default()
    };
    Ok([c"/etc/passwd", c"/etc/group"].map(read))
}
