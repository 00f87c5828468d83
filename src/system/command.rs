//! Runs a program to its end, with a timeout, and puts its standard error into the failure.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::process::Command;
use std::time::Duration;

use rustix::fs::{MemfdFlags, memfd_create};

use crate::process::Process;

/// The limit for a program that only asks the kernel or a local daemon, on a machine that may be overloaded.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(300);
/// The limit for a program whose work depends on the size of a disk or of its data.
pub const WORK_TIMEOUT: Duration = Duration::from_secs(86_400);
const MAX_MESSAGE_CHARACTERS: usize = 1000;

/// The standard output of a command that must succeed.
///
/// # Errors
/// It cannot be started, fails, or is killed after `timeout`. The message names the program but not its arguments,
/// which may be secret.
pub fn output(command: &mut Command, timeout: Duration) -> io::Result<Vec<u8>> {
    pipe(command, &[], timeout)
}

/// [`output`] with standard input.
///
/// # Errors
/// The same.
pub fn pipe(command: &mut Command, input: &[u8], timeout: Duration) -> io::Result<Vec<u8>> {
    let program = command.get_program().display().to_string();
    // Pipes would need a reader each, and would stay open for as long as a process that the program leaves behind.
    let (stdin, stdout, stderr) = (memory_file(input)?, memory_file(&[])?, memory_file(&[])?);
    command.env_remove("NOTIFY_SOCKET").stdin(stdin).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
    let mut child = command
        .spawn()
        .map_err(|error| io::Error::new(error.kind(), format!("cannot start {program}: {error}")))?;
    if !Process::open(child.id().cast_signed())?.exits_within(timeout) {
        child.kill().and_then(|()| child.wait())?;
        return Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("{program} timed out after {timeout:?}"),
        ));
    }
    let status = child.wait()?;
    if status.success() {
        return content(stdout);
    }
    let message = String::from_utf8_lossy(&content(stderr)?).trim().replace('\n', "; ");
    Err(io::Error::other(format!("{program} failed ({status}): {message:.MAX_MESSAGE_CHARACTERS$}")))
}

fn memory_file(content: &[u8]) -> io::Result<File> {
    let mut file = File::from(memfd_create("stdio", MemfdFlags::CLOEXEC)?);
    file.write_all(content).and_then(|()| file.rewind()).map(|()| file)
}

fn content(mut file: File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.rewind().and_then(|()| file.read_to_end(&mut bytes)).map(|_| bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_is_the_output_or_the_reason() {
        #[rustfmt::skip]
        let rows = [
            ("input and output",  "tr a b",                          60_000, Ok("bbc")),
            ("unread input",      "printf done",                     60_000, Ok("done")),
            ("a process remains", "sleep 2 & printf done",           60_000, Ok("done")),
            ("a failure",         "printf 'a\\nb\\n' >&2; exit 3",   60_000, Err("sh failed (exit status: 3): a; b")),
            ("a hang",            "exec sleep 600",                  50,     Err("sh timed out after 50ms")),
        ];
        for (name, script, timeout_ms, want) in rows {
            let result =
                pipe(Command::new("sh").args(["-c", script]), b"abc", Duration::from_millis(timeout_ms));
            assert_eq!(
                result.map_err(|error| error.to_string()),
                want.map(Into::into).map_err(Into::into),
                "{name}"
            );
        }
    }
}
