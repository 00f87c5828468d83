//! The error of the machine API: a message for the operator, and a code for programs.

use std::fmt::{self, Display};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A failure on a machine or in the client.
#[derive(Clone, Debug)]
pub struct Error {
    /// The kind of failure.
    pub code: Code,
    /// The operation, its object and the cause.
    pub message: String,
}

/// The kind of an [`Error`]. A response has its name in the field `reason`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Code {
    /// The request is malformed.
    Invalid,
    /// A password or token is wrong or missing.
    Unauthenticated,
    /// The caller's role does not allow the request.
    Denied,
    /// The object does not exist.
    NotFound,
    /// The machine has no such route. That says nothing about the object.
    UnknownRoute,
    /// The route has no such method.
    WrongMethod,
    /// The current state does not allow the request.
    Conflict,
    /// The body has another media type.
    WrongType,
    /// Another program holds a lock on the object.
    Locked,
    /// Any other failure.
    Failed,
    /// There was no response. The request may have been carried out.
    Unreachable,
    /// A daemon that the request needs does not respond.
    Unavailable,
    /// The disk is full.
    NoSpace,
}

/// Each code with its HTTP status. The first code of a status stands for a response without a `reason`.
const STATUSES: [(Code, u16); 13] = [
    (Code::Invalid, 400),
    (Code::Unauthenticated, 401),
    (Code::Denied, 403),
    (Code::NotFound, 404),
    (Code::UnknownRoute, 404),
    (Code::WrongMethod, 405),
    (Code::Conflict, 409),
    (Code::WrongType, 415),
    (Code::Locked, 423),
    (Code::Failed, 500),
    (Code::Unreachable, 502),
    (Code::Unavailable, 503),
    (Code::NoSpace, 507),
];

impl Code {
    /// Its HTTP status.
    pub fn status(self) -> u16 {
        STATUSES.iter().find(|(code, _)| *code == self).map_or(500, |(_, status)| *status)
    }

    /// The code for an HTTP status.
    pub fn of_status(status: u16) -> Self {
        STATUSES.iter().find(|(_, other)| *other == status).map_or(Self::Failed, |(code, _)| *code)
    }
}

/// The result of an operation.
pub type Result<T = ()> = std::result::Result<T, Error>;

impl Error {
    /// An error with a code.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    /// The error in a response of proad, or of a daemon behind it.
    pub fn of_response(status: u16, body: &[u8]) -> Self {
        let (json, text) =
            (serde_json::from_slice::<Value>(body).unwrap_or_default(), String::from_utf8_lossy(body));
        let error = &json["error"];
        let message = error["message"].as_str().or(error.as_str()).unwrap_or(text.trim());
        // fleetd, and proad of version 0.2, send no reason.
        let implied =
            if message.starts_with("no such route") { Code::UnknownRoute } else { Code::of_status(status) };
        Self::new(Code::deserialize(&error["reason"]).unwrap_or(implied), message)
    }

    /// The body of its response, in the format of fleet's API.
    pub fn body(&self) -> Value {
        json!({"error": {"code": self.code.status(), "message": self.message, "reason": self.code}})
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
        Self::new(Code::Failed, proa_base::cli::chain(&*error.into()))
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
        self.map_err(Into::into).map_err(|error: Error| Error::new(error.code, format!("{subject}: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_survives_a_response() {
        for (code, status) in STATUSES {
            let error = Error::of_response(status, Error::new(code, "text").body().to_string().as_bytes());
            assert_eq!((error.code, error.message.as_str()), (code, "text"));
        }
    }

    #[test]
    fn an_unknown_route_of_the_last_release_is_not_a_missing_object() {
        let body = br#"{"error": {"code": 404, "message": "no such route: GET /v1/data-disks"}}"#;
        assert_eq!(Error::of_response(404, body).code, Code::UnknownRoute);
    }

    #[test]
    fn the_status_decides_without_a_known_reason() {
        #[rustfmt::skip]
        let rows = [
            ("fleetd",        404, r#"{"error": {"code": 404, "message": "text"}}"#,     Code::NotFound),
            ("omahad",        409, r#"{"error": "text"}"#,                               Code::Conflict),
            ("a proxy",       429, "text\n",                                             Code::Failed),
            ("a later proad", 403, r#"{"error": {"reason": "new", "message": "text"}}"#, Code::Denied),
        ];
        for (name, status, body, want) in rows {
            let error = Error::of_response(status, body.as_bytes());
            assert_eq!((error.code, error.message.as_str()), (want, "text"), "{name}");
        }
    }
}
