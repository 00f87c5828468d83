//! The entry point of `docker`: runs the command in this process, or has the API service run it.
//!
//! podman needs root and the machine's own namespaces. Any other caller uses [`crate::broker`].

use std::{
    collections::BTreeMap,
    convert::Infallible,
    env,
    fs::{self, File},
    io::{self, Read, Write},
    os::{
        fd::{AsFd, AsRawFd, RawFd},
        unix::{
            fs::FileTypeExt,
            net::UnixStream,
            process::{CommandExt, ExitStatusExt},
        },
    },
    path::{self, Path},
    process::{self, Command, ExitStatus},
    sync::atomic::{AtomicI32, Ordering},
};

use proa_docker_model::{client, line, options};
use proa_podman_executor::{Error, podman};

use crate::{broker, front, sys, unit::Caller};

/// The connection to which the signal handler writes.
static CONNECTION: AtomicI32 = AtomicI32::new(-1);

/// Runs a `docker` command line and exits with its status.
///
/// # Errors
/// When the command cannot be started.
pub fn run(words: &[String]) -> Result<Infallible, Error> {
    let (global, words) = line::split(words).map_err(Error::Usage)?;
    for (option, variable) in
        [("host", "DOCKER_HOST"), ("context", "DOCKER_CONTEXT"), ("config", "DOCKER_CONFIG")]
    {
        if let Some(value) = options::value(&global, option) {
            // SAFETY: no other thread has been started.
            unsafe { env::set_var(variable, value) };
        }
    }
    let [host, context] = ["DOCKER_HOST", "DOCKER_CONTEXT"].map(|name| env::var(name).unwrap_or_default());
    if words.first().is_some_and(|command| command == "compose") && is_installed("docker-compose") {
        let source = Command::new("docker-compose").args(&words[1..]).exec();
        return Err(Error::Start { program: "docker-compose", source });
    }
    let cwd = env::current_dir().unwrap_or_else(|_| "/".into()).display().to_string();
    let own = client::SOCKETS.into_iter().find(|socket| Path::new(socket).exists());
    // SAFETY: it has no arguments and cannot fail.
    let can_run_podman = unsafe { libc::geteuid() } == 0 && is_installed(podman::PODMAN);
    let socket = match client::socket(&host, &context).map_err(Error::Invalid)? {
        Some(other) => other,
        None if can_run_podman && (own.is_none() || !is_confined()) => {
            return front::run(&words, &Caller::new(process::id()), &cwd);
        }
        None => own.unwrap_or(client::SOCKETS[0]),
    };
    let status = forward(socket, &words, &cwd).map_err(Error::file("use the Docker API at", socket))?;
    if let Some(signal) = status.signal() {
        // SAFETY: no pointers. systemd treats death by SIGTERM as success, but not the status 143.
        unsafe {
            libc::signal(signal, libc::SIG_DFL);
            libc::raise(signal);
        }
    }
    process::exit(status.code().unwrap_or(1))
}

fn is_installed(program: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_else(|| "/usr/bin".into());
    env::split_paths(&path).any(|directory| directory.join(program).exists())
}

/// Whether this process is in a container or a sandbox.
fn is_confined() -> bool {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let namespace = |pid: &str, kind: &str| fs::read_link(format!("/proc/{pid}/ns/{kind}")).ok();
    let kinds = ["mnt", "net", "user", "ipc", "uts", "cgroup"];
    Path::new("/run/.containerenv").exists()
        || read("/proc/1/comm") != "systemd\n"
        || kinds.iter().any(|kind| namespace("self", kind) != namespace("1", kind))
        || client::is_restricted(&read("/proc/self/status"), &read("/proc/1/status"))
}

/// An absolute path without symbolic links, which the service would resolve against its own root.
fn resolve(text: &str) -> String {
    let path = path::absolute(text).unwrap_or_else(|_| text.into());
    let in_parent = || Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
    if broker::descriptor(text).is_some() {
        return text.to_owned();
    }
    let resolved = path.canonicalize().ok().or_else(in_parent).unwrap_or_else(|| path.clone());
    // These endings matter to `docker cp`.
    let ending = ["/.", "/"].into_iter().find(|ending| format!("/{text}").ends_with(ending));
    format!("{}{}", resolved.display(), ending.unwrap_or_default())
}

