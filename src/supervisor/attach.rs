//! The container of `fleetctl run`, whose standard streams are those of its client.

use std::fs;
use std::io::{self, Write};
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::{thread, time::Duration};

use proa_fleet_model::exec::{Frame, Session};
use proa_fleet_model::runtime::arguments::FOREGROUND;
use proa_fleet_model::service::container::STATUS_STARTING;
use proa_fleet_model::unit_name::UnitName;
use proa_system::{process::readable, terminal};

use crate::output::{self, Relay};
use crate::replica::{RUNTIME_DIRECTORY, Replica, set_ready, set_status};
use crate::{Error, connection::Connection, files, image, run};

/// The time for a client to notice that the replica waits for it.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(120);

const START_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Starts podman with [`FOREGROUND`]. Returns once it has created `pid_file`, or has exited.
pub fn start_in_foreground(mut command: Command, pid_file: &Path) -> io::Result<Child> {
    let mut podman = command.spawn()?;
    while podman.try_wait()?.is_none() && !pid_file.exists() {
        thread::sleep(START_POLL_INTERVAL);
    }
    Ok(podman)
}

fn socket_path(unit: &UnitName) -> PathBuf {
    // A unit's name can be longer than a socket's path.
    Path::new(RUNTIME_DIRECTORY)
        .join(format!("{}.sock", proa_volume_model::source::fingerprint(unit.as_str().as_bytes())))
}

/// Waits for one client, runs the container for it, and stops the container if the client disconnects.
///
/// The command's status goes only to the client: the unit has succeeded in any case.
///
/// # Errors
/// If the image cannot be had, or no client attaches.
pub fn run_attached(unit_file: &Path) -> Result<(), Error> {
    let mut replica = Replica::load(unit_file)?;
    // Before the client attaches, so that it can show the pull's progress.
    image::ensure(&replica.instance.container)?;
    let connection = Connection::new(accept(&socket_path(&replica.unit))?);
    let Frame::Open(Session::Attach(size)) = connection.request()? else {
        return Err(Error::invalid("the request", "expected to attach"));
    };
    if size.is_some() {
        replica.instance.container.options.extend(["--tty", FOREGROUND].map(str::to_owned));
    }
    connection.keep_alive();
    let client = Arc::clone(&connection);
    thread::spawn(move || {
        client.wait_for_hangup();
        // SAFETY: no pointer is involved.
        unsafe { libc::kill(libc::getpid(), libc::SIGTERM) }
    });
    // With a terminal, podman relays the output until it exits. A client reads only the first status.
    let report = |status| connection.send(Frame::Exit(status));
    let report = size.is_none().then_some(&report as &dyn Fn(u8));
    let status = run::run_container(&replica, |command| connect_streams(&connection, size, command), report);
    set_ready();
    connection.finish(status.map(|exit| match exit {
        // An interrupted command must not pass for a successful one.
        Some((0, true)) => 128 + libc::SIGTERM as u8,
        Some((status, _)) => status,
        None => 1,
    }));
    Ok(())
}

fn accept(path: &Path) -> Result<UnixStream, Error> {
    files::create_private_directory(RUNTIME_DIRECTORY.as_ref())?;
    files::remove(path)?;
    let listener = UnixListener::bind(path).map_err(Error::file("listen on", path))?;
    set_status(STATUS_STARTING);
    let ready = readable(&[listener.as_fd()], Some(ATTACH_TIMEOUT));
    let accepted = ready.ok_or_else(|| io::ErrorKind::TimedOut.into()).and_then(|_| listener.accept());
    fs::remove_file(path).and(accepted).map(|(socket, _)| socket).map_err(Error::io("wait for fleetctl run"))
}

fn connect_streams(
    connection: &Arc<Connection>,
    size: Option<[u16; 2]>,
    command: &mut Command,
) -> io::Result<Vec<Relay>> {
    if let Some(size) = size {
        let (master, slave) = terminal::open()?;
        terminal::resize(&master, size);
        // Input can arrive before podman does this, and only the container's terminal may interpret it.
        terminal::make_raw(&slave);
        command.stdin(slave.try_clone()?).stdout(slave.try_clone()?).stderr(slave);
        // podman learns of a new window size only from its controlling terminal.
        // SAFETY: both calls are async-signal-safe, and take no pointer.
        unsafe {
            command.pre_exec(|| {
                let is_set = libc::setsid() >= 0 && libc::ioctl(libc::STDIN_FILENO, libc::TIOCSCTTY, 0) == 0;
                is_set.then_some(()).ok_or_else(io::Error::last_os_error)
            });
        }
        connection.feed(master.try_clone()?, Some(master.try_clone()?));
        return Ok(vec![connection.relay(master, Frame::Stdout)?]);
    }
    let ((stdin, input), (output, stdout), (errors, stderr)) =
        (output::pipe()?, output::pipe()?, output::pipe()?);
    command.stdin(stdin).stdout(stdout).stderr(stderr);
    connection.feed(input, None);
    Ok(vec![connection.relay(output, Frame::Stdout)?, connection.relay(errors, Frame::Stderr)?])
}

/// Connects an exec session to the replica that waits for it.
pub fn proxy(connection: &Connection, unit: &UnitName, session: Session) -> Result<(), Error> {
    let mut replica =
        UnixStream::connect(socket_path(unit)).map_err(Error::io(&format!("attach to {unit}")))?;
    let mut relay = || {
        replica.write_all(&[Frame::Open(session.clone()).encode(), connection.take_buffered()].concat())?;
        let (mut from, mut to) = (connection.socket.try_clone()?, replica.try_clone()?);
        thread::spawn(move || io::copy(&mut from, &mut to).and(to.shutdown(Shutdown::Both)));
        io::copy(&mut replica, &mut &connection.socket).map(drop)
    };
    relay().map_err(Error::io("relay the container's streams"))
}
