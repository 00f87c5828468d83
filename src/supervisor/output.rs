//! Copying of a process's output, up to the last byte that it wrote before it exited.

use std::fs::{File, Permissions};
use std::io::{self, PipeWriter, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::thread::{self, JoinHandle};

use proa_system::process::readable;

/// The largest capacity of a pipe. More output after an exit comes from a background process.
const MAX_TRAILING_BYTES: usize = 1 << 20;

/// The read and write ends of a pipe that any user of a container can reopen, as `/dev/stdout` for example.
pub fn pipe() -> io::Result<(File, File)> {
    let (reader, writer) = io::pipe()?;
    let [reader, writer] = [OwnedFd::from(reader), writer.into()].map(File::from);
    reader.set_permissions(Permissions::from_mode(0o666))?;
    Ok((reader, writer))
}

/// A thread that copies output. Dropping it waits for the buffered output but not for the end of the
/// file, which a background process could delay indefinitely.
pub struct Relay(Option<(PipeWriter, JoinHandle<()>)>);

impl Relay {
    pub fn start(mut source: File, mut sink: impl FnMut(&[u8]) + Send + 'static) -> io::Result<Self> {
        let (dropped, guard) = io::pipe()?;
        let thread = thread::Builder::new().spawn(move || {
            let mut buffer = [0; 16 << 10];
            let mut copy = |source: &mut File| {
                let length = source.read(&mut buffer).ok().filter(|length| *length > 0)?;
                sink(&buffer[..length]);
                Some(length)
            };
            while readable(&[dropped.as_fd(), source.as_fd()], None) == Some(1) {
                if copy(&mut source).is_none() {
                    return;
                }
            }
            let mut trailing = 0;
            while trailing < MAX_TRAILING_BYTES
                && readable(&[source.as_fd(), dropped.as_fd()], None) == Some(0)
            {
                let Some(length) = copy(&mut source) else { return };
                trailing += length;
            }
        })?;
        Ok(Self(Some((guard, thread))))
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        if let Some((guard, thread)) = self.0.take() {
            drop(guard);
            let _ = thread.join();
        }
    }
}
