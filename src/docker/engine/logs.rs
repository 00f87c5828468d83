//! Reads a container's log across rotations. podman reads only the current file.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Seek, SeekFrom},
    os::{fd::RawFd, unix::fs::FileExt},
    path::Path,
    sync::{
        atomic::{AtomicBool, Ordering},
        mpsc::{self, Receiver, RecvTimeoutError},
    },
    thread,
    time::{Duration, SystemTime},
};

use proa_docker_model::log::{Query, Record};
use proa_docker_model::timestamp;
use proa_podman_executor::podman;
use serde_json::Value;

use crate::{log_rotation::Segments, sys};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A slow reader keeps this many removed segments on the disk before it misses one: 128 MiB by default.
const MAX_BACKLOG: usize = 8;
const BLOCK_BYTES: usize = 64 << 10;

fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Parses the value of `--since` or `--until`.
pub fn parse_time(text: &str) -> Option<Duration> {
    timestamp::parse(text, now(), sys::utc_offset_s())
}

/// The segments of an inspected container; `None` if it has a different log driver, or last ran
/// under a release without rotation.
pub fn segments(container: &Value) -> Option<Segments> {
    let log = Path::new(container["HostConfig"]["LogConfig"]["Path"].as_str()?);
    Some(Segments::of(podman::id(container))).filter(|segments| segments.is_live() || segments.ends_with(log))
}

/// The destination of a log.
pub trait Sink {
    /// Writes output of one stream.
    fn write(&mut self, is_stderr: bool, bytes: &[u8]) -> io::Result<()>;
    /// Called when no more output is available for now.
    fn flush(&mut self) -> io::Result<()>;
    /// The descriptor that reports when the reader has gone.
    fn descriptor(&self) -> RawFd;
}

/// Copies the records that `query` selects.
pub fn copy(segments: &Segments, query: &Query, sink: &mut impl Sink) -> io::Result<()> {
    let numbers = segments.list();
    let open = |number: u64| File::open(segments.path(number)).ok();
    let mut files: Vec<File> = numbers.iter().copied().filter_map(open).collect();
    if let Some(lines) = query.tail {
        seek_to_tail(&mut files, lines)?;
    }
    let (sender, receiver) = mpsc::sync_channel(MAX_BACKLOG);
    let is_done = &AtomicBool::new(!query.follow);
    thread::scope(|scope| {
        // Opens new segments before they are removed, even while the sink blocks.
        scope.spawn(move || {
            let mut last = numbers.last().copied().unwrap_or(0);
            files.into_iter().try_for_each(|file| sender.send(file)).ok()?;
            let mut is_live = true;
            while is_live && !is_done.load(Ordering::Relaxed) {
                thread::sleep(POLL_INTERVAL);
                is_live = segments.is_live() && query.until.is_none_or(|until| now() < until);
                let new: Vec<u64> = segments.list().into_iter().filter(|number| *number > last).collect();
                last = new.last().copied().unwrap_or(last);
                new.into_iter().filter_map(open).try_for_each(|file| sender.send(file)).ok()?;
            }
            Some(())
        });
        let result = copy_files(receiver, query, sink);
        is_done.store(true, Ordering::Relaxed);
        result
    })
}

fn copy_files(files: Receiver<File>, query: &Query, sink: &mut impl Sink) -> io::Result<()> {
    let mut next = files.recv().ok();
    let mut is_line_start = [true; 2];
    while let Some(file) = next.take() {
        let (mut reader, mut line) = (BufReader::with_capacity(BLOCK_BYTES, file), Vec::new());
        let mut is_complete = false;
        while !is_complete {
            // A file is complete once its successor exists, so that is checked before the last read.
            let received = files.recv_timeout(POLL_INTERVAL);
            is_complete = !matches!(received, Err(RecvTimeoutError::Timeout));
            next = received.ok();
            while reader.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
                if let Some(record) = Record::parse(&line).filter(|record| query.includes(record)) {
                    let is_start = &mut is_line_start[usize::from(record.is_stderr)];
                    if query.timestamps && *is_start {
                        sink.write(record.is_stderr, &[record.time.as_bytes(), b" ", record.text].concat())?;
                    } else {
                        sink.write(record.is_stderr, record.text)?;
                    }
                    *is_start = record.text.ends_with(b"\n");
                }
                line.clear();
            }
            sink.flush()?;
            if sys::poll([sink.descriptor()], 0)[0] & (libc::POLLHUP | libc::POLLERR) != 0 {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Drops files and seeks so that only the last `lines` records remain.
fn seek_to_tail(files: &mut Vec<File>, mut lines: usize) -> io::Result<()> {
    let mut block = vec![0; BLOCK_BYTES];
    for index in (0..files.len()).rev() {
        let size = files[index].metadata()?.len();
        for start in (0..size.div_ceil(BLOCK_BYTES as u64)).rev().map(|number| number * BLOCK_BYTES as u64) {
            let length = files[index].read_at(&mut block, start)?;
            for at in (0..length).rev().filter(|at| block[*at] == b'\n') {
                if lines == 0 {
                    files[index].seek(SeekFrom::Start(start + at as u64 + 1))?;
                    files.drain(..index);
                    return Ok(());
                }
                lines -= 1;
            }
        }
    }
    Ok(())
}

/// Standard output and standard error.
pub struct Console(io::BufWriter<io::Stdout>);

impl Default for Console {
    fn default() -> Self {
        Self(io::BufWriter::new(io::stdout()))
    }
}

impl Sink for Console {
    fn write(&mut self, is_stderr: bool, bytes: &[u8]) -> io::Result<()> {
        use io::Write as _;
        if is_stderr {
            self.flush().and_then(|()| io::stderr().write_all(bytes))
        } else {
            self.0.write_all(bytes)
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        io::Write::flush(&mut self.0)
    }

    fn descriptor(&self) -> RawFd {
        libc::STDOUT_FILENO
    }
}
