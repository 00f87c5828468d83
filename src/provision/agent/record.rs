//! The record of the first boot's provisioning.

use std::net::SocketAddr;

use proa_boot::provisioning::{APPLIED, PENDING};
use proa_provision_model::{Addresses, Storage};
use serde::{Deserialize, Serialize};

use crate::system;

/// The message of the last failed attempt in this boot.
pub(crate) const ERROR_FILE: &str = "/run/proa/provision-error";

/// The origin and the effects of a machine's user data.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// The names of the documents.
    pub sources: Vec<String>,
    /// The parts that had no effect.
    pub warnings: Vec<String>,
    /// The parameters, as `KEY=VALUE`.
    pub parameters: Vec<String>,
    /// The paths of the files, directories and links.
    pub files: Vec<String>,
    /// The addresses that the platform reported.
    pub addresses: Addresses,
    pub(crate) instance_id: Option<String>,
    pub(crate) storage: Storage,
    pub(crate) has_key: bool,
    pub(crate) cloud: Option<String>,
    /// The cloud's metadata service.
    pub(crate) metadata_services: Vec<SocketAddr>,
    /// The servers of the URLs on the kernel command line, and of included files if one has the cluster key.
    pub(crate) servers: Vec<SocketAddr>,
    /// Whether VMware's guestinfo was a source.
    pub(crate) has_guestinfo: bool,
}

impl Record {
    /// The saved record; empty on a machine without user data.
    pub fn load() -> Self {
        system::load(APPLIED).ok().flatten().unwrap_or_default()
    }
}

pub(crate) fn is_pending() -> bool {
    std::path::Path::new(PENDING).exists()
}

/// The reason why the user data has not been applied. It may quote the user data.
pub fn failure() -> Option<String> {
    system::load(ERROR_FILE).ok().flatten()
}
