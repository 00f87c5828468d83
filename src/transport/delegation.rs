//! Requests that a machine forwards for a user. The user's role and name then apply instead of the machine's.
//!
//! Only machines can set the header. Requests name a machine ID, so a reassigned address never reaches the wrong
//! machine.

use http::{HeaderValue, Request};
use proa_base::{percent, projects::Projects};
use proa_key::Role;

use crate::tls::Guest;

/// The header, with the role, the percent-encoded name and any projects. It is accepted only from machines, so it can only
/// reduce a caller's permissions.
pub const HEADER: &str = "proa-on-behalf-of";

/// The user that a request is from or for.
#[derive(Clone, Debug)]
pub struct Principal {
    /// The role.
    pub role: Role,
    /// The name; empty at a local socket and without authentication.
    pub name: String,
    /// The projects, exactly if the role is limited to some.
    pub projects: Option<Projects>,
}

impl Principal {
    /// The principal of a request; `None` if it has no valid one.
    pub fn of<B>(request: &Request<B>) -> Option<Self> {
        let role = *request.extensions().get::<Role>()?;
        let Some(header) = request.headers().get(HEADER).filter(|_| role == Role::Machine) else {
            let guest = request.extensions().get::<Guest>();
            let name = guest.and_then(|guest| guest.name.clone());
            return Self::new(role, name.unwrap_or_default(), guest.and_then(|guest| guest.projects.clone()));
        };
        let mut parts = header.to_str().ok()?.splitn(3, ':');
        let (role, name) = (Role::of_certificate(parts.next()?)?, percent::decode(parts.next()?).ok()?);
        Self::new(role, name, parts.next().map(str::parse).transpose().ok()?)
    }

    fn new(role: Role, name: String, projects: Option<Projects>) -> Option<Self> {
        (role.has_projects() == projects.is_some()).then_some(Self { role, name, projects })
    }

    /// The value of [`HEADER`].
    pub fn header(&self) -> HeaderValue {
        let projects = self.projects.as_ref().map(|it| format!(":{it}")).unwrap_or_default();
        format!("{}:{}{projects}", self.role, percent::component(&self.name))
            .try_into()
            .expect("it is printable ASCII")
    }
}
