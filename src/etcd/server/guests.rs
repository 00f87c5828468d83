//! Roles in a store that a cluster key protects: the services that each connection gets.
//!
//! Machines and operators may do everything. Others are restricted by the [`Bounds`] of their connection,
//! in addition to etcd's users and roles, and apps by a share of the quota.

use std::sync::Arc;

use proa_etcd_member::node::Node;
use proa_etcd_store::Bounds;
use proa_key::Role;
use proa_net::tls::{Guest, server::ClientName};

use crate::auth::{AppQuota, Connection};
use crate::config::Config;
use crate::grpc::Front;
use crate::space::Space;

/// The parts of the store that apps and containers may neither read nor write. Each prefix ends with a
/// slash. The modules that keep data there name them; the store knows none by itself.
#[derive(Clone, Debug, Default)]
pub struct Protected {
    /// Prefixes of v3 keys and of v2 nodes.
    pub prefixes: Vec<String>,
    /// Prefixes of v2 nodes alone.
    pub v2_prefixes: Vec<String>,
}

/// The restrictions of the roles that may not do everything.
pub struct Guests {
    viewers: Arc<Bounds>,
    apps: Arc<Bounds>,
    quota: Arc<AppQuota>,
    /// Where programs of this machine reach the store.
    here: Option<String>,
}

impl Guests {
    /// Those of a member with this configuration.
    pub fn new(config: &Config, node: &Node, space: &Arc<Space>) -> Self {
        let here = config.advertise_client_urls.first().map(|url| url.replacen("https://", "http://", 1));
        let apps = Arc::new(Bounds::without(&config.protected.prefixes, &config.protected.v2_prefixes));
        let quota = Arc::new(AppQuota::new(node, space, config.quota_bytes));
        Self { viewers: Arc::new(Bounds::reading()), apps, quota, here }
    }
}

impl Front {
    /// The services for a connection with this certificate name and, on a port that the cluster key
    /// protects, this guest. `None` for an anonymous client of another port: it gets the shared ones.
    pub fn for_caller(&self, name: Option<&ClientName>, guest: Option<&Guest>) -> Option<Arc<Self>> {
        let Guests { viewers, apps, quota, here } = &*self.guests;
        let (role, name) = match guest {
            Some(guest) => (Some(guest.role), guest.name.clone()),
            None => (None, Some(name?.0.clone())),
        };
        let (bounds, quota) = match role {
            None | Some(Role::Machine | Role::Operator) => (None, None),
            Some(Role::Viewer) => (Some(Arc::clone(viewers)), None),
            Some(Role::App | Role::Program) => (Some(Arc::clone(apps)), Some(Arc::clone(quota))),
        };
        // A program speaks no TLS, which the members on other machines require.
        let reached_at = || name.as_ref().map(|at| format!("http://{at}")).or_else(|| here.clone());
        let only_url = (role == Some(Role::Program)).then(reached_at).flatten();
        let auth = self.auth.for_connection(Connection { role, name, bounds, quota });
        Some(Arc::new(Self { auth, only_url, ..self.clone() }))
    }
}
