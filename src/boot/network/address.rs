//! Addresses with their networks, and names of interfaces, as the words have them.

use proa_base::nic;
use std::{
    fmt,
    net::{IpAddr, Ipv4Addr},
};

/// An address and how many of its first bits are its network's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Address {
    ip: IpAddr,
    prefix: u8,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ip, self.prefix)
    }
}

impl Address {
    /// An address and its mask, which is `255.255.255.0` or `24`. Without one it is that of the
    /// class of an IPv4 address, as to the kernel.
    pub fn new(ip: IpAddr, mask: &str) -> Option<Self> {
        let most = if ip.is_ipv4() { 32 } else { 128 };
        let prefix = match (mask, ip) {
            ("", IpAddr::V4(ip)) => class_prefix(ip),
            (mask, IpAddr::V4(_)) if mask.contains('.') => {
                let mask: Ipv4Addr = mask.parse().ok()?;
                let ones = mask.to_bits().leading_ones();
                (mask.to_bits().count_ones() == ones).then_some(ones as u8)?
            }
            (mask, _) => mask.parse().ok()?,
        };
        (1..=most).contains(&prefix).then_some(Self { ip, prefix })
    }

    /// `10.1.0.0/16`, `[fd00::]/64`; without a mask one machine.
    pub fn read(text: &str) -> Option<Self> {
        let (ip, mask) = text.split_once('/').map_or((text, None), |(ip, mask)| (ip, Some(mask)));
        let ip: IpAddr = ip.trim_matches(['[', ']']).parse().ok()?;
        match mask {
            Some("0") if ip.is_unspecified() => Some(Self { ip, prefix: 0 }),
            Some("") => None,
            Some(mask) => Self::new(ip, mask),
            None => Self::new(ip, if ip.is_ipv4() { "32" } else { "128" }),
        }
    }

    /// The address alone.
    pub fn ip(self) -> IpAddr {
        self.ip
    }

    /// The prefix length in bits.
    pub fn prefix(self) -> u8 {
        self.prefix
    }

    /// Whether `other` is in the same network.
    pub fn reaches(self, other: IpAddr) -> bool {
        let (own, other, bits) = match (self.ip, other) {
            (IpAddr::V4(own), IpAddr::V4(other)) => (own.to_bits().into(), other.to_bits().into(), 32),
            (IpAddr::V6(own), IpAddr::V6(other)) => (own.to_bits(), other.to_bits(), 128),
            _ => return false,
        };
        let differing: u128 = own ^ other;
        differing.checked_shr(bits - u32::from(self.prefix)).unwrap_or_default() == 0
    }
}

/// The network of an address before there were masks.
fn class_prefix(ip: Ipv4Addr) -> u8 {
    match ip.octets()[0] {
        0..128 => 8,
        128..192 => 16,
        _ => 24,
    }
}

/// The name of an interface, which becomes that of a file.
///
/// # Errors
/// What would be right.
pub fn name(text: &str) -> Result<&str, String> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-@".contains(c);
    let is_name = !text.is_empty() && !text.starts_with('.') && text.chars().all(is_plain);
    nic::check_selector(if is_name { text } else { "/" }).map(|()| text)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn masks_are_numbers_or_addresses() {
        #[rustfmt::skip]
        let cases = [
            ("10.0.0.5", "24",              Some("10.0.0.5/24")),
            ("10.0.0.5", "255.255.252.0",   Some("10.0.0.5/22")),
            ("10.0.0.5", "255.255.255.255", Some("10.0.0.5/32")),
            ("10.0.0.5", "",                Some("10.0.0.5/8")),
            ("172.16.0.5", "",              Some("172.16.0.5/16")),
            ("192.168.0.5", "",             Some("192.168.0.5/24")),
            ("10.0.0.5", "255.0.255.0",     None),
            ("10.0.0.5", "0.0.0.0",         None),
            ("10.0.0.5", "33",              None),
            ("10.0.0.5", "0",               None),
            ("10.0.0.5", "x",               None),
            ("fd00::5",  "64",              Some("fd00::5/64")),
            ("fd00::5",  "",                None),
            ("fd00::5",  "255.255.0.0",     None),
        ];
        for (ip, mask, want) in cases {
            let got = Address::new(ip.parse().unwrap(), mask).map(|address| address.to_string());
            assert_eq!(got.as_deref(), want, "{ip} {mask}");
        }
    }

    #[test]
    fn a_network_reaches_its_own() {
        #[rustfmt::skip]
        let cases = [
            ("10.0.0.5/24", "10.0.0.1",  true),
            ("10.0.0.5/24", "10.0.1.1",  false),
            ("10.0.0.5",    "10.0.0.4",  false),
            ("0.0.0.0/0",   "10.0.0.4",  true),
            ("[::]/0",      "fd00::1",   true),
            ("fd00::5/64",  "fd00::1",   true),
            ("fd00::5/64",  "fd01::1",   false),
            ("fd00::5/64",  "10.0.0.1",  false),
        ];
        for (own, other, want) in cases {
            assert_eq!(Address::read(own).unwrap().reaches(other.parse().unwrap()), want, "{own} {other}");
        }
    }

    #[test]
    fn names_are_those_of_files_and_interfaces() {
        for good in ["eth0", "eth0.10", "enp3s0f1", "bond-a"] {
            assert_eq!(name(good), Ok(good));
        }
        for bad in ["", "..", "a/b", "a b", "eth*", "a-name-of-16-chr"] {
            assert!(name(bad).is_err(), "{bad}");
        }
    }
}
