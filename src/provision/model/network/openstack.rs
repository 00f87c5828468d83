//! OpenStack's `network_data.json`.

use super::networkd::{Interface, Type};
use super::{options, v1};
use crate::{Result, reader::Field};

pub fn interfaces<'a>(root: &Field<'a>) -> Result<Vec<Interface<'a>>> {
    let mut interfaces = Vec::new();
    for item in root.get("links").items() {
        interfaces.push(link(&item, &interfaces)?);
    }
    for item in root.get("networks").items() {
        ["id", "network_id"].iter().for_each(|key| item.get(key).accept());
        let id = item.get("link").required()?;
        let interface = interfaces
            .iter_mut()
            .find(|it| it.id == id)
            .ok_or_else(|| item.get("link").error("expected the ID of a link"))?;
        v1::subnet(interface, &item)?;
        services(interface, &item)?;
        item.get("routes").items().iter().try_for_each(|route| services(interface, route))?;
    }
    interfaces.iter_mut().filter(|it| it.has_addresses()).try_for_each(|it| services(it, root))?;
    Ok(interfaces)
}

fn link<'a>(item: &Field<'a>, earlier: &[Interface]) -> Result<Interface<'a>> {
    ["vif_id", "neutron_port_id"].iter().for_each(|key| item.get(key).accept());
    // The other types, including `bridge`, describe the hypervisor's side of a physical interface.
    let kind = match item.get("type").line()? {
        Some("bond") => Type::Bond,
        Some("vlan") => Type::Vlan,
        _ => Type::Physical,
    };
    let mac = item.get("vlan_mac_address").or(item.get("ethernet_mac_address"));
    let mut interface = Interface::new(item, item.get("id").required()?, kind)?.with_mac(&mac)?;
    // IDs can be too long for interface names.
    if kind == Type::Bond {
        interface.name = format!("bond{}", earlier.iter().filter(|it| it.kind == kind).count());
        interface.lower = item.get("bond_links").lines()?;
        for (name, field) in
            item.entries()?.iter().filter(|(name, _)| name.starts_with("bond_") && *name != "bond_links")
        {
            options::set(&mut interface, name, field)?;
        }
    } else if kind == Type::Vlan {
        let name = format!("vlan{}", interface.set_vlan(&item.get("vlan_link"), &item.get("vlan_id"))?);
        interface.name =
            if earlier.iter().any(|it| it.name == name) { format!("{name}-{}", earlier.len()) } else { name };
    }
    match item.get("name").line()? {
        Some(name) if kind != Type::Physical || interface.mac.is_none() => {
            name.clone_into(&mut interface.name)
        }
        _ => item.get("name").ignore("interfaces are not renamed"),
    }
    Ok(interface)
}

fn services(interface: &mut Interface, parent: &Field) -> Result {
    for service in parent.get("services").items() {
        match service.get("type").required()? {
            "dns" => interface.add_dns(&service.get("address"), &service.get("search"))?,
            _ => service.ignore("only DNS services are supported"),
        }
    }
    Ok(())
}
