//! The `interfaces` and `dns` sections of DigitalOcean's metadata.

use std::net::IpAddr;

use super::networkd::{self, Interface, Type};
use super::prefixed;
use crate::{Result, builder::Builder, reader::Field};

pub fn translate(builder: &mut Builder, root: &Field) -> Result {
    let (mut interfaces, known) = (Vec::new(), &mut builder.addresses);
    let roles = [
        ("public", &mut known.public_ipv4, &mut known.public_ipv6),
        ("private", &mut known.private_ipv4, &mut known.private_ipv6),
    ];
    for (role, ipv4, ipv6) in roles {
        for (index, item) in root.get("interfaces").get(role).items().iter().enumerate() {
            item.get("type").accept();
            item.get("mac").required()?;
            let mut interface = Interface::new(item, &format!("{role}{index}"), Type::Physical)?
                .with_mac(&item.get("mac"))?;
            for key in ["ipv4", "ipv6", "anchor_ipv4", "anchor_ipv6"]
                .into_iter()
                .filter(|key| item.get(key).is_set())
            {
                let subnet = item.get(key);
                let address =
                    prefixed(&subnet.get("ip_address"), &subnet.get("netmask").or(subnet.get("cidr")))?;
                interface.section("Network").add("Address", [address]);
                match address.addr() {
                    IpAddr::V4(address) => *ipv4 = ipv4.or(Some(address)),
                    IpAddr::V6(address) => *ipv6 = ipv6.or(Some(address)),
                }
                // The gateways of the private and anchor subnets are not default routes.
                match role == "public" && !key.starts_with("anchor") {
                    true => interface.add_gateway(&subnet.get("gateway"), None)?,
                    false => subnet.get("gateway").accept(),
                }
            }
            interface.add_dns(&root.get("dns").get("nameservers"), &root.get("dns").get("search"))?;
            interfaces.push(interface);
        }
    }
    if interfaces.is_empty() { Ok(()) } else { networkd::write(builder, interfaces) }
}
