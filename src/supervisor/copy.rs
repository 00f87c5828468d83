//! The machine's side of `fleetctl cp`. podman does the copying, so the image needs no `tar`.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use proa_fleet_model::exec::Frame;
use proa_podman_executor::podman;
use proa_system::process::Process;

use crate::{Error, connection::Connection, exec, files, output};

/// The parent of the uploads in progress. `/tmp` is in memory.
const STAGING_DIRECTORY: &str = "/var/tmp/fleet-cp";
/// podman expands patterns in its source, and follows a link there to the machine's own files. So the entry is alone
/// in its directory, and must not be a link.
const UPLOAD: &str = r#"mkdir all one && tar -x -C all -f - && mv -T -- "all/$1" "one/$1" && cd one || exit 1
    if [ -L "./$1" ]; then echo "$1 is a symbolic link; copy its target, or its directory" >&2; exit 1; fi
    exec podman cp -- "./$2" "$3""#;

/// Sends a path of the container as a tar archive.
pub fn download(connection: &Arc<Connection>, id: &str, path: &str) -> Result<u8, Error> {
    let mut command = podman::command();
    command.args(["cp", "--", &format!("{id}:{path}"), "-"]);
    run(connection, command)
}

/// Unpacks the whole archive first, so that an interrupted upload changes nothing in the container.
pub fn upload(connection: &Arc<Connection>, id: &str, source: &str, target: &str) -> Result<u8, Error> {
    let name = source.strip_suffix("/.").unwrap_or(source);
    if name.contains('/') || matches!(name, "" | "." | "..") {
        return Err(Error::invalid(source, "expected the name of an entry of the archive"));
    }
    let directory = Path::new(STAGING_DIRECTORY).join(std::process::id().to_string());
    files::remove(&directory)?;
    files::create_private_directory(&directory)?;
    let mut command = Command::new("sh");
    command.args(["-c", UPLOAD, "sh", name, source, &format!("{id}:{target}")]);
    command.current_dir(&directory).env("HOME", "/root");
    proa_podman_executor::exclude_from_reserve(&mut command);
    let status = run(connection, command);
    files::remove(&directory)?;
    status
}

fn run(connection: &Arc<Connection>, mut command: Command) -> Result<u8, Error> {
    let mut attempt = || {
        let ((stdin, input), (output, stdout), (errors, stderr)) =
            (output::pipe()?, output::pipe()?, output::pipe()?);
        let _relays = [connection.relay(output, Frame::Stdout)?, connection.relay(errors, Frame::Stderr)?];
        let pid = command.stdin(stdin).stdout(stdout).stderr(stderr).process_group(0).spawn()?.id();
        connection.feed(input, None);
        exec::wait(connection, Process::open(pid.cast_signed())?)
    };
    attempt().map_err(Error::io("run podman cp"))
}
