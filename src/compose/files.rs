//! Access to the client's files, and lexical operations on paths.

use std::io;

use proa_fleet_model::service::container::Permissions;

use crate::diagnostic::{Position, Report, Result};

/// The path that stands for standard input.
pub const STDIN: &str = "-";
/// The limit for a Compose file or an env file. Large real ones have 50 KiB.
const MAX_FILE_BYTES: usize = 1 << 20;
/// The limit for reads of such files, which ends an `include` tree that doubles at each level.
const MAX_READS: usize = 2_000;

/// A read-only file system. Paths are absolute, and symbolic links are followed.
pub trait Files {
    /// The first `max_bytes` of a file or of [`STDIN`].
    ///
    /// # Errors
    /// The operating system's.
    fn read(&self, path: &str, max_bytes: usize) -> io::Result<Vec<u8>>;

    /// The type and permissions of a file.
    ///
    /// # Errors
    /// The operating system's.
    fn metadata(&self, path: &str) -> io::Result<Metadata>;

    /// The names in a directory, in any order.
    ///
    /// # Errors
    /// The operating system's.
    fn list(&self, path: &str) -> io::Result<Vec<String>>;

    /// The path with all symbolic links resolved.
    ///
    /// # Errors
    /// The operating system's.
    fn canonicalize(&self, path: &str) -> io::Result<String>;
}

/// The attributes of a file.
#[derive(Clone, Copy, Debug)]
pub struct Metadata {
    /// The file's type.
    pub kind: FileKind,
    /// Its owner and mode.
    pub permissions: Permissions,
}

/// The type of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// A regular file.
    Regular,
    /// A directory.
    Directory,
    /// A socket, pipe or device.
    Special,
}

/// The decoded text of a file, with LF line endings.
pub(crate) struct Source {
    pub text: String,
    pub start: Position,
}

/// Reads a project's text files within the limits.
pub(crate) struct Reader<'a> {
    files: &'a dyn Files,
    working_directory: &'a str,
    reads: usize,
    pub report: Report,
}

impl<'a> Reader<'a> {
    pub fn new(files: &'a dyn Files, working_directory: &'a str) -> Self {
        Self { files, working_directory, reads: 0, report: Report::default() }
    }

    pub fn kind(&self, path: &str) -> Option<FileKind> {
        self.files.metadata(path).ok().map(|metadata| metadata.kind)
    }

    /// Reads the file that is named at `reference`. `what` describes it in messages.
    pub fn read(&mut self, what: &str, path: &str, reference: &Position) -> Result<Source> {
        let name = match path {
            STDIN => "<stdin>",
            _ => below(self.working_directory, path).filter(|name| !name.is_empty()).unwrap_or(path),
        };
        let fail = |cause: String| reference.diagnostic(format!("cannot read {what} {name}: {cause}"));
        self.reads += 1;
        if self.reads > MAX_READS {
            return Err(fail(format!("the project refers to more than {MAX_READS} files")));
        }
        let bytes = self.files.read(path, MAX_FILE_BYTES + 1).map_err(|error| fail(error.to_string()))?;
        if bytes.len() > MAX_FILE_BYTES {
            return Err(fail(format!("the file is larger than {} MiB", MAX_FILE_BYTES >> 20)));
        }
        let start = Position { file: name.into(), line: 1, column: 0 };
        // Parsed text takes several times its size.
        self.report.charge(&start, bytes.len() * 8)?;
        let text = proa_base::text::decode(&bytes).map_err(|error| {
            let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
            start.on_line(line).diagnostic("invalid UTF-8; save the file as UTF-8")
        })?;
        if text.contains('\0') {
            return Err(start.diagnostic("the file contains NUL characters; save it as UTF-8"));
        }
        Ok(Source { text: text.replace("\r\n", "\n").replace('\r', "\n"), start })
    }
}

/// `path` without `.`, resolvable `..`, and repeated or trailing slashes.
pub(crate) fn clean(path: &str) -> String {
    let root = if path.starts_with('/') { "/" } else { "" };
    let mut parts = Vec::new();
    for part in path.split('/').filter(|part| !matches!(*part, "" | ".")) {
        if part == ".." && (root == "/" || parts.last().is_some_and(|last| *last != "..")) {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    if root.is_empty() && parts.is_empty() { ".".to_owned() } else { root.to_owned() + &parts.join("/") }
}

/// Resolves a relative path. An absolute one stays as it is written.
pub(crate) fn join(directory: &str, path: &str) -> String {
    if path.starts_with('/') { path.to_owned() } else { clean(&format!("{directory}/{path}")) }
}

pub(crate) fn parent(path: &str) -> String {
    join(path, "..")
}

/// `path` relative to `directory`, if it is that directory or inside it.
pub(crate) fn below<'a>(directory: &str, path: &'a str) -> Option<&'a str> {
    let rest = path.strip_prefix(directory.trim_end_matches('/'))?;
    if rest.is_empty() { Some(rest) } else { rest.strip_prefix('/') }
}

/// Whether `path` starts with a drive letter or is a UNC path.
pub(crate) fn is_windows_path(path: &str) -> bool {
    matches!(path.as_bytes(), [b'a'..=b'z' | b'A'..=b'Z', b':', b'/' | b'\\', ..] | [b'\\', b'\\', ..])
}
