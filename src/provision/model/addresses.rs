//! Chooses the values of the address variables. A private address is never replaced with a public one.
//!
//! The variables are replaced once, so a public address would stay in the configuration.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use proa_base::net::{self, Local, Network};

use crate::{Addresses, Config};

/// A machine's addresses, and its settings for the cluster network.
#[derive(Clone, Debug, Default)]
pub struct Interfaces {
    /// The addresses of all interfaces that are up.
    pub locals: Vec<Local>,
    /// `proa.interface` if it is set, with a MAC address resolved to a name.
    pub named: Option<String>,
    /// `proa.network`.
    pub subnet: Option<Network>,
    /// The address of the interface with the default route.
    pub outward: Option<IpAddr>,
}

/// The reason why a machine has no private address yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoAddress {
    /// The named interface is missing or has no IPv4 address.
    Interface(String),
    /// No address is in `proa.network`.
    Subnet(Network),
    /// The platform reports no private network, and the machine has only this public address.
    OnlyPublic(Ipv4Addr),
    /// No interface has the private address that the platform reports.
    Unassigned(Ipv4Addr),
    /// No interface has an IPv4 address.
    Offline,
}

impl std::fmt::Display for NoAddress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&match self {
            Self::Interface(name) => {
                format!(
                    "the interface {name} has no IPv4 address; attach its network, or correct proa.interface"
                )
            }
            Self::Subnet(subnet) => format!("the machine has no address in proa.network={subnet}"),
            Self::OnlyPublic(address) => format!(
                "the user data needs $private_ipv4, but the machine has only the public address {address}; \
                 attach a private network, or set proa.interface=eth0 to use the public one"
            ),
            Self::Unassigned(address) => {
                format!("no interface has the private address {address}; check DHCP on the private network")
            }
            Self::Offline => {
                "the user data needs the machine's IP address, but it has none; check DHCP or set ip=".into()
            }
        })
    }
}

fn ipv4(address: IpAddr) -> Option<Ipv4Addr> {
    if let IpAddr::V4(it) = address { Some(it).filter(|it| !it.is_loopback()) } else { None }
}

/// The name without a label, as in `eth0:dhcp`.
fn interface_of(local: &Local) -> &str {
    local.interface.split(':').next().unwrap_or_default()
}

impl Interfaces {
    fn choose(&self, is_candidate: impl Fn(&Local) -> bool) -> IpAddr {
        let locals: Vec<Local> = self.locals.iter().filter(|it| is_candidate(it)).cloned().collect();
        net::choose(&locals, self.subnet, self.named.as_deref().unwrap_or("eth0"))
    }

    /// The address that the daemons advertise, which may be on any interface.
    fn advertised(&self) -> Option<Ipv4Addr> {
        ipv4(self.choose(|_| true))
    }

    fn ipv6(&self, interface: Option<&str>) -> Option<Ipv6Addr> {
        match self.choose(|it| it.address.is_ipv6() && interface.is_none_or(|name| interface_of(it) == name))
        {
            IpAddr::V6(address) => Some(address),
            IpAddr::V4(_) => None,
        }
    }

    /// The interface that has `address`.
    pub fn holder(&self, address: Ipv4Addr) -> Option<&str> {
        self.locals.iter().find(|it| it.address == address).map(interface_of)
    }

    /// `$private_ipv4`: the address in the configured cluster network, or the platform's, or the machine's own.
    ///
    /// # Errors
    /// That address does not exist yet.
    pub fn private_ipv4(&self, platform: &Addresses) -> Result<Ipv4Addr, NoAddress> {
        let is_selected = |local: &Local| {
            self.named.as_deref() == Some(interface_of(local))
                || self.subnet.zip(ipv4(local.address)).is_some_and(|(subnet, it)| subnet.contains(it))
        };
        let selected = ipv4(self.choose(is_selected));
        match (&self.named, self.subnet, platform.private_ipv4, self.advertised()) {
            (Some(name), ..) => selected.ok_or_else(|| NoAddress::Interface(name.clone())),
            (None, Some(subnet), ..) => selected.ok_or(NoAddress::Subnet(subnet)),
            (None, None, Some(private), _) => Ok(private),
            (None, None, None, Some(own)) if platform.public_ipv4 == Some(own) => {
                Err(NoAddress::OnlyPublic(own))
            }
            (None, None, None, own) => own.ok_or(NoAddress::Offline),
        }
    }

    /// The value of `proa.interface` that moves the cluster's traffic to `$private_ipv4`, unless it is there.
    ///
    /// # Errors
    /// The traffic would use the public address, because the private one does not exist yet.
    pub fn cluster_interface(&self, platform: &Addresses) -> Result<Option<&str>, NoAddress> {
        let (private, own) = (self.private_ipv4(platform)?, self.advertised());
        match self.holder(private) {
            None if own.is_none() || own == platform.public_ipv4 => Err(NoAddress::Unassigned(private)),
            holder => Ok(holder.filter(|name| own.and_then(|it| self.holder(it)) != Some(name))),
        }
    }