extern "C" fn forward_signal(signal: i32) {
    let byte = signal.to_le_bytes()[0];
    // SAFETY: write is async-signal-safe, and reads one byte of a local variable.
    unsafe { libc::write(CONNECTION.load(Ordering::Relaxed), (&raw const byte).cast(), 1) };
}

fn forward(socket: &str, words: &[String], cwd: &str) -> io::Result<ExitStatus> {
    let words =
        client::map_paths(&client::expand_local_variables(words, |name| env::var(name).ok()), resolve);
    let variables =
        env::vars_os().map(|(name, value)| (name.display().to_string(), value.display().to_string()));
    let mut variables: BTreeMap<String, String> =
        variables.filter(|(name, _)| !client::is_local_variable(name)).collect();
    for name in broker::PATH_VARIABLES {
        variables.entry(name.to_owned()).and_modify(|path| *path = resolve(path));
    }
    let mut stream = UnixStream::connect(socket)?;
    stream.write_all(broker::REQUEST)?;
    let mut response = [0; broker::RESPONSE.len()];
    if stream.read_exact(&mut response).is_err() || response != broker::RESPONSE {
        return Err(io::Error::other("the server is not Proa's Docker API"));
    }
    let mut outputs = [Output::new(io::stdout())?, Output::new(io::stderr())?];
    sys::send_stdio(&stream, [libc::STDIN_FILENO, outputs[0].for_worker(), outputs[1].for_worker()])?;
    stream.write_all(format!("{}\n", serde_json::json!([words, cwd, variables])).as_bytes())?;
    CONNECTION.store(stream.as_raw_fd(), Ordering::Relaxed);
    use libc::{SIGABRT, SIGALRM, SIGHUP, SIGINT, SIGPWR, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH};
    let signals = [SIGABRT, SIGALRM, SIGHUP, SIGINT, SIGPWR, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH];
    for signal in signals.into_iter().chain(libc::SIGRTMIN()..=libc::SIGRTMAX()) {
        // SAFETY: the handler is async-signal-safe.
        unsafe { libc::signal(signal, forward_signal as *const () as libc::sighandler_t) };
    }
    relay(&stream, &mut outputs);
    let mut status = [0; 4];
    stream.read_exact(&mut status).map_err(|_| io::Error::other("the service stopped during the command"))?;
    Ok(ExitStatus::from_raw(i32::from_le_bytes(status)))
}

/// Standard output or error. journald attributes a line to the unit of the process that writes it to
/// the socket, so the worker gets a pipe in place of a socket.
struct Output {
    file: File,
    pipe: Option<(io::PipeReader, io::PipeWriter)>,
}

impl Output {
    fn new(stream: impl AsFd) -> io::Result<Self> {
        let file = File::from(stream.as_fd().try_clone_to_owned()?);
        Ok(Self { pipe: file.metadata()?.file_type().is_socket().then(io::pipe).transpose()?, file })
    }

    fn for_worker(&self) -> RawFd {
        self.pipe.as_ref().map_or(self.file.as_raw_fd(), |(_, writer)| writer.as_raw_fd())
    }
}

/// Copies the worker's output until its status has arrived and the pipes are empty.
fn relay(stream: &UnixStream, outputs: &mut [Output; 2]) {
    let mut buffer = [0; 16 << 10];
    loop {
        let reader = |output: &Output| output.pipe.as_ref().map_or(-1, |(reader, _)| reader.as_raw_fd());
        let [status, ready @ ..] =
            sys::poll([stream.as_raw_fd(), reader(&outputs[0]), reader(&outputs[1])], -1);
        if status != 0 && ready == [0, 0] {
            return;
        }
        for (Output { file, pipe }, _) in outputs.iter_mut().zip(ready).filter(|(_, events)| *events != 0) {
            // Closing the pipe passes a write error on to the worker.
            pipe.take_if(|(reader, _)| {
                reader.read(&mut buffer).and_then(|length| file.write_all(&buffer[..length])).is_err()
            });
        }
    }
}
