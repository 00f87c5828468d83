//! Roles in a store that a cluster key protects: the services that each connection gets.
//!
//! Machines and operators may do everything. Others are restricted by the [`Bounds`] of their connection,
//! in addition to etcd's users and roles, and apps by a share of the quota.
//!
//! Local programs get the app role without an identity. They are recognized by the connection's loopback
//! destination.

use std::sync::Arc;

use proa_etcd_member::node::Node;
use proa_etcd_store::Bounds;
use proa_key::Role;
use proa_transport::tls::server::Caller;

use crate::auth::{AppQuota, Connection, Restriction, StackQuotas};
use crate::reservations::{App, Reservations};
use crate::{config::Config, grpc::Front, space::Space};

/// The parts of the store that apps and containers may neither read nor write. Each prefix ends with a
/// slash. The modules that keep data there name them; the store knows none by itself.
#[derive(Clone, Debug, Default)]
pub struct Protected {
    /// Prefixes of v3 keys and of v2 nodes.
    pub prefixes: Vec<String>,
    /// Prefixes of v2 nodes alone.
    pub v2_prefixes: Vec<String>,
    /// The keys that list the prefixes which stacks have reserved.
    pub reservation_keys: Vec<String>,
    /// The records that give stacks their quotas.
    pub services: Option<ServiceRecords>,
}

/// The records of services, whose format the store does not know.
#[derive(Clone, Debug)]
pub struct ServiceRecords {
    /// The prefixes of their keys.
    pub prefixes: Vec<String>,
    /// The quota that one record sets.
    pub quota: fn(&[u8]) -> Option<StackQuota>,
}

/// A stack that has a quota, and its bytes unless they are the default.
type StackQuota = (String, Option<u64>);

/// The restrictions of the roles that may not do everything.
pub struct Guests {
    viewers: Arc<Bounds>,
    apps: Arc<Reservations>,
    quota: Arc<AppQuota>,
    stacks: Arc<StackQuotas>,
    /// Where programs of this machine reach the store.
    here: Option<String>,
}

impl Guests {
    /// Those of a member with this configuration.
    pub fn new(config: &Config, node: &Node, space: &Arc<Space>) -> Self {
        let here = config.advertise_client_urls.first().map(|url| url.replacen("https://", "http://", 1));
        let apps = Arc::new(Reservations::new(config.protected.clone()));
        let quota = Arc::new(AppQuota::new(node, space, config.quota_bytes));
        let stacks = StackQuotas::start(node, &quota, config.protected.services.clone(), config.quota_bytes);
        Self { viewers: Arc::new(Bounds::reading()), apps, quota, stacks, here }
    }
}

impl Front {
    /// The services for a connection. `None` for an anonymous client of a port that no cluster key protects,
    /// unless it is a container: it gets the shared ones.
    pub fn for_caller(&self, caller: &Caller) -> Option<Arc<Self>> {
        let Guests { viewers, apps, quota, stacks, here } = &*self.guests;
        let container = caller.stream.socket().container();
        let (role, name) = match &caller.guest {
            Some(guest) => (Some(guest.role), guest.name.clone()),
            None if caller.name.is_none() && container.is_none() => return None,
            None => (None, caller.name.as_ref().map(|name| name.0.clone())),
        };
        let app =
            |stack, is_restricted| Some(Restriction::App(Arc::clone(apps), App { stack, is_restricted }));
        let local_stack = || container.and_then(proa_base::machine::stack_at);
        let (restriction, quota) = match role {
            // A cluster that still accepts machines without a key takes an anonymous client for one.
            None | Some(Role::Machine) if container.is_some() && (role.is_none() || name.is_none()) => {
                (app(local_stack(), false), None)
            }
            None | Some(Role::Machine | Role::Operator) => (None, None),
            Some(Role::Viewer) => (Some(Restriction::Fixed(Arc::clone(viewers))), None),
            Some(Role::Deployer | Role::ProjectViewer) => {
                unreachable!("the store's door refuses these roles")
            }
            Some(Role::App) => (app(None, true), Some(Arc::clone(quota))),
            Some(Role::Program) => {
                let relayed_stack = caller.guest.as_ref().and_then(|guest| guest.stack.clone());
                (app(relayed_stack.or_else(local_stack), true), Some(Arc::clone(quota)))
            }
        };
        // A program speaks no TLS, which the members on other machines require.
        let reached_at = || name.as_ref().map(|at| format!("http://{at}")).or_else(|| here.clone());
        let only_url = (role == Some(Role::Program)).then(reached_at).flatten();
        let stack = match &restriction {
            Some(Restriction::App(_, app)) => app.stack.clone().map(|stack| (stack, Arc::clone(stacks))),
            Some(Restriction::Fixed(_)) | None => None,
        };
        let auth = self.auth.for_connection(Connection { role, name, restriction, quota, stack });
        Some(Arc::new(Self { auth, only_url, ..self.clone() }))
    }
}
