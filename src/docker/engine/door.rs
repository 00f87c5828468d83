//! Docker's API: the engine's own, behind a door that knows who comes in.
//!
//! Containers are often made by programs that have the socket (compose, registrator). Such
//! a container belongs to the unit of whoever asked, which only the socket tells. So each
//! connection is read up to its first request, which may be changed, and is passed on as
//! it is from there. Nothing runs while nobody asks.

use crate::{
    bring::Bringing,
    error::Error,
    podman::{PODMAN, podman},
};
use proa_docker_model::{
    owner,
    request::{self, Head, Request},
};
use std::{
    fs,
    io::{self, Read, Write},
    mem,
    net::Shutdown,
    os::{
        fd::{AsRawFd, FromRawFd},
        unix::net::{UnixListener, UnixStream},
    },
    path::Path,
    process::Child,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

/// systemd's first socket. Source: sd_listen_fds(3).
const LISTENER: i32 = 3;

/// Where the engine serves its API to this process.
const ENGINE_SOCKET: &str = "/run/podman/podman.sock";

/// How long nobody must ask until everything here ends.
const IDLE: Duration = Duration::from_secs(10);

/// How long the engine may take to serve, on a machine that is busy.
const START: Duration = Duration::from_secs(60);

/// The longest head of a request. Source: Go's net/http takes 1 MiB; no client sends a tenth.
const MOST_HEAD: usize = 64 << 10;

/// The longest description of a container.
const MOST_BODY: usize = 4 << 20;

/// Serves the API on the socket that systemd has opened, until nobody has asked for a while.
///
/// # Errors
/// When the engine does not start or the socket fails.
pub fn serve() -> Result<(), Error> {
    // SAFETY: systemd gives the socket to this process alone, which takes it once.
    let listener = unsafe { UnixListener::from_raw_fd(LISTENER) };
    // SAFETY: the number of an open descriptor, and one of its flags.
    if unsafe { libc::fcntl(LISTENER, libc::F_SETFD, libc::FD_CLOEXEC) } != 0 {
        return Err(Error::Serve(io::Error::last_os_error()));
    }
    let mut engine = start_engine()?;
    let served = listen(&listener);
    let _ = engine.kill().and_then(|()| engine.wait());
    served.map_err(Error::Serve)
}

fn start_engine() -> Result<Child, Error> {
    let socket = Path::new(ENGINE_SOCKET);
    if let Some(folder) = socket.parent() {
        fs::create_dir_all(folder).map_err(Error::file("create", folder))?;
    }
    // One that was killed has left it.
    let _ = fs::remove_file(socket);
    let serving = ["system", "service", "--time=0", &format!("unix://{ENGINE_SOCKET}")];
    let mut command = podman();
    // The engine would serve at systemd's socket by itself.
    command.args(serving).env_remove("LISTEN_FDS").env_remove("LISTEN_PID");
    let engine = command.spawn().map_err(|source| Error::Start { program: PODMAN, source })?;
    let deadline = Instant::now() + START;
    while let Err(error) = UnixStream::connect(socket) {
        if Instant::now() > deadline {
            return Err(Error::Serve(error));
        }
        thread::sleep(Duration::from_millis(20));
    }
    Ok(engine)
}

fn listen(listener: &UnixListener) -> io::Result<()> {
    // Each connection holds one more.
    let open = Arc::new(());
    loop {
        let mut waiting = libc::pollfd { fd: listener.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        let idle_ms = i32::try_from(IDLE.as_millis()).expect("some seconds");
        // SAFETY: one pollfd, as the count says.
        match unsafe { libc::poll(&raw mut waiting, 1, idle_ms) } {
            0 if Arc::strong_count(&open) == 1 => return Ok(()),
            0 => continue,
            _ => {}
        }
        let (client, _) = listener.accept()?;
        let held = Arc::clone(&open);
        thread::spawn(move || {
            // A client that goes away in the middle is nobody's fault.
            let _ = pass(client);
            drop(held);
        });
    }
}

fn pass(mut client: UnixStream) -> io::Result<()> {
    let Some((mut bytes, end)) = read_head(&mut client)? else { return Ok(()) };
    let Some(head) = Head::read(&bytes[..end]) else {
        return refuse(&mut client, "400 Bad Request", "malformed request");
    };
    let bringing = match head.kind {
        Request::Create => {
            let Some(length) = head.body_bytes.filter(|length| *length <= MOST_BODY) else {
                return refuse(
                    &mut client,
                    "411 Length Required",
                    "Content-Length is required to create a container",
                );
            };
            let mut body = bytes.split_off(end);
            let had = body.len().min(length);
            body.resize(length.max(body.len()), 0);
            client.read_exact(&mut body[had..length])?;
            let body = request::owned(&body, owner::cgroup(&cgroup_of(&client)?));
            bytes = [head.render(Some(body.len())), body].concat();
            None
        }
        Request::Bring => {
            bytes = [head.render(None), bytes.split_off(end)].concat();
            Some(Bringing::begin().map_err(io::Error::other)?)
        }
        Request::Other => {
            bytes = [head.render(None), bytes.split_off(end)].concat();
            None
        }
    };
    let mut engine = UnixStream::connect(ENGINE_SOCKET)?;
    engine.write_all(&bytes)?;
    let (mut from, mut to) = (client.try_clone()?, engine.try_clone()?);
    let sending = thread::spawn(move || {
        let sent = io::copy(&mut from, &mut to);
        // The client has no more to say, and may still listen.
        let _ = to.shutdown(Shutdown::Write);
        sent
    });
    let answered = io::copy(&mut engine, &mut client);
    let _ = client.shutdown(Shutdown::Both);
    let _ = sending.join();
    if let Some(bringing) = bringing {
        bringing.end().map_err(io::Error::other)?;
    }
    answered.map(drop)
}

/// Reads until a request's head is whole; with where it ends. `None` if the client leaves.
fn read_head(client: &mut UnixStream) -> io::Result<Option<(Vec<u8>, usize)>> {
    let mut bytes = Vec::new();
    let mut part = [0; 4096];
    loop {
        let got = client.read(&mut part)?;
        if got == 0 {
            return Ok(None);
        }
        bytes.extend_from_slice(&part[..got]);
        if let Some(end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") {
            return Ok(Some((bytes, end + 4)));
        }
        if bytes.len() > MOST_HEAD {
            refuse(client, "431 Request Header Fields Too Large", "the request headers are too large")?;
            return Ok(None);
        }
    }
}

fn refuse(client: &mut UnixStream, status: &str, why: &str) -> io::Result<()> {
    let body = serde_json::json!({ "message": why }).to_string();
    let head = "Content-Type: application/json\r\nConnection: close\r\nContent-Length:";
    write!(client, "HTTP/1.1 {status}\r\n{head} {}\r\n\r\n{body}", body.len())
}

/// `/proc/PID/cgroup` of who is at the other end.
fn cgroup_of(client: &UnixStream) -> io::Result<String> {
    let mut peer = libc::ucred { pid: 0, uid: 0, gid: 0 };
    let mut size = libc::socklen_t::try_from(mem::size_of_val(&peer)).expect("a dozen bytes");
    // SAFETY: SO_PEERCRED writes one ucred, for which there is room.
    let asked = unsafe {
        let (level, option) = (libc::SOL_SOCKET, libc::SO_PEERCRED);
        libc::getsockopt(client.as_raw_fd(), level, option, (&raw mut peer).cast(), &raw mut size)
    };
    match asked {
        0 => fs::read_to_string(format!("/proc/{}/cgroup", peer.pid)),
        _ => Err(io::Error::last_os_error()),
    }
}
