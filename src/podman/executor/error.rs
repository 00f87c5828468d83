//! Why something about containers could not be done.

use std::{io, path::PathBuf};

/// What the person at `docker` is told.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The engine is not there.
    #[error("cannot start {program}")]
    Start {
        /// The program.
        program: &'static str,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// A file or folder could not be read or made.
    #[error("cannot {action} {}", path.display())]
    File {
        /// `make` and the like.
        action: &'static str,
        /// Which.
        path: PathBuf,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// The command cannot be carried out.
    #[error("{0}")]
    Invalid(String),
    /// The command line is malformed.
    #[error("{0}")]
    Usage(String),
    /// podman has failed, and has printed why.
    #[error("podman failed ({0})")]
    Podman(std::process::ExitStatus),
    /// The machine's words say something about registries that cannot be right.
    #[error(transparent)]
    Setting(#[from] proa_base::settings::BadSetting),
    /// A program has failed.
    #[error(transparent)]
    Program(#[from] io::Error),
    /// The API could not be served.
    #[error("cannot serve the Docker API")]
    Serve(#[source] io::Error),
}

impl Error {
    /// Tells what was to be done with a path.
    pub fn file(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::File { action, path, source }
    }
}
