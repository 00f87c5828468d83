//! The list of network interfaces with their addresses. Source: rtnetlink(7).

use std::{collections::BTreeMap, io, net::IpAddr};

use ipnet::IpNet;
use proa_network_model::ruleset::host::Link;

use super::{Netlink, Payload, attribute, field, value};

/// The sizes of `struct ifinfomsg` and `struct ifaddrmsg`. Both have the interface's index at offset 4.
const LINK_HEADER_BYTES: usize = 16;
const ADDRESS_HEADER_BYTES: usize = 8;

/// All interfaces, whether or not they are up.
pub fn all() -> io::Result<Vec<Link>> {
    let netlink = Netlink::open(libc::NETLINK_ROUTE)?;
    let request = |bytes| Payload::new(&[&vec![0; bytes]]);
    let found = netlink.query(libc::RTM_GETLINK, libc::NLM_F_DUMP, request(LINK_HEADER_BYTES), link)?;
    let names: BTreeMap<u32, String> =
        found.iter().map(|(index, _, link)| (*index, link.name.clone())).collect();
    let mut links = BTreeMap::new();
    for (index, master, link) in found {
        links.insert(index, Link { master: master.and_then(|it| names.get(&it).cloned()), ..link });
    }
    for (index, address) in
        netlink.query(libc::RTM_GETADDR, libc::NLM_F_DUMP, request(ADDRESS_HEADER_BYTES), address)?
    {
        links.entry(index).and_modify(|link: &mut Link| link.addresses.push(address));
    }
    Ok(links.into_values().collect())
}

/// The interface's index, that of its master, and its description.
fn link(message: &[u8]) -> Option<(u32, Option<u32>, Link)> {
    let text = |path: &[u16]| {
        let bytes = attribute(message.get(LINK_HEADER_BYTES..)?, path)?.strip_suffix(b"\0")?;
        Some(String::from_utf8_lossy(bytes).into_owned())
    };
    let kind = text(&[libc::IFLA_LINKINFO, libc::IFLA_INFO_KIND]).unwrap_or_default();
    let master = value(message, LINK_HEADER_BYTES, &[libc::IFLA_MASTER]).map(u32::from_ne_bytes);
    let link = Link { name: text(&[libc::IFLA_IFNAME])?, kind, ..Link::default() };
    Some((u32::from_ne_bytes(field(message, 4)?), master, link))
}

fn address(message: &[u8]) -> Option<(u32, IpNet)> {
    let ([family, prefix], attributes) = (field(message, 0)?, message.get(ADDRESS_HEADER_BYTES..)?);
    // On a point-to-point link, IFA_ADDRESS is the peer's.
    let bytes = attribute(attributes, &[libc::IFA_LOCAL]).or(attribute(attributes, &[libc::IFA_ADDRESS]))?;
    let address = match i32::from(family) {
        libc::AF_INET => IpAddr::from(field::<4>(bytes, 0)?),
        libc::AF_INET6 => IpAddr::from(field::<16>(bytes, 0)?),
        _ => return None,
    };
    Some((u32::from_ne_bytes(field(message, 4)?), IpNet::new(address, prefix).ok()?))
}
