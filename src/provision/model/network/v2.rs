//! cloud-init's network configuration, version 2, which is a subset of Netplan's.

use std::net::IpAddr;

use ipnet::IpNet;

use super::networkd::{self, Interface, Section, Type};
use super::options::Syntax::{Addresses, Choice, Flag, Number, Word};
use super::options::{self, Table};
use super::{cidr, mac};
use crate::{Result, reader::Field};

const NETWORK: &Table = &[
    ("accept-ra", "IPv6AcceptRA", Flag),
    ("ipv6-privacy", "IPv6PrivacyExtensions", Flag),
    ("ipv6-mtu", "IPv6MTUBytes", Number),
    ("ignore-carrier", "ConfigureWithoutCarrier", Flag),
    ("critical", "KeepConfiguration", Flag),
];
const DHCP: &Table = &[
    ("use-dns", "UseDNS", Flag),
    ("use-ntp", "UseNTP", Flag),
    ("use-domains", "UseDomains", Word),
    ("use-hostname", "UseHostname", Flag),
    ("send-hostname", "SendHostname", Flag),
    ("hostname", "Hostname", Word),
];
const DHCP4: &Table = &[
    ("use-mtu", "UseMTU", Flag),
    ("use-routes", "UseRoutes", Flag),
    ("route-metric", "RouteMetric", Number),
];
const ROUTE: &Table = &[
    ("from", "PreferredSource", Addresses),
    ("on-link", "GatewayOnLink", Flag),
    ("table", "Table", Number),
    ("mtu", "MTUBytes", Number),
    ("scope", "Scope", Choice("global link host")),
    ("type", "Type", Choice("unicast local blackhole unreachable prohibit throw")),
];
const RULE: &Table = &[
    ("table", "Table", Number),
    ("priority", "Priority", Number),
    ("mark", "FirewallMark", Number),
    ("type-of-service", "TypeOfService", Number),
];

pub fn interfaces<'a>(root: &Field<'a>) -> Result<Vec<Interface<'a>>> {
    for key in ["wifis", "modems", "tunnels", "vrfs"] {
        root.get(key).refuse("only ethernets, bonds, bridges and vlans are supported")?;
    }
    renderer(root)?;
    let mut interfaces = Vec::new();
    for (key, kind) in [
        ("ethernets", Type::Physical),
        ("bonds", Type::Bond),
        ("bridges", Type::Bridge),
        ("vlans", Type::Vlan),
    ] {
        renderer(&root.get(key))?;
        for (id, field) in root.get(key).entries()?.into_iter().filter(|(id, _)| *id != "renderer") {
            let mut interface = device(&field, id, kind)?;
            addressing(&mut interface, &field)?;
            routing(&mut interface, &field)?;
            interfaces.push(interface);
        }
    }
    Ok(interfaces)
}

fn renderer(field: &Field) -> Result {
    if field.get("renderer").line()?.is_some_and(|it| it != "networkd") {
        field.get("renderer").ignore("Proa always uses systemd-networkd");
    }
    Ok(())
}

fn device<'a>(field: &Field<'a>, id: &str, kind: Type) -> Result<Interface<'a>> {
    renderer(field)?;
    let mut interface = Interface::new(field, id, kind)?.with_mac(&field.get("macaddress"))?;
    interface.section("Link").add("RequiredForOnline", field.get("optional").is_on()?.then_some(false));
    match kind {
        Type::Physical => {
            let (selector, assigned) = (field.get("match"), interface.mac.take());
            let current = mac(&selector.get("macaddress"))?;
            match assigned.is_some() {
                true => interface.section("Match").add("PermanentMACAddress", current),
                false => interface.mac = current,
            }
            interface.section("Link").add("MACAddress", assigned);
            interface.section("Match").add("Name", selector.get("name").words()?);
            interface.section("Match").add("Driver", selector.get("driver").words()?);
            // A pattern must not capture the interfaces of containers.
            let is_pattern = selector.get("name").peek().is_some_and(|it| it.starts_with('*'));
            interface.section("Match").add("Kind", is_pattern.then_some("!*"));
            interface.section("Match").add("Type", is_pattern.then_some("ether"));
            field.get("set-name").ignore("interfaces are not renamed");
        }
        Type::Vlan => _ = interface.set_vlan(&field.get("link"), &field.get("id"))?,
        Type::Bond | Type::Bridge => {
            interface.lower = field.get("interfaces").words()?;
            let parameters = field.get("parameters");
            // Netplan enables STP on a bridge that has parameters.
            interface.device.add(
                "STP",
                (kind == Type::Bridge && parameters.is_set() && !parameters.get("stp").is_set())
                    .then_some(true),
            );
            parameters.entries()?.iter().try_for_each(|(name, it)| options::set(&mut interface, name, it))?;
        }
    }
    Ok(interface)
}

