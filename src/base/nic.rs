//! The machine's Ethernet adapters, and their selection by MAC address.

use std::{fs, path::PathBuf};

/// A physical or paravirtual Ethernet adapter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Nic {
    /// The interface name.
    pub name: String,
    /// The MAC address in lowercase with colons.
    pub mac: String,
    /// The name of its kernel driver.
    pub driver: String,
}

/// Normalizes a MAC address that is written with colons or dashes.
pub fn parse_mac(text: &str) -> Option<String> {
    let bytes: Vec<&str> = text.split([':', '-']).collect();
    let is_byte = |byte: &&str| byte.len() == 2 && byte.chars().all(|digit| digit.is_ascii_hexdigit());
    (bytes.len() == 6 && bytes.iter().all(is_byte)).then(|| bytes.join(":").to_ascii_lowercase())
}

/// The adapters in the order in which the kernel detected them.
pub fn list() -> Vec<Nic> {
    /// Source: linux/if_arp.h, `ARPHRD_ETHER`.
    const ETHERNET: &str = "1";
    let read = |path: PathBuf| {
        let attribute = |name| Some(fs::read_to_string(path.join(name)).ok()?.trim().to_owned());
        let driver = fs::read_link(path.join("device/driver")).ok()?.file_name()?.to_str()?.to_owned();
        let nic = Nic { name: path.file_name()?.to_str()?.to_owned(), mac: attribute("address")?, driver };
        (attribute("type")? == ETHERNET).then_some((attribute("ifindex")?.parse::<u32>().ok()?, nic))
    };
    let entries = fs::read_dir("/sys/class/net").into_iter().flatten().flatten();
    let nics: std::collections::BTreeMap<u32, Nic> = entries.filter_map(|entry| read(entry.path())).collect();
    nics.into_values().collect()
}

/// The name of the adapter whose MAC address is `selector`; otherwise `selector` itself.
pub fn resolve<'a>(selector: &'a str, nics: &'a [Nic]) -> &'a str {
    parse_mac(selector)
        .and_then(|mac| nics.iter().find(|nic| nic.mac == mac))
        .map_or(selector, |nic| &nic.name)
}

/// Checks a setting that is an interface name or a MAC address.
///
/// # Errors
/// It is neither.
pub fn check_selector(value: &str) -> Result<(), String> {
    match parse_mac(value) {
        Some(_) => Ok(()),
        None => {
            crate::settings::checks::interface(value).map_err(|error| format!("{error}, or a MAC address"))
        }
    }
}
