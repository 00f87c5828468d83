//! The state that a machine reports about itself. None of it requires a quorum or is secret.

use std::collections::BTreeMap;

use proa_config::{change::TrialStatus, encryption};
use serde::{Deserialize, Serialize};

use crate::{inventory::Machine, recovery::Progress};

/// The response to a client that looks for an endpoint.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Hello {
    /// The machine ID.
    pub id: String,
    /// Whether the store and fleetd respond on this machine.
    pub is_ready: bool,
}

/// A machine's status.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// The OS version.
    pub version: String,
    /// Whether that version has passed its health check on this machine.
    pub is_proven: bool,
    /// A value that changes with each boot.
    pub boot: String,
    /// The time since the boot.
    pub uptime_s: u64,
    /// The machine's clock.
    pub time_unix_ms: u64,
    /// The current usage.
    pub usage: Usage,
    /// Earlier CPU, memory and disk usage in percent, oldest first, [`SAMPLE_INTERVAL_S`] apart.
    pub history: Vec<[u8; 3]>,
    /// The CPU usage in thousandths of one CPU, and the memory in bytes, of each service's replicas on this machine.
    pub services: BTreeMap<String, [u64; 2]>,
    /// The recent requests through this machine, by the URL of their route.
    pub routes: BTreeMap<String, crate::traffic::Traffic>,
    /// The reasons why the machine is not healthy.
    pub problems: Vec<String>,
    /// Whether another machine finds that this one loses packets or keeps failing.
    pub is_unreliable: bool,
    /// The store, as this machine sees it.
    pub store: Store,
    /// The names of the trusted cluster keys, the machine's own first.
    pub keys: Vec<String>,
    /// The names of earlier keys whose secrets the machine can still restore.
    pub retired_keys: Vec<String>,
    /// Whether any port accepts unauthenticated clients.
    pub is_open: bool,
    /// The updater's state.
    pub update: Update,
    /// The local backups, oldest first.
    pub backups: Vec<Backup>,
    /// The interval between backups; 0 if they are disabled.
    pub backup_interval_s: u64,
    /// The reason why the last backup failed.
    pub backup_error: Option<String>,
    /// A configuration change that is unconfirmed or was reverted.
    pub trial: Option<TrialStatus>,
    /// An unfinished restore or quorum recovery.
    pub recovery: Option<Progress>,
    /// The encryption of its disks.
    pub encryption: encryption::State,
}

/// The time between two entries of [`Status::history`].
pub const SAMPLE_INTERVAL_S: u64 = 10;

/// Resource usage.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    /// Of all CPUs, in the last sample interval.
    pub cpu_percent: u8,
    /// Memory that is not available.
    pub memory_percent: u8,
    /// Space in `/var` that containers cannot use.
    pub disk_percent: u8,
    /// The size of the memory.
    pub memory_bytes: u64,
    /// The size of `/var`.
    pub disk_bytes: u64,
}

/// The store on one machine.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Store {
    /// Whether a linearizable read succeeds.
    pub has_quorum: bool,
    /// Whether the machine has a member's data.
    pub has_data: bool,
    /// The local member, if it responds.
    pub member: Option<Member>,
    /// The peer URLs of all members, by ID.
    pub members: BTreeMap<String, Vec<String>>,
    /// The number of members in the settings; 0 if they do not tell.
    pub configured_size: usize,
    /// The way in which this machine finds the other members.
    pub bootstrap: Bootstrap,
}

/// A running member.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    /// Its ID, in hexadecimal.
    pub id: String,
    /// Whether it is the leader.
    pub is_leader: bool,
    /// Its last committed raft index.
    pub raft_index: u64,
    /// Its revision.
    pub revision: i64,
    /// The size of its database.
    pub size_bytes: u64,
    /// Its alarms and faults.
    pub errors: Vec<String>,
}

/// A method of forming the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Bootstrap {
    /// LAN discovery, a single member or a proxy: a machine without data needs no help.
    #[default]
    Automatic,
    /// An entry in `etcd.initial-cluster`.
    Static {
        /// The member's name.
        name: String,
        /// Its peer URLs.
        peer_urls: Vec<String>,
    },
    /// A discovery service or DNS.
    External,
}

