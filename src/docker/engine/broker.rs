//! Runs `docker` commands for clients that are unprivileged, sandboxed or in a container.
//!
//! Access to the API socket is equivalent to root, so this grants nothing new. After an HTTP upgrade the
//! client sends its standard streams, one line of JSON (`[arguments, directory, environment]`), and then a
//! byte for each signal that it receives. The response is the worker's wait status, in four bytes.
//!
//! podman itself runs only as root in the machine's namespaces.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    env,
    ffi::CStr,
    fs,
    io::{self, BufRead, BufReader, Read, Write},
    mem,
    net::Shutdown,
    os::unix::{
        net::UnixStream,
        process::{CommandExt, ExitStatusExt},
    },
    thread,
};

use proa_docker_model::{client, owner};
use proa_podman_executor::Error;

use crate::{front, hook, sys, unit::Caller};

/// The client's upgrade request.
pub const REQUEST: &[u8] =
    b"POST /proa/command HTTP/1.1\r\nHost: docker\r\nConnection: Upgrade, close\r\nUpgrade: proa\r\n\r\n";
/// The service's response to it.
pub const RESPONSE: &[u8] = b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: proa\r\n\r\n";
/// Variables whose values are paths of the client.
pub const PATH_VARIABLES: [&str; 2] = ["DOCKER_CONFIG", "REGISTRY_AUTH_FILE"];

/// Twice the kernel's usual limit for arguments and environment.
const MAX_COMMAND_BYTES: u64 = 4 << 20;
/// The mount point of the client's files, in the worker's own mount namespace.
const CLIENT_ROOT: &CStr = c"/run/proa/client";

/// Serves one client after its [`REQUEST`].
pub fn serve(mut stream: &UnixStream) -> io::Result<()> {
    let client = sys::peer_pid(stream)?;
    stream.write_all(RESPONSE)?;
    let [input, output, error] = sys::receive_stdio(stream)?;
    let (mut reader, mut line) = (BufReader::new(stream), String::new());
    reader.by_ref().take(MAX_COMMAND_BYTES).read_line(&mut line)?;
    let (words, cwd, mut variables): (Vec<String>, String, BTreeMap<String, String>) =
        serde_json::from_str(&line)?;
    for name in PATH_VARIABLES {
        variables.entry(name.to_owned()).and_modify(|path| *path = format!("/proc/{client}/root{path}"));
    }
    let mut worker = hook::command("command")
        .args([client.to_string(), cwd])
        .args(words)
        .env_clear()
        .envs(variables)
        .env("PATH", env::var_os("PATH").unwrap_or_default())
        .stdin(input)
        .stdout(output)
        .stderr(error)
        .process_group(0)
        .spawn()?;
    let pid = worker.id().cast_signed();
    thread::scope(|scope| {
        scope.spawn(move || {
            reader.bytes().map_while(Result::ok).for_each(|signal| sys::kill(pid, signal.into()));
            sys::kill(-pid, libc::SIGKILL);
        });
        // SAFETY: all zeros is a valid siginfo_t. WNOWAIT keeps the PID reserved while the thread uses it.
        unsafe { libc::waitid(libc::P_PID, worker.id(), &mut mem::zeroed(), libc::WEXITED | libc::WNOWAIT) };
        // This ends the thread, unless the client's exit already has.
        let _ = stream.shutdown(Shutdown::Read);
    });
    stream.write_all(&worker.wait()?.into_raw().to_le_bytes())
}

/// The number of the file descriptor that a path such as `/dev/fd/63` names.
pub fn descriptor(path: &str) -> Option<&str> {
    match path {
        "/dev/stdin" => Some("0"),
        "/dev/stdout" => Some("1"),
        _ => path.strip_prefix("/dev/fd/"),
    }
}

/// The worker: runs a command for the process `client`, whose working directory is `cwd`.
pub fn work(client: u32, cwd: &str, words: &[String]) -> Result<Infallible, Error> {
    let caller = Caller::new(client);
    if env::var_os("NOTIFY_SOCKET").is_some() && caller.owner() != owner::ENGINE {
        // systemd accepts notifications only from the unit's cgroup.
        let group = format!("/sys/fs/cgroup{}/client", caller.owner());
        let joined =
            fs::create_dir_all(&group).and_then(|()| fs::write(format!("{group}/cgroup.procs"), "0"));
        joined.map_err(Error::file("join", group))?;
    }
    let (mut root, mut directory) = (format!("/proc/{client}/root"), cwd.to_owned());
    if fs::read_link(format!("/proc/{client}/ns/mnt")).ok() == fs::read_link("/proc/self/ns/mnt").ok() {
        root.clear();
    } else if words.first().is_some_and(|command| client::transfers_files(command)) {
        // These commands resolve symbolic links themselves, which turns /proc/PID/root into /.
        root = CLIENT_ROOT.to_string_lossy().into_owned();
        let mounted = fs::create_dir_all(&root).and_then(|()| sys::mount_root_of(client, CLIENT_ROOT));
        mounted.map_err(Error::file("mount the client's files at", &root))?;
        directory.insert_str(0, &root);
    }
    // It may exist only for the client, whose paths are absolute by now.
    let _ = env::set_current_dir(directory);
    let words = client::map_paths(words, |path| match descriptor(path) {
        Some(number) => format!("/proc/{client}/fd/{number}"),
        None => format!("{root}{path}"),
    });
    front::run(&words, &caller, cwd)
}
