//! Requests that a machine forwards for a user. The user's role and name then apply instead of the machine's.
//!
//! Only machines can set the header. Requests name a machine ID, so a reassigned address never reaches the wrong
//! machine.

use http::{HeaderValue, Request};
use proa_base::percent;
use proa_key::Role;

use crate::tls::Guest;

/// The header, with the role and the percent-encoded name. It is accepted only from machines, so it can only
/// reduce a caller's permissions.
pub const HEADER: &str = "proa-on-behalf-of";

/// The user that a request is from or for.
#[derive(Clone, Debug)]
pub struct Principal {
    /// The role.
    pub role: Role,
    /// The name; empty at a local socket and without authentication.
    pub name: String,
}

impl Principal {
    /// The principal of a request; `None` if it has no valid one.
    pub fn of<B>(request: &Request<B>) -> Option<Self> {
        let role = *request.extensions().get::<Role>()?;
        let Some(header) = request.headers().get(HEADER).filter(|_| role == Role::Machine) else {
            let name = request.extensions().get::<Guest>().and_then(|guest| guest.name.clone());
            return Some(Self { role, name: name.unwrap_or_default() });
        };
        let (role, name) = header.to_str().ok()?.split_once(':')?;
        Some(Self { role: Role::of_certificate(role)?, name: percent::decode(name).ok()? })
    }

    /// The value of [`HEADER`].
    pub fn header(&self) -> HeaderValue {
        format!("{}:{}", self.role, percent::component(&self.name)).try_into().expect("it is printable ASCII")
    }
}
