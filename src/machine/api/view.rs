//! The cluster's state in the store, without unit files and secrets.

use std::collections::BTreeMap;

use proa_fleet_model::api::{self, UnitState};
use proa_fleet_model::service::status::{self, ServiceStatus};
use proa_fleet_model::{cluster::Cluster, lookup::Files, service::certificates};
use proa_volume_model::inventory::Volume as Listed;
use serde::{Deserialize, Serialize};

/// The cluster at one revision.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct View {
    /// The store's revision.
    pub revision: i64,
    /// The machines that are alive, according to fleet.
    pub machines: Vec<api::Machine>,
    /// All services.
    pub services: Vec<ServiceStatus>,
    /// The state of each unit on its machine.
    pub units: Vec<UnitState>,
    /// The reason for each unit that no machine can run.
    pub unschedulable: BTreeMap<String, String>,
    /// All volumes and pins.
    pub volumes: Vec<Volume>,
    /// The start and end of each HTTPS certificate's validity, in Unix time, by the name of its secret.
    pub certificates: BTreeMap<String, (u64, u64)>,
    /// The state of the certificate of each routed host that is still waiting for one.
    pub pending_certificates: BTreeMap<String, String>,
    /// The number of values that are encrypted with the cluster key.
    pub encrypted_values: usize,
    /// The holders of reboot locks.
    pub locks: Vec<Lock>,
    /// The reason for each OS version that machines refuse to boot.
    pub blocked_versions: BTreeMap<String, String>,
    /// The OS rollout of each update group.
    pub rollouts: Vec<Rollout>,
    /// The state of the update feed; `None` if it is unknown.
    pub feed: Option<crate::feed::FeedStatus>,
    /// The stacks that are near their quota in the store.
    pub store_quotas: BTreeMap<String, StoreQuota>,
    /// The expiry of each identity in use that ends soon, in Unix time, by its holder's name.
    pub expiring_identities: BTreeMap<String, u64>,
}

/// A stack's use of the store, as the store's leader reports it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreQuota {
    /// Its quota.
    pub quota_bytes: u64,
    /// The part of it that is in use, rounded down. It may be 0 for a stack that is only throttled.
    pub percent: u64,
    /// Whether it writes so much that the store, which is short of space, refuses it or is about to.
    pub is_throttled: bool,
}

/// A named volume, a data directory or the pin of a plain unit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Volume {
    /// Its name in `fleetctl list-volumes`.
    pub id: String,
    /// The volume's name or the directory's path.
    pub source: String,
    /// The ID of the machine that has the data.
    pub machine: String,
    /// The services that use it.
    pub users: Vec<String>,
    /// Whether it is one machine's copy for a global service.
    pub per_machine: bool,
}

impl Volume {
    /// Whether it refers to files. A plain unit's pin does not.
    pub fn has_data(&self) -> bool {
        self.id.strip_prefix("unit:").is_none_or(|rest| rest.starts_with('/'))
    }
}

impl From<&Listed> for Volume {
    fn from(it: &Listed) -> Self {
        let Listed { name: id, source, users, per_machine, machine, .. } = it.clone();
        Self { id, source, machine: machine.to_string(), users, per_machine }
    }
}

/// A held reboot lock.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Lock {
    /// The lock's group.
    pub group: String,
    /// The holder's ID.
    pub holder: String,
    /// The start of the holder's reboot; `None` for a manual lock.
    pub since_unix_s: Option<u64>,
}

/// The OS rollout of a group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Rollout {
    /// The group.
    pub group: String,
    /// The channel that it follows.
    pub channel: String,
    /// The channel's version.
    pub version: String,
    /// Whether an operator has paused it.
    pub is_paused: bool,
    /// The reason why it has halted.
    pub halt: Option<String>,
}

impl View {
    /// The parts that come from fleet's registry.
    pub fn of(cluster: &Cluster, revision: i64, now_unix_s: u64) -> Self {
        let catalog = cluster.catalog();
        let waiting = api::units(cluster, Files::Summarized).into_iter().filter(|unit| {
            let is_replica = unit.name.parse().is_ok_and(|name| catalog.replica(&name).is_some());
            unit.desired_state != "inactive"
                && unit.machine_id.is_empty()
                && !unit.reason.is_empty()
                && !is_replica
        });
        let volumes = catalog.volumes.iter().filter(|(_, it)| !it.deleting).map(|(id, it)| Volume {
            id: id.clone(),
            source: it.source.clone(),
            machine: it.machine.to_string(),
            users: proa_fleet_model::service::volumes::users(catalog, id).map(ToString::to_string).collect(),
            per_machine: it.per_machine,
        });
        let routes = catalog.services.values().flat_map(|service| &service.network.routes);
        let pending = routes
            .filter_map(|route| route.tls_host())
            .filter(|host| certificates::is_pending(catalog, host, now_unix_s))
            .map(|host| (host.to_owned(), certificates::describe(catalog, host, now_unix_s)));
        let certificates = catalog.secrets.iter().filter_map(|(name, secret)| {
            let certificate = secret.certificate.as_ref()?;
            Some((name.to_string(), (certificate.not_before_unix_s, certificate.not_after_unix_s)))
        });
        Self {
            revision,
            machines: api::machines(cluster),
            services: status::services(cluster, now_unix_s),
            units: api::unit_states(cluster),
            unschedulable: waiting.map(|unit| (unit.name, unit.reason)).collect(),
            volumes: volumes.collect(),
            certificates: certificates.collect(),
            pending_certificates: pending.collect(),
            encrypted_values: catalog.envelopes.len(),
            ..Self::default()
        }
    }
}
