//! The error of the machine API: a message for the operator, and an HTTP status.

use std::fmt::{self, Display};

/// A failure on a machine or in the client.
#[derive(Clone, Debug)]
pub struct Error {
    /// The HTTP status; [`UNREACHABLE`] if the machine did not respond.
    pub status: u16,
    /// The operation, its object and the cause.
    pub message: String,
}

/// The status of a request without a response. It may have been carried out.
pub const UNREACHABLE: u16 = 502;

/// The result of an operation.
pub type Result<T = ()> = std::result::Result<T, Error>;

impl Error {
    /// An error with a status.
    pub fn new(status: u16, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }

    /// Appends the next step for the operator.
    #[must_use]
    pub fn hint(self, hint: &str) -> Self {
        Self { message: format!("{}; {hint}", self.message), ..self }
    }
}

impl Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl<E: Into<Box<dyn std::error::Error>>> From<E> for Error {
    fn from(error: E) -> Self {
        Self::new(500, proa_base::cli::chain(&*error.into()))
    }
}

/// Adds the operation or object to an error.
pub trait About<T> {
    /// Prefixes the message.
    ///
    /// # Errors
    /// The original error, with the prefix.
    fn about(self, subject: impl Display) -> Result<T>;
}

impl<T, E: Into<Error>> About<T> for std::result::Result<T, E> {
    fn about(self, subject: impl Display) -> Result<T> {
        self.map_err(Into::into)
            .map_err(|error: Error| Error::new(error.status, format!("{subject}: {error}")))
    }
}