fn addressing(interface: &mut Interface, field: &Field) -> Result {
    (interface.dhcp4, interface.dhcp6) = (field.get("dhcp4").is_on()?, field.get("dhcp6").is_on()?);
    options::copy(interface.section("Network"), field, NETWORK)?;
    options::copy(
        interface.section("DHCPv4"),
        field,
        &[("dhcp-identifier", "ClientIdentifier", Choice("mac duid"))],
    )?;
    options::copy(interface.section("DHCPv4"), &field.get("dhcp4-overrides"), &[DHCP, DHCP4].concat())?;
    options::copy(interface.section("DHCPv6"), &field.get("dhcp6-overrides"), DHCP)?;
    // An empty list disables link-local addresses.
    if let Some(families) = field.get("link-local").explicit() {
        let words = families.words()?;
        if words.iter().any(|it| !matches!(*it, "ipv4" | "ipv6")) {
            return Err(families.error("expected ipv4 or ipv6"));
        }
        interface.section("Network").add(
            "LinkLocalAddressing",
            [networkd::families(words.contains(&"ipv4"), words.contains(&"ipv6"))],
        );
    }
    for item in field.get("addresses").items() {
        let parse = |text| {
            cidr(text)
                .ok_or_else(|| item.error("expected an IP address with a prefix length, such as 10.0.0.5/24"))
        };
        if !item.is_map() {
            interface.section("Network").add("Address", [parse(item.required()?)?]);
            continue;
        }
        for (text, attributes) in item.entries()? {
            let mut section = Section::default();
            section.add("Address", [parse(text)?]);
            options::copy(
                &mut section,
                &attributes,
                &[("label", "Label", Word), ("lifetime", "PreferredLifetime", Choice("0 forever"))],
            )?;
            interface.repeated.push(("Address", section));
        }
    }
    let servers = field.get("nameservers");
    interface.add_dns(&servers.get("addresses"), &servers.get("search"))
}

fn subnet(field: &Field) -> Result<Option<IpNet>> {
    field.convert("an IP address or a subnet such as 10.1.0.0/16", |it| {
        cidr(it).or(it.parse::<IpAddr>().ok().map(IpNet::from))
    })
}

fn routing(interface: &mut Interface, field: &Field) -> Result {
    interface.add_gateway(&field.get("gateway4"), None)?;
    interface.add_gateway(&field.get("gateway6"), None)?;
    for item in field.get("routes").items() {
        let destination =
            if item.get("to").required()? == "default" { None } else { subnet(&item.get("to"))? };
        let mut section = networkd::route(destination, &item.get("via"), item.get("metric").number()?)?;
        options::copy(&mut section, &item, ROUTE)?;
        interface.repeated.push(("Route", section));
    }
    for item in field.get("routing-policy").items() {
        let mut section = Section::default();
        section.add("From", subnet(&item.get("from"))?);
        section.add("To", subnet(&item.get("to"))?);
        options::copy(&mut section, &item, RULE)?;
        interface.repeated.push(("RoutingPolicyRule", section));
    }
    Ok(())
}
