//! The wanted network as files for systemd-networkd.
//!
//! Source: systemd.network(5), systemd.netdev(5).

use super::{
    ip::Asks,
    wanted::{Interface, Kind, Wanted},
};
use std::fmt::Write as _;

/// A file below `/run/systemd/network`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    /// Its name. Of several files for an interface the first by name counts.
    pub name: String,
    /// What it holds.
    pub text: String,
}

/// An address by DHCP as the client of plain machines asks for it: servers know a machine by its
/// hardware address, and networks with tunnels in them say how long packets may be.
const DHCP: &str = "\n[DHCPv4]\nClientIdentifier=mac\nUseMTU=yes\nUseDomains=yes\n";

impl Wanted {
    /// The files that make this network.
    pub fn files(&self) -> Vec<File> {
        let interfaces = self.interfaces.iter();
        interfaces
            .flat_map(|(name, interface)| {
                let network =
                    File { name: format!("50-{name}.network"), text: self.network(name, interface) };
                device(name, &interface.kind).into_iter().chain([network])
            })
            .collect()
    }

    fn network(&self, name: &str, interface: &Interface) -> String {
        let mut text = format!("[Match]\nName={name}\n\n[Link]\n");
        let has_addresses = !interface.addresses.is_empty() || interface.asks.is_some();
        add(&mut text, "RequiredForOnline", Some(if has_addresses { "yes" } else { "no" }));
        add(&mut text, "MTUBytes", interface.mtu);
        add(&mut text, "MACAddress", interface.mac.as_ref());
        text += "\n[Network]\n";
        for (above, other) in &self.interfaces {
            match &other.kind {
                Kind::Vlan { on, .. } if on == name => add(&mut text, "VLAN", Some(above)),
                Kind::Bond { members, options } if members.iter().any(|member| member == name) => {
                    add(&mut text, "Bond", Some(above));
                    let is_primary = options.primary.as_deref() == Some(name);
                    add(&mut text, "PrimarySlave", is_primary.then_some("yes"));
                }
                _ => {}
            }
        }
        if !has_addresses {
            text += "LinkLocalAddressing=no\nIPv6AcceptRA=no\n";
        }
        interface.addresses.iter().for_each(|address| add(&mut text, "Address", Some(address)));
        let dhcp = interface.asks.map(|asks| match asks {
            Asks::Dhcp4 => "ipv4",
            Asks::Dhcp6 => "ipv6",
            Asks::Dhcp => "yes",
            Asks::Routers => "no",
        });
        add(&mut text, "DHCP", dhcp);
        for gateway in &interface.gateways {
            // It may be outside of the interface's network.
            let _ = write!(text, "\n[Route]\nGateway={gateway}\nGatewayOnLink=yes\n");
        }
        for route in &interface.routes {
            let _ = write!(text, "\n[Route]\nDestination={}\n", route.to);
            add(&mut text, "Gateway", route.gateway);
        }
        if let Some(Asks::Dhcp4 | Asks::Dhcp) = interface.asks {
            text += DHCP;
        }
        if let Some(Asks::Dhcp6 | Asks::Dhcp) = interface.asks {
            // Also where no router says that there is a server.
            text += "\n[DHCPv6]\nWithoutRA=solicit\n";
        }
        text
    }
}

/// An address by DHCP for `first`, and for all other cards with a cable if `others`. What leads
/// out of the network is the first one's business while it has a cable.
pub fn by_dhcp(first: &str, others: bool) -> Vec<File> {
    // Named to come behind all that people name.
    let first = File {
        name: "zz-default.network".into(),
        text: format!("[Match]\nName={first}\n\n[Network]\nDHCP=ipv4\n{DHCP}"),
    };
    let rest = File {
        name: "zz-others.network".into(),
        text: format!(
            "[Match]\nType=ether\nKind=!*\n\n[Link]\nRequiredForOnline=no\n\n[Network]\nDHCP=ipv4\n{DHCP}\
             RouteMetric=2048\n\n[IPv6AcceptRA]\nRouteMetric=2048\n"
        ),
    };
    [first].into_iter().chain(others.then_some(rest)).collect()
}

/// The file of what is no card.
fn device(name: &str, kind: &Kind) -> Option<File> {
    let head = |kind: &str| format!("[NetDev]\nName={name}\nKind={kind}\n");
    let text = match kind {
        Kind::Card => return None,
        Kind::Vlan { id, .. } => format!("{}\n[VLAN]\nId={id}\n", head("vlan")),
        Kind::Bond { options, .. } => format!("{}\n[Bond]\n{}\n", head("bond"), options.lines.join("\n")),
    };
    Some(File { name: format!("50-{name}.netdev"), text })
}

fn add(text: &mut String, key: &str, value: Option<impl std::fmt::Display>) {
    if let Some(value) = value {
        let _ = writeln!(text, "{key}={value}");
    }
}
