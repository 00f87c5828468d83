//! What a connection's handshake says about its client, and what follows from that for each request.

use std::sync::Arc;

use proa_etcd_api::EtcdError;
use proa_etcd_api::command::{Requester, command::Op};
use proa_etcd_store::auth::ROOT;
use proa_etcd_store::{AuthState, Bounds};
use proa_key::Role;

use super::app_quota::{AppQuota, Reservation, Share};
use super::audit::Actor;
use super::stack_quota::{Admission, StackQuotas};
use crate::reservations::{App, Reservations};

/// The source of a connection's [`Bounds`].
#[derive(Clone)]
pub enum Restriction {
    /// They never change.
    Fixed(Arc<Bounds>),
    /// They follow the stacks' reservations.
    App(Arc<Reservations>, App),
}

/// The client of one connection. The default is an anonymous client of a port that no key protects.
#[derive(Clone, Default)]
pub struct Connection {
    /// The role that the cluster key gives it.
    pub role: Option<Role>,
    /// The name in its certificate.
    pub name: Option<String>,
    /// The keys that it is restricted to, whichever etcd user it logs in as.
    pub restriction: Option<Restriction>,
    /// The share of the store that it may fill.
    pub quota: Option<Arc<AppQuota>>,
    /// Its stack, if it is a replica.
    pub stack: Option<(String, Arc<StackQuotas>)>,
}

/// The space for one write in the quotas that apply to it.
pub struct Reserved<'a> {
    apps: Option<Reservation<'a>>,
    _stack: Option<Admission>,
}

impl Reserved<'_> {
    /// Ends the reservation with the result of its proposal.
    pub fn end<T>(self, result: &Result<T, EtcdError>) {
        if let Some(reservation) = self.apps {
            reservation.end(result);
        }
    }
}

impl Connection {
    /// Reserves space for `op`.
    ///
    /// # Errors
    /// As [`StackQuotas::admit`] and [`AppQuota::reserve`].
    pub async fn reserve(&self, op: &Op) -> Result<Reserved<'_>, EtcdError> {
        let admission = match &self.stack {
            Some((stack, quotas)) => quotas.admit(stack, op).await?,
            None => None,
        };
        let is_heavy_writer = admission.as_ref().is_some_and(|it| it.is_heavy_writer);
        let apps = match (&self.stack, &self.quota) {
            (Some((_, quotas)), _) if is_heavy_writer => quotas.apps.reserve(op, Share::HeavyWriter).await?,
            (_, Some(quota)) => quota.reserve(op, Share::Apps).await?,
            (_, None) => None,
        };
        Ok(Reserved { apps, _stack: admission })
    }

    /// Names the client's stack in a proposal, which is then charged to it.
    pub fn attribute(&self, by: Requester) -> Requester {
        Requester { stack: self.stack.as_ref().map(|(stack, _)| stack.clone()).unwrap_or_default(), ..by }
    }

    /// The name of an identity: the certificate of an operator, a viewer or an app.
    fn identity(&self) -> Option<&str> {
        self.name.as_deref().filter(|_| self.role.is_some_and(Role::is_user))
    }

    /// Whether the client has proven with a certificate that it may do everything.
    pub fn is_root(&self) -> bool {
        self.name.is_some() && self.role.is_some_and(Role::is_root)
    }

    /// The etcd user of requests without a token, if the cluster key decides that.
    ///
    /// A viewer or an app is the etcd user of the same name if there is one. Otherwise only its role
    /// restricts it, through [`Self::restriction`].
    pub fn implied_user(&self, auth: &AuthState) -> Option<Requester> {
        let user = match self.identity() {
            _ if self.is_root() => ROOT,
            Some(name) if auth.roles_of(name).is_some() => name,
            Some(_) => ROOT,
            None => return None,
        };
        Some(Requester { user: user.to_owned(), auth_revision: auth.revision(), ..Requester::default() })
    }

    /// The caller of a request of the etcd user `login`, which is empty without one.
    pub fn actor<'a>(&'a self, login: &'a str) -> Actor<'a> {
        let name = self.name.as_deref().unwrap_or_default();
        let user = match (self.identity(), self.role) {
            (Some(identity), _) => identity,
            (None, Some(Role::Machine)) if login.is_empty() || login == ROOT => name,
            (None, None) if login.is_empty() => name,
            (None, _) => login,
        };
        let without_key = if user.is_empty() { "anonymous" } else { "user" };
        Actor { user, role: self.role.map_or(without_key, Role::as_str) }
    }

    /// Whether changes of data are logged: those of users, not those of machines or anonymous clients.
    pub fn is_audited(&self, login: &str) -> bool {
        match self.role {
            Some(Role::Machine) => !login.is_empty() && login != ROOT,
            Some(Role::Program) => !login.is_empty(),
            Some(Role::Operator | Role::Viewer | Role::Deployer | Role::ProjectViewer | Role::App) => true,
            None => !login.is_empty() || self.name.is_some(),
        }
    }

    /// Whether changes of members, users and alarms are logged: unless nobody is authenticated at all.
    pub fn is_administration_audited(&self, login: &str) -> bool {
        self.role.is_some() || self.is_audited(login)
    }
}
