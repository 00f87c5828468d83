//! The errors of the volume executor.

use std::{io, path::Path};

use proa_volume_model::marker::Refusal;

/// The result of a change to data.
pub type Result<T = ()> = std::result::Result<T, Error>;

/// A failure. The data is unchanged, or the change continues when it is repeated.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A system call failed during the given operation.
    #[error("cannot {0}")]
    Io(String, #[source] io::Error),
    /// A program failed with the given message.
    #[error("{0} failed: {1}")]
    Program(String, String),
    /// The copy must not be used.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A configured file system is absent.
    #[error("{0} is not mounted; attach its disk, or remove it from /etc/fstab or the mount units")]
    Unmounted(String),
    /// An external volume is absent.
    #[error("external volume {0} does not exist on this machine; create it with `docker volume create {0}`")]
    NoVolume(String),
    /// A container can write to the data.
    #[error("{0} is in use by {1}; stop that first")]
    InUse(String, String),
    /// The operation has ended.
    #[error("the operation is no longer in progress")]
    Ended,
    /// The request cannot be carried out, for the given reason.
    #[error("{0}")]
    Invalid(String),
}

impl Error {
    pub(crate) fn io(operation: &str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io(operation.to_owned(), source)
    }

    pub(crate) fn file(verb: &str, path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io(format!("{verb} {}", path.as_ref().display()), source)
    }

    /// Whether the data still exists, so that a container should wait for it instead of failing.
    pub fn is_temporary(&self) -> bool {
        matches!(
            self,
            Self::Unmounted(_)
                | Self::Refused(Refusal::Locked(_) | Refusal::Old(_) | Refusal::DiskMissing(_))
        )
    }
}
