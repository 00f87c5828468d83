//! How a machine gets its addresses: by a static `ip=` from the boot loader, by a small DHCP client,
//! or by systemd-networkd where the network has more to it.

mod address;
mod bond;
mod files;
mod ip;
pub mod names;
pub mod static_ip;
#[cfg(test)]
mod tests;
mod wanted;

use crate::{
    mounts::{MountError, told, write},
    settings, units,
};
use files::{File, by_dhcp};
use proa_base::{
    cmdline::Word,
    net::Local,
    nic::{self, Nic},
};
use std::{fs, path::Path};
use wanted::{Kind, Wanted};

/// Where files are written that hold until the machine restarts.
pub const FOLDER: &str = "/run/systemd/network";

/// Where people write theirs, in the new root.
const OWN: &str = "etc/systemd/network";

/// The name servers of the command line, as for systemd-resolved.
pub const NAME_SERVERS: &str = "/run/systemd/resolved.conf.d/cmdline.conf";

/// Where the kernel's driver makes bonds, and removes them.
const BONDS: &str = "/sys/class/net/bonding_masters";

/// What the command line asks of the network, beside what the kernel has done of it.
pub struct Network {
    wanted: Wanted,
    /// Who asks a DHCP server if no word gives an address.
    dhcp: Option<String>,
    /// Whether other cards may do so, too.
    others: bool,
    /// Whether the machine has adapters, but not yet the one that `proa.interface` names.
    is_interface_late: bool,
}

/// Who gives the machine its addresses.
#[derive(Debug, PartialEq, Eq)]
enum Way {
    /// Nobody after the kernel.
    Done,
    /// The small client, on this interface.
    Client(String),
    /// systemd-networkd, with these files and those of people.
    Networkd(Vec<File>),
}

impl Network {
    /// Reads the words; and what is wrong with those that cannot be read, a line each. `locals`
    /// are the addresses that the kernel has given.
    pub fn read(words: &[Word], locals: &[Local]) -> (Self, Vec<String>) {
        Self::read_with(words, locals, &nic::list())
    }

    fn read_with(words: &[Word], locals: &[Local], nics: &[Nic]) -> (Self, Vec<String>) {
        let words = &names::resolve(words, nics);
        let cluster = settings::value(words, "interface");
        let (mut wanted, faults) = Wanted::read(words, cluster);
        wanted.inherit_bond_macs(nics);
        if is_done(&wanted, locals) {
            wanted = Wanted { hostname: wanted.hostname, ..Wanted::default() };
        }
        let has_address = locals.iter().any(|local| local.address.is_ipv4() && !local.address.is_loopback());
        let dhcp = settings::dhcp(words, has_address).map(str::to_owned);
        let others = settings::value(words, "dhcp").is_empty();
        let is_interface_late =
            cluster != "eth0" && !nics.is_empty() && nics.iter().all(|nic| nic.name != cluster);
        (Self { wanted, dhcp, others, is_interface_late }, faults)
    }

    /// The host name in `ip=`.
    pub fn hostname(&self) -> Option<&str> {
        self.wanted.hostname.as_deref()
    }

    /// Whether the words say how this interface gets its addresses.
    pub fn has(&self, interface: &str) -> bool {
        self.wanted.interfaces.contains_key(interface)
    }

    /// `cards` is how many the machine has; `is_own` whether people wrote files for networkd.
    fn way(&self, cards: usize, is_own: bool) -> Way {
        let asked = self.dhcp.as_ref().filter(|name| !self.has(name));
        if !self.wanted.interfaces.is_empty() {
            // A word that names who asks is for one more interface.
            let more = asked.filter(|_| !self.others).map(|name| by_dhcp(name, false));
            return Way::Networkd(
                self.wanted.files().into_iter().chain(more.into_iter().flatten()).collect(),
            );
        }
        match asked {
            Some(name) if is_own || self.others && (cards > 1 || self.is_interface_late) => {
                Way::Networkd(by_dhcp(name, self.others))
            }
            Some(name) => Way::Client(name.clone()),
            None if is_own => Way::Networkd(Vec::new()),
            None => Way::Done,
        }
    }

    /// Has systemd start who gives the machine its addresses. `root` is the new root with all
    /// that people changed in it.
    ///
    /// # Errors
    /// When a file cannot be written.
    pub fn start(&self, root: &Path) -> Result<(), MountError> {
        if !self.wanted.name_servers.is_empty() {
            let servers: Vec<String> = self.wanted.name_servers.iter().map(ToString::to_string).collect();
            write(Path::new(NAME_SERVERS), &format!("[Resolve]\nDNS={}\n", servers.join(" ")))?;
            units::add("systemd-resolved.service")?;
        }
        let is_own = fs::read_dir(root.join(OWN)).is_ok_and(|mut files| files.next().is_some());
        match self.way(nic::list().len(), is_own) {
            Way::Done => Ok(()),
            Way::Client(name) => units::add_instance("dhcp", &name),
            Way::Networkd(files) => {
                self.remove_bonds()?;
                for File { name, text } in &files {
                    write(&Path::new(FOLDER).join(name), text)?;
                }
                units::add("network-state.service")
            }
        }
    }

    /// The names and texts of files with which systemd-networkd alone sets up this network.
    pub fn networkd_files(&self, has_own_files: bool) -> Vec<(String, String)> {
        let files = match self.way(nic::list().len(), has_own_files) {
            Way::Done => Vec::new(),
            Way::Client(name) => by_dhcp(&name, false),
            Way::Networkd(files) => files,
        };
        files.into_iter().map(|File { name, text }| (name, text)).collect()
    }

    /// The name servers in the parameters.
    pub fn name_servers(&self) -> &[std::net::IpAddr] {
        &self.wanted.name_servers
    }

    /// An existing bond would keep its mode.
    fn remove_bonds(&self) -> Result<(), MountError> {
        let path = Path::new(BONDS);
        let known = fs::read_to_string(path).unwrap_or_default();
        let is_wanted = |name: &&str| {
            let interface = self.wanted.interfaces.get(*name);
            interface.is_some_and(|interface| matches!(interface.kind, Kind::Bond { .. }))
        };
        let mut bonds = known.split_whitespace().filter(is_wanted);
        bonds.try_for_each(|name| told(fs::write(path, format!("-{name}")), "remove a bond through", path))
    }
}

/// Whether [`static_ip`] has done all that the words ask for.
fn is_done(wanted: &Wanted, locals: &[Local]) -> bool {
    let mut interfaces = wanted.interfaces.iter();
    let (Some((name, interface)), None) = (interfaces.next(), interfaces.next()) else { return false };
    let mut its = locals.iter().filter(|local| local.interface == *name && local.address.is_ipv4());
    !wanted.exceeds_kernel
        && match interface.addresses[..] {
            [] => its.next().is_some(),
            [address] => its.any(|local| local.address == address.ip()),
            _ => false,
        }
}

/// What is wrong with words that ask for a network, a line each.
pub fn faults(words: &[Word]) -> Vec<String> {
    Wanted::read(words, settings::value(words, "interface")).1
}
