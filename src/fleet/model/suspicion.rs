//! Machines that their peers cannot reach, long before their leases expire.
//!
//! netd lists the monitored machines that fail its probes. fleetd checks each outside the tunnel, and names the
//! silent ones in its own record. A machine counts as unreachable while a majority of its monitors, and at least
//! two, name it. No step depends on the store's latency, and a fault between two machines gives each only one vote.
//!
//! The votes also carry netd's verdict on each monitored machine's recent record, its [`Standing`].
//!
//! Votes expire with the voter's record. They never shorten a lease, on which volumes and locks rely.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The file in which netd keeps its [`Suspects`].
pub const FILE: &str = "/run/netd/suspects.json";
/// The fewest votes that make a machine unreachable.
pub(crate) const MIN_QUORUM: usize = 2;

/// A verdict on a machine's recent packet loss and failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Standing {
    /// It has had neither.
    Stable,
    /// It works again, but no healthy replica moves to it yet.
    Recovering,
    /// It loses packets or keeps failing, so it is the last choice for traffic and for units.
    Unreliable,
}

/// A machine that fails netd's probes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspect {
    /// The machine ID.
    pub id: String,
    /// Its address outside the tunnel.
    pub address: IpAddr,
}

/// The monitored machines that fail netd's probes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspects {
    /// The machines.
    pub machines: Vec<Suspect>,
    /// The size of a majority of each one's monitors.
    pub quorum: usize,
    /// The monitored machines that respond but are not stable, by ID.
    #[serde(default)]
    pub standings: BTreeMap<String, Standing>,
}

/// The votes of one machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Votes {
    /// The IDs of the machines that respond neither inside nor outside the tunnel.
    pub machines: BTreeSet<String>,
    /// See [`Suspects::quorum`].
    pub quorum: usize,
    /// See [`Suspects::standings`].
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub standings: BTreeMap<String, Standing>,
}
