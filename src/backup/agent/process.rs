//! Supervision of one restic process. On its own, restic retries a failed request for 15 minutes.

use std::ffi::CString;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::ptr::null;
use std::time::{Duration, Instant};

use proa_backup_model::restic::{HOST, Messages, Vanished};
use proa_machine_api::{About, Error, Result};
use proa_machine_host::system::{property, read};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A process that has neither moved this many bytes nor used a second of CPU time in [`STALL_TIMEOUT`] is stuck.
const STALL_BYTES: u64 = 32 << 10;
const STALL_TIMEOUT: Duration = Duration::from_secs(45);
/// The listing of 10,000 snapshots.
const MAX_OUTPUT_BYTES: u64 = 16 << 20;

/// The result of a process that has exited by itself.
pub struct Finished {
    pub output: Vec<u8>,
    pub result: Result,
}

/// Gives a command its own host name, which restic writes into its locks and keys, and optionally a bind mount.
pub fn isolate(command: &mut Command, bind: Option<(&Path, &Path)>) -> Result {
    let text = |path: &Path| CString::new(path.as_os_str().as_bytes());
    let bind = bind.map(|(from, to)| io::Result::Ok((text(from)?, text(to)?))).transpose()?;
    let check = |status: libc::c_int| if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) };
    // SAFETY: the closure makes only async-signal-safe calls, with pointers to strings that it owns.
    unsafe {
        command.as_std_mut().pre_exec(move || {
            check(libc::unshare(libc::CLONE_NEWUTS))?;
            check(libc::sethostname(HOST.as_ptr().cast(), HOST.len()))?;
            if let Some((from, to)) = &bind {
                check(libc::unshare(libc::CLONE_NEWNS))?;
                check(libc::mount(null(), c"/".as_ptr(), null(), libc::MS_REC | libc::MS_SLAVE, null()))?;
                check(libc::mount(from.as_ptr(), to.as_ptr(), null(), libc::MS_BIND | libc::MS_REC, null()))?;
            }
            // It is the first to go if memory runs out.
            let score = libc::open(c"/proc/self/oom_score_adj".as_ptr(), libc::O_WRONLY | libc::O_CLOEXEC);
            libc::write(score, c"900".as_ptr().cast(), 3);
            Ok(())
        });
    }
    Ok(())
}

/// The bytes that a process has read and written, and its CPU time in hundredths of a second.
fn progress(pid: u32) -> (u64, u64) {
    let (io, stat) = (read(format!("/proc/{pid}/io")).replace(": ", "="), read(format!("/proc/{pid}/stat")));
    let number = |text: &str| text.parse::<u64>().unwrap_or(0);
    let ticks =
        stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11).take(2).map(number).sum();
    (number(property(&io, "rchar")) + number(property(&io, "wchar")), ticks)
}

/// Waits for a process, and kills it if `check` fails, or if its target does not work.
pub async fn supervise<F: Future<Output = Result>>(
    mut child: Child,
    vanished: Vanished,
    check: impl Fn() -> F,
) -> Result<Finished> {
    let (pid, mut messages, mut output) = (child.id().unwrap_or(0), Messages::new(vanished), Vec::new());
    let (stdout, stderr) = child.stdout.take().zip(child.stderr.take()).expect("both are piped");
    let read_output = async { Ok(stdout.take(MAX_OUTPUT_BYTES).read_to_end(&mut output).await?) };
    let read_errors = async {
        let mut lines = BufReader::new(stderr).split(b'\n');
        while let Some(line) = lines.next_segment().await? {
            messages.add(&String::from_utf8_lossy(&line))?;
        }
        Result::Ok(())
    };
    let watch = async {
        let mut last = (Instant::now(), progress(pid));
        while last.0.elapsed() < STALL_TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
            check().await?;
            let (bytes, ticks) = progress(pid);
            if bytes >= last.1.0 + STALL_BYTES || ticks >= last.1.1 + 100 {
                last = (Instant::now(), (bytes, ticks));
            }
        }
        Err(Error::from("the target does not respond"))
    };
    let wait =
        async { tokio::try_join!(read_output, read_errors, async { child.wait().await.about("restic") }) };
    let status = tokio::select! { result = wait => result?.2, result = watch => return result };
    Ok(Finished { output, result: messages.verdict(status.code()) })
}
