//! Docker's API: a proxy in front of podman's own.
//!
//! Containers are often made by programs that have the socket (compose, registrator). Such
//! a container belongs to the unit of whoever asked, which only the socket tells. So each
//! connection is read up to its first request, which may be changed, and is passed on as
//! it is from there. Nothing runs while nobody asks.

use std::{
    fs,
    io::{self, BufReader, BufWriter, Write},
    net::Shutdown,
    os::{
        fd::{AsRawFd, FromRawFd, RawFd},
        unix::net::{UnixListener, UnixStream},
    },
    path::Path,
    process::Child,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
    time::{Duration, Instant},
};

use proa_docker_model::request::{Head, Request};
use proa_docker_model::{create, log::Query, owner, response};
use proa_podman_executor::podman::{self, PODMAN, podman};
use proa_podman_executor::{Error, bring::Bringing};
use proa_system::systemd::systemctl;
use serde_json::Value;

use crate::unit::{self, Caller, Start};
use crate::{broker, http, logs, network, sys};

/// systemd's first socket. Source: sd_listen_fds(3).
const LISTENER: i32 = 3;

/// Where the engine serves its API to this process.
const ENGINE_SOCKET: &str = "/run/podman/podman.sock";

/// How long nobody must ask until everything here ends.
const IDLE: Duration = Duration::from_secs(10);

/// How long the engine may take to serve, on a machine that is busy.
const START: Duration = Duration::from_secs(60);

const BAD_REQUEST: &str = "400 Bad Request";

/// podman's API service; dropping it stops it. Each request holds a reference.
struct Backend(Child);

impl Drop for Backend {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// The backend, while it runs. Commands of [`broker`] last as long as their containers, and do not need it.
#[derive(Default)]
struct Shared(Mutex<Option<Arc<Backend>>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Option<Arc<Backend>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Connects to the backend, and starts it first if it is not running.
    fn connect(&self) -> Result<(Arc<Backend>, UnixStream), Error> {
        let mut slot = self.lock();
        if let Some(backend) = &*slot
            && let Ok(stream) = UnixStream::connect(ENGINE_SOCKET)
        {
            return Ok((Arc::clone(backend), stream));
        }
        let backend = Arc::clone(slot.insert(Arc::new(start_engine()?)));
        Ok((backend, UnixStream::connect(ENGINE_SOCKET).map_err(Error::Serve)?))
    }
}

/// Serves the API on the socket that systemd has opened, until nobody has asked for a while.
///
/// # Errors
/// When the socket fails.
pub fn serve() -> Result<(), Error> {
    // SAFETY: systemd gives the socket to this process alone, which takes it once.
    let listener = unsafe { UnixListener::from_raw_fd(LISTENER) };
    // SAFETY: the number of an open descriptor, and one of its flags.
    if unsafe { libc::fcntl(LISTENER, libc::F_SETFD, libc::FD_CLOEXEC) } != 0 {
        return Err(Error::Serve(io::Error::last_os_error()));
    }
    // docker-api.service cannot depend on it, because it must be able to start during a shutdown.
    if !["active", "reloading", "deactivating"].contains(&unit::show(owner::ENGINE).get("ActiveState")) {
        // A request that needs it fails with the reason.
        let _ = systemctl(&["start", "docker.service"]);
    }
    listen(&listener).map_err(Error::Serve)
}

fn start_engine() -> Result<Backend, Error> {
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
    let engine = command.spawn().map(Backend).map_err(|source| Error::Start { program: PODMAN, source })?;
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
    // Each connection holds one more reference.
    let shared = Arc::new(Shared::default());
    let idle_ms = i32::try_from(IDLE.as_millis()).expect("some seconds");
    loop {
        if sys::poll([listener.as_raw_fd()], idle_ms) == [0] {
            shared.lock().take_if(|backend| Arc::strong_count(backend) == 1);
            if Arc::strong_count(&shared) == 1 {
                return Ok(());
            }
            continue;
        }
        // Running out of descriptors or threads must not end the commands of other clients.
        let shared = Arc::clone(&shared);
        let serve = |(client, _)| thread::Builder::new().spawn(move || handle(&client, &shared));
        match listener.accept().and_then(serve) {
            Ok(_) => {}
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOTSOCK | libc::EINVAL)) => {
                return Err(error);
            }
            Err(error) => {
                eprintln!("cannot accept a connection: {error}");
                thread::sleep(Duration::from_secs(1));
            }
        }
    }
}

