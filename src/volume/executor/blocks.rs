//! Block-level synchronization of large files, for the final pass of a move.
//!
//! rsync reads a changed file three times, mostly one side after the other, to find data that has shifted. Databases
//! write in place, so here both machines read the file once, at the same time.
//!
//! The receiver sends a `Request` and gets a `Header`, each as a line of JSON. It then streams a hash for every
//! block. The sender responds to each with `SAME`, or with `CHANGED` and the block.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::SystemTime;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use twox_hash::XxHash3_128;

use crate::{Error, Result};

/// rsync compares a smaller file in less time than another connection takes.
pub(crate) const MIN_FILE_BYTES: u64 = 64 << 20;
/// The size that rsync chooses for 1 GiB.
const BLOCK_BYTES: usize = 32 << 10;
const SAME: u8 = 0;
const CHANGED: u8 = 1;

#[derive(Serialize, Deserialize)]
struct Request {
    root: PathBuf,
    /// The file's path below the root; empty if the root is the file.
    name: OsString,
    /// Random, so that a collision does not repeat.
    seed: u64,
}

#[derive(Serialize, Deserialize)]
struct Header {
    size_bytes: u64,
    modified: SystemTime,
}

impl Header {
    /// The offset and length of each block.
    fn blocks(&self) -> impl Iterator<Item = (u64, usize)> {
        let offsets = (0..self.size_bytes).step_by(BLOCK_BYTES);
        offsets.map(|offset| (offset, BLOCK_BYTES.min((self.size_bytes - offset) as usize)))
    }
}

fn write_line(output: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
    writeln!(output, "{}", serde_json::to_string(value)?)?;
    output.flush()
}

fn read_line<T: DeserializeOwned>(input: &mut impl BufRead) -> io::Result<T> {
    const MAX_BYTES: u64 = 64 << 10;
    let mut line = String::new();
    input.take(MAX_BYTES).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

fn read_array<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes).map(|()| bytes)
}

fn hash(seed: u64, block: &[u8]) -> [u8; 16] {
    XxHash3_128::oneshot_with_seed(seed, block).to_le_bytes()
}

/// Serves one request on the standard streams.
///
/// # Errors
/// The request does not name a regular file, or the receiver has disconnected.
pub fn serve() -> Result {
    send(io::stdin().lock(), BufWriter::new(io::stdout().lock())).map_err(Error::io("send changed blocks"))
}

fn send(mut input: impl BufRead, mut output: impl Write) -> io::Result<()> {
    let Request { root, name, seed } = read_line(&mut input)?;
    let mut path = root.canonicalize()?;
    path.extend(Path::new(&name));
    // The data may contain links to the machine's own files.
    if path.canonicalize()? != path || !path.is_file() {
        return Err(io::Error::other(format!("{} is not a regular file", path.display())));
    }
    let (file, mut buffer) = (File::open(path)?, vec![0; BLOCK_BYTES]);
    let metadata = file.metadata()?;
    let header = Header { size_bytes: metadata.len(), modified: metadata.modified()? };
    write_line(&mut output, &header)?;
    for (offset, length) in header.blocks() {
        let block = &mut buffer[..length];
        file.read_exact_at(block, offset)?;
        if hash(seed, block) == read_array(&mut input)? {
            output.write_all(&[SAME])?;
        } else {
            output.write_all(&[CHANGED])?;
            output.write_all(block)?;
        }
    }
    output.flush()
}

/// Gives the file `copy` the content and the modification time of `name` below `root`, on the machine where `sender`
/// runs [`serve`]. Nothing may write to either. `check` precedes each write. After an error, the content is undefined.
pub(crate) fn pull(
    mut sender: Command,
    (root, name): (&Path, &Path),
    copy: &Path,
    check: impl Fn() -> Result,
) -> io::Result<()> {
    let seed = u64::from_le_bytes(proa_base::random::random()?);
    let (request, file) = (
        Request { root: root.into(), name: name.into(), seed },
        File::options().read(true).write(true).open(copy)?,
    );
    let mut child = sender.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let (input, output) = child.stdout.take().zip(child.stdin.take()).expect("both are piped");
    let result = receive(&request, &file, BufReader::new(input), BufWriter::new(output), check);
    let _ = child.kill();
    child.wait().and(result)
}

