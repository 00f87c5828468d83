//! The network that the words of the kernel command line ask for: `ip=`, `nameserver=`, `vlan=`,
//! `bond=` and `rd.route=`.
//!
//! Source: dracut.cmdline(7), whose words people know from CoreOS; the kernel's
//! admin-guide/nfs/nfsroot for its own `ip=`.

use super::{
    address::{Address, name},
    bond::Options,
    ip::{self, Asks},
};
use proa_base::{cmdline::Word, nic::Nic};
use std::{collections::BTreeMap, net::IpAddr};

/// What an interface is made of.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// A card, or whatever has the name.
    #[default]
    Card,
    /// What has this tag on another interface.
    Vlan {
        /// The tag, 1 to 4094.
        id: u16,
        /// The other interface.
        on: String,
    },
    /// Several cards as one.
    Bond {
        /// The cards.
        members: Vec<String>,
        /// How they share the work.
        options: Options,
    },
}

/// A network behind a router.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The network.
    pub to: Address,
    /// The router; `None` if the network is on the link.
    pub gateway: Option<IpAddr>,
}

/// One interface as it is wanted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interface {
    /// What it is made of.
    pub kind: Kind,
    /// Its own addresses.
    pub addresses: Vec<Address>,
    /// The ways to everywhere else, one for each IP version.
    pub gateways: Vec<IpAddr>,
    /// Whom it asks for others.
    pub asks: Option<Asks>,
    /// Further networks.
    pub routes: Vec<Route>,
    /// The longest packet, in bytes.
    pub mtu: Option<u32>,
    /// A hardware address in place of its own.
    pub mac: Option<String>,
}

/// All that the words ask for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// The interfaces, by name.
    pub interfaces: BTreeMap<String, Interface>,
    /// Whom to ask for names.
    pub name_servers: Vec<IpAddr>,
    /// The host name.
    pub hostname: Option<String>,
    /// Whether the kernel alone, which reads the last `ip=` of its own line, did not do all of it.
    pub exceeds_kernel: bool,
}

impl Wanted {
    /// Reads the words; and what is wrong with those that cannot be read, a line each.
    ///
    /// `cluster` is the interface that is meant where none is named.
    pub fn read(words: &[Word], cluster: &str) -> (Self, Vec<String>) {
        let mut wanted = Self::default();
        let mut faults = Vec::new();
        // Routes go to interfaces that other words make.
        let (routes, others): (Vec<&Word>, Vec<&Word>) =
            words.iter().partition(|word| word.key == "rd.route");
        for word in others.into_iter().chain(routes) {
            let value = word.value.as_deref().unwrap_or_default();
            let read = match word.key.as_str() {
                "ip" => wanted.ip(value, cluster),
                "nameserver" => wanted.name_server(value),
                "vlan" => wanted.vlan(value),
                "bond" => wanted.bond(value),
                "rd.route" => wanted.route(value),
                "ifname" => super::names::parse(value).map(drop),
                "bridge" | "team" => {
                    Err("not supported as a kernel parameter; configure it in /etc/systemd/network, \
                         see systemd.network(5)"
                        .into())
                }
                _ => Ok(()),
            };
            faults.extend(read.err().map(|why| format!("{}={value}: {why}", word.key)));
        }
        wanted.complete();
        (wanted, faults)
    }

    /// Gives each bond its first member's MAC address, which DHCP reservations and switch filters know.
    pub fn inherit_bond_macs(&mut self, nics: &[Nic]) {
        for interface in self.interfaces.values_mut() {
            if let (Kind::Bond { members, .. }, None) = (&interface.kind, &interface.mac) {
                let first = members.iter().find_map(|member| nics.iter().find(|nic| nic.name == *member));
                interface.mac = first.map(|nic| nic.mac.clone());
            }
        }
    }

    fn interface(&mut self, name: &str) -> &mut Interface {
        self.interfaces.entry(name.to_owned()).or_default()
    }

    fn ip(&mut self, value: &str, cluster: &str) -> Result<(), String> {
        let Some(word) = ip::read(value)? else { return Ok(()) };
        let interface = self.interface(word.interface.unwrap_or(cluster));
        if let Some(address) = word.address.filter(|address| !interface.addresses.contains(address)) {
            interface.addresses.push(address);
        }
        if let Some(gateway) = word.gateway {
            interface.gateways.retain(|known| known.is_ipv4() != gateway.is_ipv4());
            interface.gateways.push(gateway);
        }
        interface.asks = word.asks.into_iter().chain(interface.asks).reduce(Asks::with);
        interface.mtu = word.mtu.or(interface.mtu);
        interface.mac = word.mac.or(interface.mac.take());
        self.hostname = word.hostname.map(str::to_owned).or(self.hostname.take());
        self.exceeds_kernel |= word.exceeds_kernel;
        word.name_servers.into_iter().for_each(|server| self.add_name_server(server));
        Ok(())
    }