/// Serves one connection. An error means that the client or podman has closed it.
fn handle(client: &UnixStream, shared: &Shared) -> io::Result<()> {
    let mut reader = BufReader::new(client);
    let head = match http::read_head(&mut reader).map(|bytes| Head::read(&bytes)) {
        Ok(Some(head)) => head,
        Ok(None) => return http::refuse(client, BAD_REQUEST, "malformed request"),
        Err(error) => return http::refuse(client, "431 Request Header Fields Too Large", &error.to_string()),
    };
    let caller = Caller::new(sys::peer_pid(client)?);
    let prepared = match &head.kind {
        Request::Command => return broker::serve(client),
        Request::Logs(name) => match send_log(client, &head, name) {
            Some(result) => return result,
            None => Ok(None),
        },
        Request::Start(name) => caller.claim(name, Start::Detached).map(|()| None),
        Request::Restart(name) => caller.claim(name, Start::ForOwner).map(|()| None),
        Request::Bring => Bringing::begin().map(Some),
        Request::Create | Request::Describe | Request::Connect | Request::Other => Ok(None),
    };
    let (bringing, (_backend, mut engine)) =
        match prepared.and_then(|bringing| Ok((bringing, shared.connect()?))) {
            Ok(connected) => connected,
            Err(error) => {
                return http::refuse(client, "500 Internal Server Error", &proa_base::cli::chain(&error));
            }
        };
    if head.kind == Request::Create {
        return create(reader, &head, &caller, &engine);
    }
    if head.kind == Request::Describe {
        engine.write_all(&head.render(Some(0)))?;
        return http::translate(BufReader::new(engine), client, response::containers);
    }
    engine.write_all(&head.render(None))?;
    let relayed = relay(reader, &engine);
    if head.kind == Request::Connect {
        network::allow_store_access();
    }
    bringing.map_or(Ok(()), Bringing::end).map_err(io::Error::other).and(relayed)
}

/// Copies in both directions until podman closes the connection.
fn relay(mut reader: BufReader<&UnixStream>, mut engine: &UnixStream) -> io::Result<()> {
    let mut client = *reader.get_ref();
    thread::scope(|scope| {
        thread::Builder::new().spawn_scoped(scope, move || {
            let _ = io::copy(&mut reader, &mut engine);
            // The client has no more to send, and may still receive.
            engine.shutdown(Shutdown::Write)
        })?;
        let copied = io::copy(&mut engine, &mut client);
        let _ = client.shutdown(Shutdown::Both);
        copied.map(drop)
    })
}

fn create(
    mut reader: BufReader<&UnixStream>,
    head: &Head,
    caller: &Caller,
    mut engine: &UnixStream,
) -> io::Result<()> {
    let mut client = *reader.get_ref();
    if head.has("expect", "100-continue") {
        client.write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
    }
    let body =
        http::read_body(&mut reader, head).and_then(|body| Ok(serde_json::from_slice::<Value>(&body)?));
    let translated = body.map_err(|error| format!("invalid request: {error}")).and_then(|mut body| {
        let warnings = create::translate(&mut body, caller.owner())?;
        if let Some(link) =
            create::required_links(&body).find(|link| !podman::has_other_container(&link.container, ""))
        {
            return Err(format!("cannot link to {}: no such container", link.container));
        }
        Ok((body.to_string(), warnings))
    });
    let (body, warnings) = match translated {
        Ok(translated) => translated,
        Err(why) => return http::refuse(client, BAD_REQUEST, &why),
    };
    engine.write_all(&[head.render(Some(body.len())), body.into_bytes()].concat())?;
    http::translate(BufReader::new(engine), client, |response| {
        if let Some(Value::Array(all)) = response.get_mut("Warnings") {
            all.extend(warnings.into_iter().map(Value::from));
        }
    })
}

/// A log in Docker's stream format, in HTTP chunks.
struct LogStream<'a> {
    client: BufWriter<&'a UnixStream>,
    /// Whether standard output and standard error were requested.
    streams: [bool; 2],
    /// The output of a terminal has no frame headers.
    is_terminal: bool,
}

impl logs::Sink for LogStream<'_> {
    fn write(&mut self, is_stderr: bool, bytes: &[u8]) -> io::Result<()> {
        if !self.streams[usize::from(is_stderr)] || bytes.is_empty() {
            return Ok(());
        }
        let mut header = (bytes.len() as u64).to_be_bytes();
        header[0] = 1 + u8::from(is_stderr);
        let header = if self.is_terminal { &[][..] } else { &header };
        write!(self.client, "{:x}\r\n", header.len() + bytes.len())?;
        [header, bytes, b"\r\n"].iter().try_for_each(|part| self.client.write_all(part))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.client.flush()
    }

    fn descriptor(&self) -> RawFd {
        self.client.get_ref().as_raw_fd()
    }
}

/// Serves a log request; `None` leaves it to podman, which also reports invalid ones.
fn send_log(client: &UnixStream, head: &Head, name: &str) -> Option<io::Result<()>> {
    let query = Query::new(|name| head.is_on(name), |name| head.query(name), logs::parse_time)?;
    let streams =
        Some(["stdout", "stderr"].map(|name| head.is_on(name))).filter(|streams| streams.contains(&true))?;
    let container = podman::inspect(name).ok()?;
    let segments = logs::segments(&container)?;
    let is_terminal = container["Config"]["Tty"] == true;
    let mut stream = LogStream { client: BufWriter::new(client), streams, is_terminal };
    let mut send = || {
        let kind = if is_terminal { "raw" } else { "multiplexed" };
        write!(stream.client, "HTTP/1.1 200 OK\r\nContent-Type: application/vnd.docker.{kind}-stream\r\n")?;
        stream.client.write_all(b"Transfer-Encoding: chunked\r\nConnection: close\r\n\r\n")?;
        logs::copy(&segments, &query, &mut stream)?;
        stream.client.write_all(b"0\r\n\r\n").and_then(|()| stream.client.flush())
    };
    Some(send())
}
