//! The network during provisioning. It is configured only in `/run`, so a bad file leaves nothing behind.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use proa_base::cmdline::{Word, last};
use proa_base::{machine::outward_address, net, nic};
use proa_boot::reconfigure::{self, NETWORK_UNITS};
use proa_config::change::words;
use proa_provision_model::{Addresses, Config, Interfaces, NoAddress, has_variables};

use crate::record::Record;
use crate::system::{About, command_line, read_text, run, say, scratch, systemctl, wait_for};
use crate::{Result, plan};

const DIRECTORY: &str = "/etc/systemd/network/";
/// Longer than a switch with spanning tree takes to forward DHCP.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(60);
/// The part of it that passes without a message.
const SILENT_WAIT: Duration = Duration::from_secs(5);

/// The parameters and networkd files that determine the network.
#[derive(PartialEq)]
struct Setup {
    words: Vec<Word>,
    files: BTreeMap<String, String>,
    /// An adapter that is attached later needs a new setup.
    adapters: Vec<nic::Nic>,
}

pub struct Network {
    /// The interfaces that got their addresses before systemd started.
    preconfigured: BTreeSet<String>,
    active: Option<Setup>,
}

impl Network {
    pub fn new() -> Self {
        Self { preconfigured: configured_interfaces(), active: None }
    }

    /// Starts the network that `config` describes, unless it is running.
    pub fn start(&mut self, config: &Config) -> Result {
        let setup = Setup::of(config)?;
        if self.active.as_ref() == Some(&setup) {
            return Ok(());
        }
        systemctl(&[&["stop"], &NETWORK_UNITS[..]].concat())?;
        self.flush()?;
        let root = scratch("root")?;
        let _ = std::fs::remove_dir_all(&root);
        setup.write_files(&root.join(&DIRECTORY[1..]))?;
        let units = reconfigure::run(&setup.words, &root).about("cannot configure the network")?;
        setup.write_files("/run/systemd/network".as_ref())?;
        // The exit status would include NTP, without which downloads usually work.
        let _ = systemctl(
            &["start", "basic.target"].into_iter().chain(units.iter().map(|it| &**it)).collect::<Vec<_>>(),
        );
        self.active = Some(setup);
        Ok(())
    }

    /// Removes the addresses that the stopped network units have left.
    pub fn flush(&mut self) -> Result {
        self.active = None;
        let flush = |name: &String| run(&["ip", "-4", "addr", "flush", "dev", name]).map(drop);
        let is_bridge = |name: &&String| name.starts_with("docker0");
        configured_interfaces()
            .difference(&self.preconfigured)
            .filter(|it| !is_bridge(it))
            .try_for_each(flush)
    }

    /// Adds a link-local address if there is no other, for a cloud without DHCP.
    pub fn add_link_local(&self) -> Result {
        if configured_interfaces().iter().all(|name| name == "lo" || name.starts_with("docker0")) {
            run(&["ip", "addr", "add", "169.254.0.2/16", "dev", "eth0"])?;
        }
        Ok(())
    }

    /// Whether the network is running.
    pub fn is_active(&self) -> bool {
        self.active.is_some()
    }

    /// Whether it is running and has an address at which the machine can be reached.
    pub fn is_usable(&self) -> bool {
        self.is_active() && self.interfaces().addresses(&Addresses::default()).public_ipv4.is_some()
    }

    /// Starts the network of `config` if it describes one, unless a working one would be replaced.
    pub fn start_unless_usable(&mut self, config: &Config) -> Result {
        if self.is_usable() || Setup::of(config)? == Setup::of(&Config::default())? {
            return Ok(());
        }
        self.start(config)
    }

    fn interfaces(&self) -> Interfaces {
        interfaces(self.active.as_ref().map_or(&[], |it| &it.words))
    }

    /// Waits for the adapter that `config` selects for the cluster, which a cloud may attach after the boot.
    pub fn wait_for_adapter(&mut self, config: &Config) -> Result {
        let words = Setup::of(config)?.words;
        let is_adapter = |name: &str| name.starts_with("eth") || nic::parse_mac(name).is_some();
        if !last(&words, "proa.interface").is_some_and(is_adapter) {
            return Ok(());
        }
        self.start(config)?;
        wait(|| self.interfaces().private_ipv4(&Addresses::default())).map(drop)
    }

