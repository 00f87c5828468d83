//! A route of the machine API: the role that it requires, and the types of its request and its response.
//!
//! Authorization, the audit log, the server, the client and the access test all use these declarations.

use std::marker::PhantomData;

use proa_key::Role;
use serde::Serialize;

/// The header with the ID of the machine that a request is for. Any other machine forwards the request.
pub const TARGET_HEADER: &str = "proa-machine";

/// The callers that may use a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Viewers and operators. The route changes nothing and returns no file or secret.
    Viewer,
    /// Like [`Self::Viewer`], and also the roles that are limited to projects. The handler returns only their part.
    Project,
    /// Operators. Each request is written to the audit log, except periodic messages between machines.
    Operator,
    /// Like [`Self::Operator`], and also deployers. The handler checks that the object is in their projects.
    Deployer,
    /// Like [`Self::Operator`], and also viewers and deployers. The object is the caller's own identity.
    Holder,
    /// The API of another daemon, which keeps its own audit log. Viewers may use `GET`.
    Delegated,
    /// Like [`Self::Delegated`], for a daemon that limits requests to the caller's projects.
    DelegatedProject,
}

impl Access {
    /// Whether a caller with this role may send this method.
    pub fn allows(self, role: Role, method: &str) -> bool {
        let (reads, is_deployer) = (method == "GET", role == Role::Deployer);
        match self {
            Self::Viewer => role.may_ask(false),
            Self::Project | Self::Holder => role.may_ask(false) || role.has_projects(),
            Self::Operator => role.is_root(),
            Self::Deployer => role.is_root() || is_deployer,
            Self::Delegated => role.may_ask(!reads),
            Self::DelegatedProject => role.may_ask(!reads) || is_deployer || (role.has_projects() && reads),
        }
    }

    /// Whether proad writes its requests to the audit log.
    pub fn is_audited(self) -> bool {
        matches!(self, Self::Operator | Self::Deployer | Self::Holder)
    }
}

/// The part of a route that does not depend on its types.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Definition {
    /// Its method, or `*` for any.
    pub method: &'static str,
    /// Its path. One that ends in `/` is a prefix.
    pub path: &'static str,
    /// Its callers.
    pub access: Access,
    /// Its name in the audit log.
    pub operation: &'static str,
}

/// A route with the types of its bodies: `()`, [`Json`] or [`Stream`].
pub struct Route<Request, Response>(pub Definition, pub PhantomData<fn(Request) -> Response>);

impl<Request, Response> Clone for Route<Request, Response> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<Request, Response> Copy for Route<Request, Response> {}

/// A body with a `T` in JSON.
pub struct Json<T>(PhantomData<T>);

/// A body that is not read into memory, such as a file or the frames of `fleetctl exec`.
pub struct Stream;

/// A request body that a client sends as JSON.
pub trait Payload {
    /// Its content.
    type Value: Serialize;
}

impl Payload for () {
    type Value = ();
}

impl<T: Serialize> Payload for Json<T> {
    type Value = T;
}

/// Declares a constant for each [`Route`], and `TABLE` with their definitions.
#[macro_export]
macro_rules! routes {
    ($($name:ident $method:literal $path:literal $access:ident $operation:literal $request:ty => $response:ty,)*) => {
        $(
            #[doc = concat!("`", $method, " ", $path, "`: ", $operation, ".")]
            pub const $name: $crate::route::Route<$request, $response> = $crate::route::Route(
                $crate::route::Definition {
                    method: $method,
                    path: $path,
                    access: $crate::route::Access::$access,
                    operation: $operation,
                },
                ::std::marker::PhantomData,
            );
        )*

        /// The routes that this module declares.
        pub const TABLE: &[$crate::route::Definition] = &[$($name.0),*];
    };
}

/// The route of a request, and the rest of the path after a prefix.
pub fn find<'a>(
    routes: impl Iterator<Item = Definition>,
    method: &str,
    path: &'a str,
) -> Option<(Definition, &'a str)> {
    routes.filter(|route| route.method == "*" || route.method == method).find_map(|route| {
        let rest = path.strip_prefix(route.path)?;
        (rest.is_empty() || route.path.ends_with('/')).then_some((route, rest))
    })
}
