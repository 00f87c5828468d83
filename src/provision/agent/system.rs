//! Child processes, mounts, state files and console messages.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use proa_base::cmdline::{self, Word};
use proa_boot::console;
use proa_config::redact::redact;
use proa_system::command::{self, WORK_TIMEOUT};
use serde::{Serialize, de::DeserializeOwned};

use crate::Result;

/// Adds the operation or object to an error.
pub trait About<T> {
    fn about(self, subject: impl Display) -> Result<T>;
}

impl<T, E: Display> About<T> for std::result::Result<T, E> {
    fn about(self, subject: impl Display) -> Result<T> {
        self.map_err(|error| format!("{subject}: {error}"))
    }
}

/// Writes a line to the journal and to every console, whatever the kernel's log level is.
pub fn say(message: impl Display) {
    let line = redact(&message.to_string()).replace(char::is_control, " ");
    let _ = writeln!(io::stderr(), "{line}");
    console::active().iter().for_each(|name| console::write(name, &format!("provision: {line}\n")));
}

/// The output of a command that must succeed.
pub fn run(words: &[&str]) -> Result<String> {
    run_with_input(words, "")
}

pub fn run_with_input(words: &[&str], input: &str) -> Result<String> {
    let output = command::pipe(Command::new(words[0]).args(&words[1..]), input.as_bytes(), WORK_TIMEOUT);
    Ok(String::from_utf8_lossy(&output.about(words.join(" "))?).into_owned())
}

pub fn systemctl(arguments: &[&str]) -> Result {
    run(&[&["systemctl"], arguments].concat()).map(drop)
}

/// Polls `probe` until it has a value or the timeout expires.
pub fn wait_for<T>(timeout: Duration, mut probe: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + timeout;
    loop {
        match probe() {
            None if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(100)),
            value => return value,
        }
    }
}

/// A file's text; empty if it cannot be read.
pub fn read_text(path: impl AsRef<Path>) -> String {
    proa_base::text::decode_any(&fs::read(path).unwrap_or_default())
}

/// A file's content; `None` if it does not exist.
pub fn read_limited(path: &Path, max_bytes: usize) -> Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    // A FIFO must not block the reader.
    let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path);
    match file.and_then(|file| file.take(max_bytes as u64 + 1).read_to_end(&mut bytes)) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Ok(None)
        }
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
        Ok(count) if count > max_bytes => Err(format!("{} is larger than {max_bytes} bytes", path.display())),
        Ok(_) => Ok(Some(bytes)),
    }
}

pub fn load<T: DeserializeOwned>(path: impl AsRef<Path>) -> Result<Option<T>> {
    let path = path.as_ref();
    let bytes = read_limited(path, u32::MAX as usize)?;
    bytes.map(|bytes| serde_json::from_slice(&bytes)).transpose().about(path.display())
}

/// Writes JSON atomically and durably, readable only by root.
pub fn save(path: &str, value: &impl Serialize) -> Result {
    let bytes = serde_json::to_vec(value).about(path)?;
    proa_base::file::replace_secret(path.as_ref(), &bytes).about(format!("cannot write {path}"))
}

pub fn remove(path: &str) -> Result {
    proa_boot::config_trial::write_file("/".as_ref(), path, None).map_err(|error| error.to_string())
}

pub fn sync() {
    // SAFETY: the call has no arguments.
    unsafe { libc::sync() }
}

pub fn command_line() -> Vec<Word> {
    cmdline::parse(&read_text("/proc/cmdline"))
}

/// A path in a temporary directory that only root can enter.
pub fn scratch(name: &str) -> Result<PathBuf> {
    let directory = "/run/proa/provision";
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory).about(directory)?;
    Ok(Path::new(directory).join(name))
}

/// Temporary mounts, which are unmounted in reverse order when this is dropped.
#[derive(Default)]
pub struct Mounts(Vec<String>);

impl Mounts {
    pub fn add(&mut self, device: &str, path: &Path, format: &str, options: &str) -> Result {
        let path = path.display().to_string();
        fs::create_dir_all(&path).about(&path)?;
        // An interrupted attempt may have left the mount, or its unit.
        if !read_text("/proc/self/mounts").contains(&format!("{device} {path} ")) {
            run(&["mount", "-t", format, "-o", options, device, &path])?;
        }
        self.0.push(path);
        Ok(())
    }
}

impl Drop for Mounts {
    fn drop(&mut self) {
        self.0.iter().rev().filter_map(|path| run(&["umount", path]).err()).for_each(say);
    }
}
