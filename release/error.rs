//! What can keep a release from being made.

use std::{io, path::PathBuf};

/// Why a command gave up.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file could not be read or written.
    #[error("{doing} {}", path.display())]
    File {
        /// What was being done with it.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// What the system said.
        #[source]
        source: io::Error,
    },
    /// A file does not hold what it should.
    #[error("{}: {wrong}", path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// What is wrong with it, and what would be right.
        wrong: String,
    },
    /// Something would be lost that cannot be made again.
    #[error("{} already exists, and keys are never overwritten; choose another directory or move it away", .0.display())]
    KeyExists(PathBuf),
    /// `openssl` is not there or did not do it.
    #[error("openssl {command}: {words}; if openssl is missing, run `make setup`")]
    OpenSsl {
        /// Its subcommand.
        command: &'static str,
        /// What it or the system said.
        words: String,
    },
    /// An argument that cannot be used.
    #[error("{0}")]
    Argument(String),
    /// The library refused to make or use a key.
    #[error("{what}: {words}")]
    Key {
        /// What was being done.
        what: &'static str,
        /// The library's own words.
        words: String,
    },
    /// What was made is wrong. Nothing was written.
    #[error(
        "internal error: the payload does not reproduce the new image: {0}; nothing was written, \
         please report this bug"
    )]
    Unsound(String),
    /// A script or a program has failed, and has printed why.
    #[error("{} failed with {}", .0.display(), .1)]
    Program(PathBuf, std::process::ExitStatus),
    /// A rebuilt release does not work.
    #[error("{version} was not published and is kept in {}, because its check in QEMU failed", directory.display())]
    Check {
        /// The release.
        version: String,
        /// The directory of its files.
        directory: PathBuf,
        /// The failed step.
        source: Box<Error>,
    },
    /// The compressor failed, which it does only without memory.
    #[error("compressing")]
    Compress(#[source] io::Error),
}

/// Makes an [`Error::File`] of an error of the system.
pub fn file(doing: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Error {
    let path = path.into();
    move |source| Error::File { doing, path, source }
}

/// An [`Error::Content`].
pub fn content(path: impl Into<PathBuf>, wrong: impl ToString) -> Error {
    Error::Content { path: path.into(), wrong: wrong.to_string() }
}