    /// Waits for the values of the address variables and replaces them. If the daemons are to use a private
    /// network, its interface becomes the cluster's.
    pub fn substitute(&mut self, config: &mut Config, platform: &Addresses) -> Result {
        self.start(config)?;
        if !config.needs("$private_ipv4") && !config.needs("$public_ipv4") {
            // IPv6 addresses are optional, so they get only as much time as any address takes.
            let has_ipv6 = || self.interfaces().addresses(platform).public_ipv6.is_some();
            wait(|| self.is_usable().then_some(()).ok_or(NoAddress::Offline))
                .or_else(|error| if has_ipv6() { Ok(()) } else { Err(error) })?;
        }
        let (addresses, interface) = wait(|| {
            let interfaces = self.interfaces();
            let interface = match config.has_parameter_with("$private_ipv4") {
                true => interfaces.cluster_interface(platform)?.map(str::to_owned),
                false => None,
            };
            Ok((interfaces.values_for(config, platform)?, interface))
        })?;
        config.substitute(&addresses);
        config.parameters.extend(interface.map(|name| format!("proa.interface={name}")));
        Ok(())
    }
}

/// Polls `probe` until it succeeds. A missing private network fails at once: only new metadata can supply it.
fn wait<T>(probe: impl Fn() -> Result<T, NoAddress>) -> Result<T> {
    let is_final = |result: &Result<T, NoAddress>| matches!(result, Ok(_) | Err(NoAddress::OnlyPublic(_)));
    let poll = |timeout| wait_for(timeout, || Some(probe()).filter(is_final)).unwrap_or_else(&probe);
    match poll(SILENT_WAIT) {
        result if is_final(&result) => result,
        result => {
            result.err().into_iter().for_each(|cause| say(format!("waiting: {cause}")));
            poll(ADDRESS_TIMEOUT - SILENT_WAIT)
        }
    }
    .map_err(|cause| cause.to_string())
}

impl Setup {
    fn of(config: &Config) -> Result<Self> {
        let parameters = config.parameters.iter().filter(|it| !has_variables(it)).cloned().collect();
        let removed_parameters = config.removed_parameters.clone();
        let text = plan::parameters::text(&Config { parameters, removed_parameters, ..Config::default() })?;
        let mut words = words(&(text + &read_text(proa_boot::LOADER_FILE)));
        words.retain(|word| {
            word.key.split_once('.').is_none_or(|(namespace, _)| ["proa", "rd"].contains(&namespace))
        });
        Ok(Self { words, files: files(config), adapters: nic::list() })
    }

    fn write_files(&self, directory: &Path) -> Result {
        self.files.iter().try_for_each(|(name, text)| {
            proa_base::file::replace(&directory.join(name), text.as_bytes()).about(name)
        })
    }
}

/// The inline files for systemd-networkd, by their path in its directory.
pub fn files(config: &Config) -> BTreeMap<String, String> {
    let files = config.files.iter().filter(|(_, it)| !it.parts().is_empty()).filter_map(|(path, entry)| {
        let name = path.strip_prefix(DIRECTORY)?.to_owned();
        let bytes = entry.parts().iter().map(|it| it.bytes()).collect::<Option<Vec<_>>>()?.concat();
        Some((name, String::from_utf8_lossy(&bytes).into_owned()))
    });
    files.collect()
}

fn configured_interfaces() -> BTreeSet<String> {
    let locals = net::locals().unwrap_or_default().into_iter().filter(|local| local.address.is_ipv4());
    locals.filter_map(|local| Some(local.interface.split(':').next()?.to_owned())).collect()
}

/// The machine's current addresses, with the cluster network that `words` select.
pub fn interfaces(words: &[Word]) -> Interfaces {
    Interfaces {
        locals: net::locals().unwrap_or_default(),
        named: last(words, "proa.interface").map(|it| nic::resolve(it, &nic::list()).to_owned()),
        subnet: last(words, "proa.network").and_then(|it| it.parse().ok()),
        outward: outward_address().ok().flatten(),
    }
}

/// The addresses of a running machine. It waits for a configured cluster network, but not for ever.
pub fn current_addresses(record: &Record) -> Addresses {
    let words = command_line();
    let probe = || {
        let interfaces = interfaces(&words);
        let platform = record.platform_addresses(&interfaces);
        match interfaces.private_ipv4(&platform) {
            Err(cause @ (NoAddress::Interface(_) | NoAddress::Subnet(_))) => {
                Err((cause, interfaces.addresses(&platform)))
            }
            _ => Ok(interfaces.addresses(&platform)),
        }
    };
    wait_for(ADDRESS_TIMEOUT, || probe().ok()).map_or_else(probe, Ok).unwrap_or_else(|(cause, addresses)| {
        say(format!("the private address is empty: {cause}"));
        addresses
    })
}
