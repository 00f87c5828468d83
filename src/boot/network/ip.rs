//! The word `ip=`, in the forms of the kernel and of dracut.

use super::address::{Address, name};
use std::net::IpAddr;

const RIGHT: &str = "expected ip=ADDRESS::GATEWAY:MASK::INTERFACE:off:NAMESERVER or ip=INTERFACE:dhcp";

/// Whom an interface asks for an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asks {
    /// A DHCP server for IPv4.
    Dhcp4,
    /// A DHCP server for IPv6.
    Dhcp6,
    /// Both.
    Dhcp,
    /// Routers alone.
    Routers,
}

impl Asks {
    /// Both methods together. Router advertisements are always accepted.
    pub fn with(self, other: Self) -> Self {
        match (self, other) {
            (Self::Routers, only) | (only, Self::Routers) => only,
            _ if self == other => self,
            _ => Self::Dhcp,
        }
    }
}

/// What one such word says.
#[derive(Debug, PartialEq, Eq)]
pub struct IpWord<'a> {
    /// The interface, if it names one.
    pub interface: Option<&'a str>,
    /// The machine's host name.
    pub hostname: Option<&'a str>,
    /// Its address.
    pub address: Option<Address>,
    /// The way to everywhere else.
    pub gateway: Option<IpAddr>,
    /// Whom the interface asks.
    pub asks: Option<Asks>,
    /// Whom to ask for names.
    pub name_servers: Vec<IpAddr>,
    /// The longest packet, in bytes.
    pub mtu: Option<u32>,
    /// A hardware address in place of its own.
    pub mac: Option<String>,
    /// Whether the kernel reads something else in it, or nothing.
    pub exceeds_kernel: bool,
}

/// The fields of a word, parted by colons; an IPv6 address stands in brackets, which are left out.
pub fn fields(value: &str) -> Vec<&str> {
    let mut is_inside = false;
    let parts = value.split(|c| {
        is_inside = (is_inside || c == '[') && c != ']';
        c == ':' && !is_inside
    });
    parts
        .map(|field| field.strip_prefix('[').and_then(|field| field.strip_suffix(']')).unwrap_or(field))
        .collect()
}

/// Reads one; `None` where it asks for what a machine does without it: an address by DHCP.
///
/// # Errors
/// What would be right.
pub fn read(value: &str) -> Result<Option<IpWord<'_>>, String> {
    let fields = fields(value);
    let field = |number: usize| fields.get(number).copied().unwrap_or_default();
    let is_address = field(0).parse::<IpAddr>().is_ok();
    if !is_address && field(0).contains('.') && !field(0).contains(char::is_alphabetic) {
        return Err(format!("{:?} is not an IP address; {RIGHT}", field(0)));
    }
    if fields.len() == 1 && !is_address {
        return match mode(value)? {
            Some(Asks::Dhcp4) => Ok(None),
            Some(asks) => Ok(Some(IpWord { exceeds_kernel: true, ..plain(Some(asks)) })),
            None => Err("to disable DHCP, use proa.dhcp=false".to_owned()),
        };
    }
    if !is_address && !field(0).is_empty() {
        // `eth0:dhcp`, and perhaps MTU and hardware address.
        let asks = mode(field(1))?.ok_or(RIGHT)?;
        let (mtu, mac) = mtu_and_mac(&fields[2..])?;
        let interface = Some(name(field(0))?);
        return Ok(Some(IpWord { interface, mtu, mac, exceeds_kernel: true, ..plain(Some(asks)) }));
    }
    if mode(field(5)).is_ok() {
        return Err(format!("missing colon before {:?}: {RIGHT}", field(5)));
    }
    let address = match is_address {
        true => Some(address(field(0), field(3))?),
        false => None,
    };
    let asks = match (field(6), address) {
        ("", Some(_)) => None,
        ("", None) => Some(Asks::Dhcp4),
        (mode, _) => self::mode(mode)?,
    };
    if address.is_none() && asks.is_none() {
        return Err(RIGHT.to_owned());
    }
    let rest = fields.get(7..).unwrap_or_default();
    let has_mtu =
        rest.first().is_some_and(|first| first.parse::<u32>().is_ok() || first.is_empty() && rest.len() == 7);
    let (mtu, mac) = if has_mtu { mtu_and_mac(rest)? } else { (None, None) };
    // The kernel takes a third address, of a time server.
    let servers = if has_mtu { &[][..] } else { &rest[..rest.len().min(2)] };
    let servers = servers.iter().filter_map(|text| self::optional(text).transpose());
    let is_kernels = address.is_none_or(|address| address.ip().is_ipv4())
        && !has_mtu
        && asks.is_none_or(|asks| asks == Asks::Dhcp4);
    Ok(Some(IpWord {
        interface: Some(field(5)).filter(|name| !name.is_empty()).map(name).transpose()?,
        hostname: Some(field(4)).filter(|name| (1..=64).contains(&name.len())),
        address,
        gateway: optional(field(2))?,
        asks,
        name_servers: servers.collect::<Result<_, _>>()?,
        mtu,
        mac,
        exceeds_kernel: !is_kernels || !(field(3).is_empty() || field(3).contains('.')),
    }))
}

fn plain(asks: Option<Asks>) -> IpWord<'static> {
    IpWord {
        interface: None,
        hostname: None,
        address: None,
        gateway: None,
        asks,
        name_servers: Vec::new(),
        mtu: None,
        mac: None,
        exceeds_kernel: false,
    }
}

fn address(ip: &str, mask: &str) -> Result<Address, String> {
    let ip = ip.parse().map_err(|_| RIGHT)?;
    Address::new(ip, mask)
        .ok_or_else(|| format!("bad netmask {mask:?}: expected a form such as 255.255.255.0 or 24"))
}

/// An address, or none where it is empty or all zeros.
fn optional(text: &str) -> Result<Option<IpAddr>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    let address: IpAddr = text.parse().map_err(|_| format!("{text:?} is not an IP address; {RIGHT}"))?;
    Ok(Some(address).filter(|address| !address.is_unspecified()))
}

/// How an interface gets its address; `None` for by nobody.
fn mode(text: &str) -> Result<Option<Asks>, String> {
    if text.contains(',') {
        let modes: Vec<_> = text.split(',').map(mode).collect::<Result<_, _>>()?;
        return Ok(modes.into_iter().flatten().reduce(Asks::with));
    }
    match text {
        "off" | "none" | "static" => Ok(None),
        "dhcp" | "on" | "any" | "both" => Ok(Some(Asks::Dhcp4)),
        "dhcp6" => Ok(Some(Asks::Dhcp6)),
        "either6" => Ok(Some(Asks::Dhcp)),
        "auto" | "auto6" | "link6" => Ok(Some(Asks::Routers)),
        other => Err(format!("{other:?} is not one of off, dhcp, dhcp6 and auto6; {RIGHT}")),
    }
}

fn mtu_and_mac(fields: &[&str]) -> Result<(Option<u32>, Option<String>), String> {
    let Some((mtu, mac)) = fields.split_first() else { return Ok((None, None)) };
    let mtu = match *mtu {
        "" => None,
        bytes => Some(bytes.parse().map_err(|_| format!("bad MTU {bytes:?}: expected a number of bytes"))?),
    };
    match mac {
        [] | [""] => Ok((mtu, None)),
        parts if proa_base::nic::parse_mac(&parts.join(":")).is_some() => Ok((mtu, Some(parts.join(":")))),
        parts => {
            Err(format!("bad MAC address {:?}: expected a form such as 52:54:00:12:34:56", parts.join(":")))
        }
    }
}
