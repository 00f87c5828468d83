//! Configures the tunnel interfaces and the routes to other machines.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use proa_network_client::netlink::route::{Entry, Routing};
use proa_network_client::netlink::wireguard::{PublicKey, WireGuard};
use proa_network_client::{Context, Error, prepare_interface, sysctl};
use proa_network_model::range::{Range, Subnet};
use proa_network_model::state::{State, Tunnel};
use proa_network_model::{VXLAN_INTERFACE, VXLAN_PORT, WIREGUARD_INTERFACE};

/// IPv4, UDP, VXLAN and Ethernet headers.
const VXLAN_OVERHEAD: u32 = 50;
/// IPv6, UDP and WireGuard headers.
const WIREGUARD_OVERHEAD: u32 = 80;
const ETHERNET_MTU: u32 = 1500;

/// The entries that this process has installed.
#[derive(Default)]
pub struct Tunnels {
    installed: BTreeSet<Entry>,
    peers: BTreeMap<Subnet, Tunnel>,
    /// The MTU inside the tunnels.
    pub mtu: u32,
}

impl Tunnels {
    /// Installs all interfaces and entries, whether or not they exist, and removes obsolete entries.
    pub fn apply(&mut self, state: &State) -> io::Result<()> {
        let routing = Routing::open()?;
        let mut mtu = outer_mtu(&routing, state).unwrap_or(ETHERNET_MTU);
        let mut wireguard = None;
        if state.machine.public_key.is_some() {
            mtu = mtu.saturating_sub(WIREGUARD_OVERHEAD);
            wireguard = Some(routing.set_up(WIREGUARD_INTERFACE, mtu)?);
            apply_wireguard(state, &self.peers)?;
        }
        self.peers.clone_from(&state.peers);
        self.mtu = mtu.saturating_sub(VXLAN_OVERHEAD);
        routing.ensure_vxlan(VXLAN_INTERFACE, VXLAN_PORT, state.subnet.mac())?;
        prepare_interface(VXLAN_INTERFACE)?;
        sysctl("ipv4/ip_forward", "1")?;
        // Outside clients' packets arrive here. The higher of both values applies, and 2 is loose mode.
        let is_strict = fs::read_to_string("/proc/sys/net/ipv4/conf/all/rp_filter")?.trim() == "1";
        sysctl(&format!("ipv4/conf/{VXLAN_INTERFACE}/rp_filter"), if is_strict { "2" } else { "0" })?;

        let entries = plan(state, routing.set_up(VXLAN_INTERFACE, self.mtu)?, wireguard);
        self.installed.difference(&entries).try_for_each(|entry| routing.remove(*entry))?;
        self.installed = entries;
        self.installed.iter().try_for_each(|entry| routing.add(*entry))
    }
}

fn plan(state: &State, vxlan: u32, wireguard: Option<u32>) -> BTreeSet<Entry> {
    let mut entries = BTreeSet::from([
        Entry::Address(vxlan, state.subnet.gateway()),
        Entry::Route(vxlan, state.machine.range.services(), None),
    ]);
    // Keeps packets for these subnets off the default route. Other hosts may use the rest of the range.
    let unconnected = state.allocated_subnets().filter(|subnet| !state.is_connected(*subnet));
    entries.extend(unconnected.map(|subnet| Entry::Route(vxlan, subnet.network(), None)));
    entries.extend(wireguard.map(|index| Entry::Address(index, state.subnet.wireguard())));
    for (subnet, tunnel) in &state.peers {
        let Some(destination) = tunnel.destination(*subnet) else { continue };
        entries.extend([
            Entry::Neighbour(vxlan, subnet.gateway(), subnet.mac()),
            Entry::Remote(vxlan, destination, subnet.mac()),
            Entry::Route(vxlan, subnet.network(), Some(subnet.gateway())),
            Entry::TableGateway(vxlan, subnet.mark(), subnet.gateway()),
            Entry::MarkRule(subnet.mark()),
        ]);
        entries.extend(wireguard.map(|index| Entry::Route(index, subnet.wireguard().into(), None)));
    }
    entries
}

fn apply_wireguard(state: &State, applied: &BTreeMap<Subnet, Tunnel>) -> io::Result<()> {
    let peers = state.peers.iter().filter_map(|(subnet, tunnel)| {
        let Tunnel::WireGuard(outer, key) = tunnel else { return None };
        let is_reset = tunnel.resets_endpoint(applied.get(subnet), !state.unreachable.contains(subnet));
        Some((BASE64_STANDARD.decode(key).ok()?.try_into().ok()?, (*outer, subnet.wireguard(), is_reset)))
    });
    let peers: BTreeMap<PublicKey, _> = peers.collect();
    let wireguard = WireGuard::open()?;
    let existing: BTreeSet<_> = wireguard.peers()?.into_iter().collect();
    for key in existing.iter().filter(|key| !peers.contains_key(*key)) {
        wireguard.remove_peer(key)?;
    }
    peers.iter().try_for_each(|(key, (outer, inner, is_reset))| {
        wireguard.set_peer(key, (*is_reset || !existing.contains(key)).then_some(*outer), *inner)
    })
}

/// The MTU of the interface that has the machine's public address.
fn outer_mtu(routing: &Routing, state: &State) -> Option<u32> {
    let locals = proa_base::net::locals().ok()?;
    let local =
        locals.iter().find(|local| local.address == state.machine.address && local.interface != "lo")?;
    Some(routing.link(local.interface.split(':').next()?).ok()?.mtu)
}

/// Fails if the service network would hide one of the machine's networks.
pub fn check_overlap(range: Range) -> Result<(), Error> {
    let routes = fs::read_to_string("/proc/net/route").context("read the routing table")?;
    let Some((network, interface)) = range.overlap(&routes) else { return Ok(()) };
    Err(Error::Refused(format!(
        "the service network {range} overlaps {network} on {interface}; \
         set network.range to an unused range on all machines"
    )))
}