    fn add_name_server(&mut self, server: IpAddr) {
        if !self.name_servers.contains(&server) {
            self.name_servers.push(server);
        }
    }

    fn name_server(&mut self, value: &str) -> Result<(), String> {
        let server =
            value.trim_matches(['[', ']']).parse().map_err(|_| "expected an IP address".to_owned())?;
        self.exceeds_kernel = true;
        self.add_name_server(server);
        Ok(())
    }

    /// `vlan=eth0.10:eth0`, `vlan=vlan10:eth0`.
    fn vlan(&mut self, value: &str) -> Result<(), String> {
        const RIGHT: &str =
            "expected vlan=eth0.10:eth0, with a VLAN ID from 1 to 4094 at the end of the name";
        let (own, on) = value.split_once(':').ok_or(RIGHT)?;
        let digits = own.len() - own.trim_end_matches(|c: char| c.is_ascii_digit()).len();
        let id = own[own.len() - digits..].parse().ok().filter(|id| (1..=4094).contains(id)).ok_or(RIGHT)?;
        let (own, on) = (name(own)?, name(on)?);
        if own == on {
            return Err(RIGHT.to_owned());
        }
        self.interface(own).kind = Kind::Vlan { id, on: on.to_owned() };
        self.exceeds_kernel = true;
        Ok(())
    }

    /// `bond=bond0:eth0,eth1:mode=802.3ad,miimon=100:9000`.
    fn bond(&mut self, value: &str) -> Result<(), String> {
        const RIGHT: &str = "expected bond=bond0:eth0,eth1:mode=active-backup";
        let mut fields = value.split(':');
        let own = name(fields.next().unwrap_or_default())?;
        let members = fields
            .next()
            .filter(|it| !it.is_empty())
            .unwrap_or("eth0,eth1")
            .split(',')
            .map(|member| name(member).map(str::to_owned));
        let members = members.collect::<Result<Vec<String>, String>>().map_err(|_| RIGHT)?;
        let options = Options::read(fields.next().unwrap_or_default())?;
        let mtu = match fields.next() {
            None | Some("") => None,
            Some(bytes) => Some(bytes.parse().map_err(|_| RIGHT)?),
        };
        if fields.next().is_some() || members.iter().any(|member| member == own) {
            return Err(RIGHT.to_owned());
        }
        let interface = self.interface(own);
        interface.kind = Kind::Bond { members, options };
        interface.mtu = mtu.or(interface.mtu);
        self.exceeds_kernel = true;
        Ok(())
    }

    /// `rd.route=10.1.0.0/16:10.0.0.1:eth0`.
    fn route(&mut self, value: &str) -> Result<(), String> {
        const RIGHT: &str = "expected rd.route=10.1.0.0/16:10.0.0.1:eth0";
        let fields = ip::fields(value);
        let (to, gateway, on) = match fields[..] {
            [to, gateway] => (to, gateway, None),
            [to, gateway, on] => (to, gateway, Some(on).filter(|on| !on.is_empty())),
            _ => return Err(RIGHT.to_owned()),
        };
        let gateway = Some(gateway).filter(|it| !it.is_empty()).map(str::parse).transpose();
        let route = Route { to: Address::read(to).ok_or(RIGHT)?, gateway: gateway.map_err(|_| RIGHT)? };
        let reaches = |interface: &Interface| {
            interface.addresses.iter().any(|own| route.gateway.is_some_and(|it| own.reaches(it)))
        };
        let found = match on {
            Some(on) => self.interfaces.get_mut(on),
            None => self.interfaces.values_mut().find(|interface| reaches(interface)),
        };
        let found = found.ok_or(
            "no interface configured with ip= can reach the gateway; specify the route's interface \
             and configure it with ip=",
        )?;
        found.routes.push(route);
        Ok(())
    }

    /// Names the cards that others are made of. What is made and has no word for its address
    /// asks for one, unless there are VLANs on it.
    fn complete(&mut self) {
        let names = |kept: fn(&Interface) -> bool, wanted: &Self| -> Vec<String> {
            let interfaces = wanted.interfaces.values().filter(|interface| kept(interface));
            interfaces.flat_map(Interface::below).map(str::to_owned).collect()
        };
        let below = names(|_| true, self);
        let carriers = names(|interface| matches!(interface.kind, Kind::Vlan { .. }), self);
        for (name, interface) in &mut self.interfaces {
            if interface.kind != Kind::Card && interface.addresses.is_empty() && !carriers.contains(name) {
                interface.asks = interface.asks.or(Some(Asks::Dhcp4));
            }
        }
        for name in below {
            self.interface(&name);
        }
    }
}

impl Interface {
    /// The interfaces that this one is made of.
    pub fn below(&self) -> Vec<&str> {
        match &self.kind {
            Kind::Card => Vec::new(),
            Kind::Vlan { on, .. } => vec![on],
            Kind::Bond { members, .. } => members.iter().map(String::as_str).collect(),
        }
    }
}
