//! The errors of the image store.

use std::{io, path::Path};

/// A failure.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A system call failed during the given operation.
    #[error("cannot {0}")]
    Io(String, #[source] io::Error),
    /// An image cannot be built, loaded or fetched.
    #[error("{0}")]
    Image(String),
    /// podman has failed.
    #[error(transparent)]
    Podman(#[from] proa_podman_executor::Error),
}

impl Error {
    pub(crate) fn io(operation: &str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io(operation.to_owned(), source)
    }

    pub(crate) fn file(verb: &str, path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io(format!("{verb} {}", path.as_ref().display()), source)
    }

    pub(crate) fn invalid(path: impl AsRef<Path>, reason: impl std::fmt::Display) -> Self {
        Self::Image(format!("cannot use {}: {reason}", path.as_ref().display()))
    }
}