    /// The values for the variables of `config`.
    ///
    /// # Errors
    /// An IPv4 address that it needs does not exist yet.
    pub fn values_for(&self, config: &Config, platform: &Addresses) -> Result<Addresses, NoAddress> {
        let addresses = self.addresses(platform);
        match self.private_ipv4(platform) {
            Err(cause) if config.needs("$private_ipv4") => Err(cause),
            _ if addresses.public_ipv4.is_none() && config.needs("$public_ipv4") => Err(NoAddress::Offline),
            _ => Ok(addresses),
        }
    }

    /// The platform's addresses, completed with the machine's own.
    pub fn addresses(&self, platform: &Addresses) -> Addresses {
        let private_ipv4 = self.private_ipv4(platform).ok();
        let private_interface = private_ipv4.and_then(|it| self.holder(it));
        let has_private_network = private_ipv4.is_some() || self.advertised().is_none();
        Addresses {
            private_ipv4,
            public_ipv4: platform
                .public_ipv4
                .or(self.outward.and_then(ipv4))
                .or(private_ipv4)
                .or(self.advertised()),
            private_ipv6: platform
                .private_ipv6
                .or(self.ipv6(private_interface).filter(|_| has_private_network)),
            public_ipv6: platform.public_ipv6.or(self.ipv6(None)),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const PUBLIC: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 7);
    const PRIVATE: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);

    /// `setting` is the value of `proa.interface` or `proa.network`.
    fn interfaces(locals: &str, setting: &str) -> Interfaces {
        let local = |text: &str| {
            let (address, interface) = text.split_once('%').unwrap();
            Local { interface: interface.into(), address: address.parse().unwrap() }
        };
        Interfaces {
            locals: locals.split_whitespace().map(local).collect(),
            named: setting.starts_with("eth").then(|| setting.into()),
            subnet: setting.parse().ok(),
            outward: None,
        }
    }

    #[test]
    fn the_private_address_is_right_or_missing() {
        use NoAddress::{Interface, Offline, OnlyPublic, Subnet, Unassigned};
        let metal = Addresses::default();
        let detached = Addresses { public_ipv4: Some(PUBLIC), ..metal };
        let attached = Addresses { private_ipv4: Some(PRIVATE), ..detached };
        let (one, two, subnet) = ("192.0.2.7%eth0", "192.0.2.7%eth0 10.0.0.2%eth1:dhcp", "10.0.0.0/24");
        #[rustfmt::skip]
        let cases = [
            ("one interface",           metal,    one,             "",     Ok((PUBLIC, None))),
            ("no address",              metal,    "fd00::1%eth0",  "",     Err(Offline)),
            ("a named interface",       metal,    two,             "eth1", Ok((PRIVATE, None))),
            ("it is late",              attached, one,             "eth1", Err(Interface("eth1".into()))),
            ("a subnet",                metal,    two,             subnet, Ok((PRIVATE, None))),
            ("no address in it",        metal,    one,             subnet, Err(Subnet(subnet.parse().unwrap()))),
            ("no private network",      detached, one,             "",     Err(OnlyPublic(PUBLIC))),
            ("public on purpose",       attached, two,             "eth0", Ok((PUBLIC, None))),
            ("attached, no lease yet",  attached, one,             "",     Err(Unassigned(PRIVATE))),
            ("attached",                attached, two,             "",     Ok((PRIVATE, Some("eth1")))),
            ("the public one is NAT",   attached, "10.0.0.2%eth0", "",     Ok((PRIVATE, None))),
        ];
        for (name, platform, locals, setting, want) in cases {
            let it = interfaces(locals, setting);
            let got = it.cluster_interface(&platform).map(|name| (it.private_ipv4(&platform).unwrap(), name));
            assert_eq!(got, want, "{name}");
        }
    }

    #[test]
    fn only_an_address_that_is_used_must_exist() {
        let platform = Addresses { public_ipv4: Some(PUBLIC), ..Addresses::default() };
        for (value, is_ready) in [("$public_ipv4", true), (r"\$private_ipv4", true), ("$private_ipv4", false)]
        {
            let config = Config { parameters: vec![format!("etcd.name={value}")], ..Config::default() };
            assert_eq!(
                interfaces("192.0.2.7%eth0", "").values_for(&config, &platform).is_ok(),
                is_ready,
                "{value}"
            );
        }
    }

    #[test]
    fn the_ipv6_address_of_the_public_interface_is_not_private() {
        let locals = "192.0.2.7%eth0 2001:db8::7%eth0 10.0.0.2%eth1 fd00::3%eth2 10.1.0.3%eth2";
        for (interface, want) in [("eth1", ""), ("eth2", "fd00::3"), ("eth3", "")] {
            let addresses = interfaces(locals, interface).addresses(&Addresses::default());
            assert_eq!(addresses.substitute("$private_ipv6"), want, "{interface}");
            assert_eq!(addresses.substitute("$public_ipv6"), "2001:db8::7");
        }
    }
}
