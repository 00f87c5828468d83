//! What a unit printed and how it is: the output of `journalctl` and `systemctl` as a body.
//!
//! The unit's name is the only word of these command lines that comes from
//! outside. It was checked when it was read ([`UnitName`]) and stands behind
//! `=` or `--`, so that none is taken for an option.

use std::{
    io,
    os::fd::OwnedFd,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use futures_util::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Bytes, Frame};

pub use proa_fleet_model::journal::{MAX_LINES, Output};
use proa_fleet_model::{journal::VIEWER_FIELDS, service::name::Name, unit_name::UnitName};
use tokio::{
    io::AsyncReadExt,
    net::unix::pipe,
    process::{Child, Command},
};

use proa_transport::http::Body;

/// How much is read from the child at a time.
const CHUNK_BYTES: usize = 16 << 10;
/// `systemctl status` prints a page; one that prints more is cut here.
const MAX_STATUS_BYTES: u64 = 1 << 20;
/// `systemctl status` asks the manager a few questions.
const STATUS_TIMEOUT: Duration = Duration::from_secs(15);

/// Which part of a journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// How many of the newest lines, at most [`MAX_LINES`].
    pub lines: u32,
    /// Whether to go on with what is printed from then on.
    pub follow: bool,
    /// How each line looks.
    pub output: Output,
    /// The time of the earliest entry.
    pub since_unix_us: Option<u64>,
    /// The time of the latest entry.
    pub until_unix_us: Option<u64>,
    /// Whether entries have only the [`VIEWER_FIELDS`].
    pub is_for_viewer: bool,
    /// The only writer that is wanted.
    pub writer: Option<Writer>,
}

/// Who writes an entry about a unit. For a replica each has a journal, and following both can skip entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer {
    /// The unit's processes.
    Unit,
    /// The service manager.
    Systemd,
}

/// Whose units: the system's or the user's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Units of the machine.
    System,
    /// Units of the user that this process belongs to.
    User,
}

/// The journal of a unit on this machine. Dropping the body ends the reading and drops `place`.
///
/// # Errors
/// When `journalctl` cannot be started.
pub fn journal<P: Send + 'static>(
    unit: &UnitName,
    scope: Scope,
    request: Request,
    place: P,
) -> io::Result<Body> {
    read(&[unit.to_string()], scope, request, place)
}

/// Like [`journal`], for all replicas of these services that have ever run on this machine.
///
/// # Errors
/// When `journalctl` cannot be started.
pub fn of_services<P: Send + 'static>(
    services: &[Name],
    scope: Scope,
    request: Request,
    place: P,
) -> io::Result<Body> {
    read(&Vec::from_iter(services.iter().map(|name| format!("{name}@*.service"))), scope, request, place)
}

fn read<P: Send + 'static>(
    patterns: &[String],
    scope: Scope,
    request: Request,
    place: P,
) -> io::Result<Body> {
    let mut command = Command::new("journalctl");
    let field = match scope {
        Scope::System => "--unit",
        Scope::User => "--user-unit",
    };
    // With a count and a time, a follower that finds no entry at first skips all but the last of the next batch.
    let is_whole = request.follow && request.since_unix_us.is_some() && request.lines == MAX_LINES;
    command
        .arg("--no-pager")
        .arg(if is_whole { "--no-tail".to_owned() } else { format!("--lines={}", request.lines) })
        .arg(format!("--output={}", request.output));
    match (request.writer, scope, patterns) {
        (Some(Writer::Unit), Scope::System, [unit]) => command.arg(format!("_SYSTEMD_UNIT={unit}")),
        (Some(Writer::Systemd), Scope::System, [unit]) => command.args(["_PID=1", &format!("UNIT={unit}")]),
        _ => command.args(patterns.iter().map(|pattern| format!("{field}={pattern}"))),
    };
    for (name, time_us) in [("since", request.since_unix_us), ("until", request.until_unix_us)] {
        command.args(time_us.map(|it| format!("--{name}=@{}.{:06}", it / 1_000_000, it % 1_000_000)));
    }
    if request.output == Output::JSON {
        // Otherwise a long message is null.
        command.arg("--all");
    }
    if request.is_for_viewer && request.output.has_fields() {
        command.arg(format!("--output-fields={VIEWER_FIELDS}"));
    }
    if request.follow {
        command.arg("--follow");
    }
    let (child, output) = spawn(command, "journalctl")?;
    Ok(stream_of(child, output, place))
}