/// The updater's state.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Update {
    /// Such as `idle`, `downloading` or [`NEEDS_REBOOT`]; empty if the updater does not respond.
    pub state: String,
    /// The progress of a download.
    pub percent: u8,
    /// The last error.
    pub error: String,
    /// The update server's URL, without credentials.
    pub server: String,
    /// The update group.
    pub group: String,
    /// Whether the machine reboots into an update automatically and at any time.
    pub reboots: bool,
    /// The date of the newest Debian package in the running release; `None` before Proa 0.3.
    pub packages_unix_s: Option<u64>,
}

/// The [`Update::state`] of a machine that boots another release next.
pub const NEEDS_REBOOT: &str = "updated-need-reboot";

/// The results of the probes that run only for `proactl doctor`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Checks {
    /// The median time of a small synchronous write to `/var`, or the time that one has been blocked.
    pub fsync_ms: u64,
    /// The MTU of the cluster interface.
    pub mtu: u32,
    /// The reason for each broken tunnel, by the peer's machine ID.
    pub broken_links: BTreeMap<String, String>,
    /// The peers that receive small packets but not full-size ones.
    pub blackholes: Vec<String>,
    /// The reasons why the machine cannot serve traffic, apart from broken tunnels.
    pub serving_faults: Vec<String>,
    /// The seconds since netd restarted a daemon that hung, by unit.
    pub hung_daemons: BTreeMap<String, u64>,
    /// The restart counts of the units that keep restarting.
    pub crash_loops: BTreeMap<String, u32>,
    /// The number of entries in the conntrack table.
    pub conntrack_entries: u64,
    /// The size of that table; 0 if it is unknown.
    pub conntrack_limit: u64,
    /// The reason why the firewall is not as configured.
    pub firewall_problem: Option<String>,
    /// The unauthenticated ports that are allowed only because an earlier release has installed the machine.
    pub inherited_ports: Vec<String>,
    /// The ports that stay closed, because they would be unauthenticated.
    pub refused_ports: Vec<String>,
    /// Whether the ports between machines are open on a public address, for the same reason as `inherited_ports`.
    pub has_public_peer_ports: bool,
    /// The published ports that are not forwarded, because a program had them first.
    pub ports_in_use: Vec<String>,
    /// The published ports that take the traffic of a program that began to listen later.
    pub shadowed_ports: Vec<String>,
    /// The units of the user data's scripts that have failed since the boot.
    pub failed_scripts: Vec<String>,
    /// The expiry of each configured certificate file, in Unix time.
    pub certificates: BTreeMap<String, u64>,
}

/// A client's knowledge of one machine.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// The machine.
    #[serde(flatten)]
    pub machine: Machine,
    /// Its status, if it responded.
    pub status: Option<Status>,
    /// The reason why it did not respond.
    pub error: Option<String>,
    /// Its own report, if it did not respond because its disk is locked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub locked: Option<encryption::Locked>,
    /// The lower and upper bound of its clock's offset from the client's.
    pub clock_offset_ms: (i64, i64),
}

/// The machines that responded.
pub fn reachable(reports: &[Report]) -> impl Iterator<Item = (&Machine, &Status)> + Clone {
    reports.iter().filter_map(|report| Some((&report.machine, report.status.as_ref()?)))
}

/// The machines that did not respond.
pub fn unreachable(reports: &[Report]) -> impl Iterator<Item = &Machine> {
    reports.iter().filter(|report| report.status.is_none()).map(|report| &report.machine)
}

/// A verified snapshot on a machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Backup {
    /// Its name, which is unique in the cluster.
    pub name: String,
    /// Its position among the machine's backups. Retention does not trust the clock.
    pub sequence: u64,
    /// The time of its creation.
    pub created_unix_s: u64,
    /// The store's revision.
    pub revision: i64,
    /// The file's size.
    pub size_bytes: u64,
    /// The name of the cluster key that decrypts its secrets.
    pub key: Option<String>,
    /// The cause of its creation.
    pub trigger: Trigger,
}

/// The cause of a backup. Each has its own retention, so that requests cannot displace the scheduled history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Trigger {
    /// `proad.backup-interval`.
    #[default]
    Schedule,
    /// A command of `proactl`.
    Request,
}
