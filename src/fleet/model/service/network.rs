//! The network configuration of a service.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::route::Route;

/// Networks, DNS names, published ports and routes. Empty for a service outside the service network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Network {
    /// The networks by their cluster-wide names, such as `shop_default`.
    pub networks: BTreeMap<String, Attachment>,
    /// Ports that answer on every machine.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<PublishedPort>,
    /// DNS servers for names outside the cluster, in place of the machine's.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dns: Vec<IpAddr>,
    /// HTTP routes. Without `networks`, their ports are those of the replica's machine.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Route>,
    /// For a stateful service, the names that resolve to a single replica when `-SLOT` is appended.
    #[serde(rename = "replicaNames", skip_serializing_if = "BTreeSet::is_empty")]
    pub replica_names: BTreeSet<String>,
    /// The protected destinations that its replicas may connect to. A service that version 0.2 has deployed has no
    /// list, and keeps all of them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access: Option<BTreeSet<Access>>,
    /// Its stack's quota in the store, unless that is the default or another service sets a larger one.
    #[serde(rename = "storeQuotaBytes", skip_serializing_if = "Option::is_none")]
    pub store_quota_bytes: Option<u64>,
}

/// A destination that a replica reaches only if its service asks for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Access {
    /// The store's client ports.
    Store,
    /// The machines' other TCP ports for the cluster itself, such as that of the machine API.
    Cluster,
    /// 169.254.0.0/16, where clouds serve their metadata.
    LinkLocal,
}

impl Network {
    /// Whether its replicas may connect to a protected destination.
    pub fn allows(&self, destination: Access) -> bool {
        self.access.as_ref().is_none_or(|all| all.contains(&destination))
    }

    /// Whether its replicas use the machine's network, in which they reach only the destinations that it lists.
    pub fn restricts_host_access(&self) -> bool {
        self.networks.is_empty() && self.access.is_some()
    }

    /// See [`Route::has_policy`].
    pub fn has_policies(&self) -> bool {
        self.routes.iter().any(Route::has_policy)
    }

    /// Whether the service's replicas register with the network daemon.
    pub fn needs_netd(&self) -> bool {
        !self.networks.is_empty() || !self.routes.is_empty()
    }
}

/// A service's membership in one network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Attachment {
    /// The service's DNS names there: its Compose name, container name and aliases.
    pub names: BTreeSet<String>,
    /// Whether the network gives no access to hosts outside it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub internal: bool,
}

/// A port of the machines that is forwarded to a service's healthy replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PublishedPort {
    /// The machines' port. In a submitted definition, 0 lets the cluster choose one.
    pub published: u16,
    /// The container's port.
    pub target: u16,
    /// The transport protocol.
    pub protocol: Protocol,
    /// Restricts the port to one address of the machines, such as 127.0.0.1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// Each machine forwards only to its own replicas (`mode: host`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub local: bool,
}

/// A transport protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}