fn receive(
    request: &Request,
    file: &File,
    mut input: impl BufRead,
    mut output: impl Write + Send,
    check: impl Fn() -> Result,
) -> io::Result<()> {
    write_line(&mut output, request)?;
    let header: &Header = &read_line(&mut input)?;
    file.set_len(header.size_bytes)?;
    // Each half owns its stream. A failure closes it, which ends the sender and with it the other half.
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let mut buffer = vec![0; BLOCK_BYTES];
            for (offset, length) in header.blocks() {
                file.read_exact_at(&mut buffer[..length], offset)?;
                output.write_all(&hash(request.seed, &buffer[..length]))?;
            }
            output.flush()
        });
        patch(file, header, input, check)
    })
}

fn patch(file: &File, header: &Header, mut input: impl Read, check: impl Fn() -> Result) -> io::Result<()> {
    let mut buffer = vec![0; BLOCK_BYTES];
    for (offset, length) in header.blocks() {
        match read_array(&mut input)? {
            [SAME] => continue,
            [CHANGED] => input.read_exact(&mut buffer[..length])?,
            _ => return Err(io::ErrorKind::InvalidData.into()),
        }
        check().map_err(io::Error::other)?;
        file.write_all_at(&buffer[..length], offset)?;
    }
    file.set_modified(header.modified)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::{cell::Cell, fs};

    use super::*;

    /// Updates `copy` from `name` over a connection that breaks after `limit` bytes. Returns the blocks written.
    fn synchronize(root: &Path, name: &str, limit: u64) -> io::Result<usize> {
        let (request, writes) = (Request { root: root.into(), name: name.into(), seed: 7 }, Cell::new(0));
        let (hashes, blocks) = (io::pipe()?, io::pipe()?);
        std::thread::spawn(move || send(BufReader::new(hashes.0), blocks.1));
        let file = File::options().read(true).write(true).open(root.join("copy"))?;
        let count = || {
            writes.update(|it| it + 1);
            Ok(())
        };
        receive(&request, &file, BufReader::new(blocks.0.take(limit)), hashes.1, count).map(|()| writes.get())
    }

    #[test]
    fn only_changed_blocks_are_written() {
        // Each character stands for half a block.
        let cases = [
            ("unchanged", "aabbc", "aabbc", 0),
            ("first and last block", "aabbc", "axbbx", 2),
            ("grown", "aab", "aabbc", 2),
            ("grown by a hole", "aa", "aa\0\0b", 1),
            ("truncated", "aabbc", "aab", 0),
            ("emptied", "aa", "", 0),
            ("zeroed", "aabb", "aa\0\0", 1),
        ];
        for (name, old, new, want) in cases {
            let root = tempfile::tempdir().unwrap();
            let paths = [("copy", old), ("data", new)].map(|(name, text)| {
                let path = root.path().join(name);
                fs::write(&path, Vec::from_iter(text.bytes().flat_map(|it| [it; BLOCK_BYTES / 2]))).unwrap();
                path
            });
            File::open(&paths[1]).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
            assert_eq!(synchronize(root.path(), "data", u64::MAX).unwrap(), want, "{name}");
            let [copy, data] =
                paths.map(|it| (it.metadata().unwrap().modified().unwrap(), fs::read(it).unwrap()));
            assert!(copy == data, "{name}");
        }
    }

    #[test]
    fn a_broken_connection_and_anything_but_a_regular_file_are_errors() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        fs::write(root.join("copy"), "").unwrap();
        // Its hashes exceed the pipe's buffer, so a receiver that did not stop the sender would hang.
        File::create(root.join("data")).unwrap().write_all_at(b"x", 4 << 30).unwrap();
        std::os::unix::fs::symlink(".", root.join("link")).unwrap();
        for (name, limit) in
            [("data", 0), ("data", 200), ("link/copy", u64::MAX), ("", u64::MAX), ("gone", u64::MAX)]
        {
            assert!(synchronize(root, name, limit).is_err(), "{name} {limit}");
        }
    }
}
