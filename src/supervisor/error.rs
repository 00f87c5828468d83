//! The errors of `fleet-container`.

use std::{io, path::Path, path::PathBuf};

use proa_fleet_model::runtime::{arguments::MissingNeighbor, process::UnknownName, variables::BadVariable};

/// A failure. No variant contains a confidential value.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A system call failed during the given operation.
    #[error("cannot {0}")]
    Io(String, #[source] io::Error),
    /// A file has invalid content.
    #[error("cannot use {path}: {1}", path = .0.display())]
    Invalid(PathBuf, String),
    /// podman could not pull the image, and has logged why.
    #[error("cannot pull image {0}")]
    Pull(String),
    /// The image is absent and may not be pulled.
    #[error("image {0} is not on this machine and pull_policy is never; load the image or change the policy")]
    NoImage(String),
    /// An image of the cluster cannot be built, loaded or fetched.
    #[error(transparent)]
    Image(#[from] proa_image_store::Error),
    /// Data is unavailable.
    #[error(transparent)]
    Volume(#[from] proa_volume_executor::Error),
    /// The unit has no container.
    #[error("unit {0} has no running container")]
    NoContainer(String),
    /// The unit has several containers.
    #[error("unit {0} runs {1} containers; exec requires a unit with exactly one")]
    ManyContainers(String, usize),
    /// Container storage is unusable.
    #[error(transparent)]
    Engine(#[from] proa_podman_executor::Error),
    /// The service network is unavailable.
    #[error(transparent)]
    Network(#[from] proa_network_client::Error),
    /// A variable or label is invalid.
    #[error(transparent)]
    Variable(#[from] BadVariable),
    /// A required service is absent.
    #[error(transparent)]
    Neighbor(#[from] MissingNeighbor),
    /// The user is unknown.
    #[error(transparent)]
    User(#[from] UnknownName),
}

impl Error {
    pub(crate) fn io(operation: &str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io(operation.to_owned(), source)
    }

    pub(crate) fn file(verb: &str, path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io(format!("{verb} {}", path.as_ref().display()), source)
    }

    pub(crate) fn invalid(path: impl AsRef<Path>, reason: impl ToString) -> Self {
        Self::Invalid(path.as_ref().to_owned(), reason.to_string())
    }
}
