//! This machine's record, and the authentication of other machines' records.
//!
//! WireGuard keys are independent of the cluster key, so a rotation interrupts no session. The tags end the
//! access of a machine that was left out of a rotation, although its record is still in the store.

use std::{collections::BTreeMap, fs, io};

use base64::{Engine, prelude::BASE64_STANDARD};
use proa_key::Keys;
use proa_network_client::{Context, Error, netlink::route::Routing, netlink::wireguard::WireGuard};
use proa_network_model::range::{Range, Subnet};
use proa_network_model::state::{State, Tunnel};
use proa_network_model::{WIREGUARD_INTERFACE, records::Machine};

use crate::{config::Config, floating::Lan};

/// This machine's record and cluster keys.
#[derive(PartialEq)]
pub struct Identity {
    pub machine: Machine,
    /// The network of the floating IP.
    pub lan: Option<Lan>,
    /// Whether none of the interfaces has the machine's address.
    pub is_behind_nat: bool,
    keys: Option<Keys>,
}

impl Identity {
    /// Reads the cluster keys, and creates the WireGuard interface if it is enabled and missing.
    pub fn load(config: &Config, range: Range) -> Result<Self, Error> {
        let keys = cluster_keys().context("read the cluster key")?;
        let lan = config.floating_ip.filter(|address| config.fleet.public_ip != *address).and_then(Lan::find);
        let mut machine = Machine {
            id: config.fleet.machine_id.to_string(),
            address: config.fleet.public_ip,
            range,
            public_key: public_key(config).context("set up WireGuard")?,
            allows_cleartext: !config.encryption || keys.as_ref().is_none_or(|keys| keys.takes_open),
            tags: Vec::new(),
            floating_ip: lan.as_ref().map(|lan| lan.address),
            ports_in_use: Default::default(),
            supports_sparse: true,
        };
        machine.tags = keys.iter().flat_map(|keys| tags(keys, &machine)).collect();
        let locals = proa_base::net::locals().context("list the machine's addresses")?;
        let is_behind_nat = locals.iter().all(|local| local.address != machine.address);
        Ok(Self { machine, lan, is_behind_nat, keys })
    }

    /// The transport to each other machine.
    pub fn peers(&self, state: &State) -> BTreeMap<Subnet, Tunnel> {
        let tunnel = |peer: &Machine| match &self.keys {
            Some(keys) if !keys.takes_open && !tags(keys, peer).any(|tag| peer.tags.contains(&tag)) => {
                Tunnel::Blocked("it has no cluster key that this machine trusts".to_owned())
            }
            Some(_) | None => Tunnel::choose(&self.machine, peer),
        };
        let all = state.cluster.subnets.iter();
        let others = all.filter(|(subnet, peer)| **subnet != state.subnet && peer.id != self.machine.id);
        others.map(|(subnet, peer)| (*subnet, tunnel(peer))).collect()
    }
}

fn tags(keys: &Keys, machine: &Machine) -> impl Iterator<Item = String> {
    let message = format!("netd peer {} {}", machine.id, machine.public_key.as_deref().unwrap_or_default());
    keys.all().map(move |key| BASE64_STANDARD.encode(key.tag(message.as_bytes())))
}

fn cluster_keys() -> io::Result<Option<Keys>> {
    match fs::read_to_string(proa_base::machine::key_file()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => text?.parse().map(Some).map_err(io::Error::other),
    }
}

fn public_key(config: &Config) -> io::Result<Option<String>> {
    let routing = Routing::open()?;
    if !config.encryption {
        return routing.delete_link(WIREGUARD_INTERFACE).map(|()| None);
    }
    match routing.ensure_wireguard(WIREGUARD_INTERFACE) {
        Ok(()) => Ok(Some(BASE64_STANDARD.encode(WireGuard::open()?.ensure_key()?))),
        Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => Ok(None),
        Err(error) => Err(error),
    }
}