/// How a unit is on this machine: what `systemctl status` prints, and its exit status
/// (0 active, 3 not active, 4 unknown).
///
/// # Errors
/// When `systemctl` cannot be started or does not end.
pub async fn status(unit: &UnitName, scope: Scope) -> io::Result<(i32, Vec<u8>)> {
    let mut command = Command::new("systemctl");
    if scope == Scope::User {
        command.arg("--user");
    }
    command.args(["status", "--no-pager", "--full", "--lines=0", "--"]).arg(unit.as_str());
    let (mut child, output) = spawn(command, "systemctl")?;
    // systemctl would read only the daemons' journal.
    let mut command = Command::new("journalctl");
    let field = if scope == Scope::User { "--user-unit" } else { "--unit" };
    command.args(["--quiet", "--boot", "--lines=10", &format!("{field}={unit}")]);
    let (_reader, log) = spawn(command, "journalctl")?;
    let run = async {
        let mut text = Vec::new();
        output.chain(&b"\n"[..]).chain(log).take(MAX_STATUS_BYTES).read_to_end(&mut text).await?;
        Ok::<_, io::Error>((exit_code(child.wait().await?), text))
    };
    tokio::time::timeout(STATUS_TIMEOUT, run).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

/// The output of [`status`] without its process tree, whose command lines may contain passwords. The tree ends
/// at the empty line before the log; systemd escapes line breaks in arguments.
pub fn without_processes(status: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(status);
    let Some((head, rest)) = text.split_once(" CGroup: ") else { return status.to_vec() };
    format!("{}\n\n{}", head.trim_end(), rest.split_once("\n\n").map_or("", |(_, log)| log)).into_bytes()
}

/// The last complaint of systemd itself about a unit, such as what is wrong in its file.
pub async fn complaint(unit: &UnitName, scope: Scope) -> Option<String> {
    let mut command = Command::new("journalctl");
    let field = if scope == Scope::User { "USER_UNIT" } else { "UNIT" };
    command.args(["--quiet", "--boot", "--output=cat", "--priority=warning", "--lines=1"]);
    command.arg(format!("{field}={unit}")).stdin(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(STATUS_TIMEOUT, command.output()).await.ok()?.ok()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let line = text.lines().next().filter(|line| output.status.success() && !line.is_empty())?;
    // `/run/fleet/units/web.service:2: Unbalanced quoting`: the person knows the file by its name.
    let path_end = line.find(unit.as_str()).filter(|at| line[..*at].ends_with('/'));
    Some(line[path_end.unwrap_or(0)..].to_owned())
}

/// A child killed by a signal has no code; shells say 128 plus the signal, and so do we with 1.
fn exit_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or(1)
}

/// Starts a program with its output and its complaints in one pipe, in their order.
fn spawn(mut command: Command, program: &str) -> io::Result<(Child, pipe::Receiver)> {
    let (reader, writer) = io::pipe()?;
    let second = writer.try_clone()?;
    command.stdin(Stdio::null()).stdout(writer).stderr(second).kill_on_drop(true);
    let cannot = |error: io::Error| io::Error::new(error.kind(), format!("cannot run {program}: {error}"));
    let child = command.spawn().map_err(cannot)?;
    // The command holds this side's writers: the pipe ends when the child does.
    drop(command);
    Ok((child, pipe::Receiver::from_owned_fd(OwnedFd::from(reader))?))
}

fn stream_of<P: Send + 'static>(child: Child, output: pipe::Receiver, place: P) -> Body {
    // The child and its place travel with the stream: dropping that ends them.
    let chunks = stream::try_unfold((child, output, place), |(child, mut output, place)| async move {
        let mut chunk = vec![0; CHUNK_BYTES];
        let count = output.read(&mut chunk).await?;
        chunk.truncate(count);
        Ok((count > 0).then(|| (Frame::data(Bytes::from(chunk)), (child, output, place))))
    });
    StreamBody::new(chunks).boxed_unsync()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[tokio::test]
    async fn output_and_complaints_come_in_order_and_end() {
        let (child, output) = spawn(shell("echo one; echo two >&2; echo three"), "sh").unwrap();
        let body = stream_of(child, output, ()).collect().await.unwrap().to_bytes();
        assert_eq!(body, "one\ntwo\nthree\n");
    }

    #[tokio::test]
    async fn dropping_the_body_ends_the_child() {
        let (child, output) = spawn(shell("echo $$; exec sleep 600"), "sh").unwrap();
        let mut body = stream_of(child, output, ());
        let first = body.frame().await.unwrap().unwrap().into_data().unwrap();
        let pid = String::from_utf8(first.to_vec()).unwrap().trim().to_owned();
        drop(body);
        let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
        let runs =
            || std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "));
        while runs() {
            assert!(tokio::time::Instant::now() < deadline, "child {pid} still runs");
            tokio::task::yield_now().await;
        }
    }

    #[test]
    fn only_known_outputs_reach_the_command_line() {
        assert_eq!("cat".parse::<Output>().map(|it| it.to_string()), Ok("cat".to_owned()));
        for odd in ["", "-f", "export", "short --vacuum-size=1", "SHORT"] {
            assert!(odd.parse::<Output>().is_err(), "{odd:?}");
        }
    }
}
