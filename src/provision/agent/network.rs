//! The network during provisioning. It is configured only in `/run`, so a bad file leaves nothing behind.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use proa_base::cmdline::{Word, last};
use proa_base::{machine::outward_address, net, nic};
use proa_boot::reconfigure::{self, NETWORK_UNITS};
use proa_config::change::words;
use proa_provision_model::{Addresses, Config, has_variables};

use crate::system::{About, read_text, run, scratch, systemctl, wait_for};
use crate::{Result, plan};

const DIRECTORY: &str = "/etc/systemd/network/";
/// Longer than a switch with spanning tree takes to forward DHCP.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(60);

/// The parameters and networkd files that determine the network.
#[derive(PartialEq)]
struct Setup {
    words: Vec<Word>,
    files: BTreeMap<String, Vec<u8>>,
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

    /// Waits until the machine has the values of the address variables.
    pub fn addresses(&self, platform: Addresses) -> Result<Addresses> {
        let current = || addresses(self.active.as_ref().map_or(&[], |it| &it.words), platform);
        wait_for(ADDRESS_TIMEOUT, || Some(current()).filter(|it| it.private_ipv4.is_some()))
            .or_else(|| Some(current()).filter(|it| it.private_ipv6.is_some()))
            .ok_or(
                "the user data needs the machine's IP address, but it has none; check DHCP or set ip=".into(),
            )
    }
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
        let files =
            config.files.iter().filter(|(_, it)| !it.parts().is_empty()).filter_map(|(path, entry)| {
                let name = path.strip_prefix(DIRECTORY)?.to_owned();
                Some((name, entry.parts().iter().map(|it| it.bytes()).collect::<Option<Vec<_>>>()?.concat()))
            });
        Ok(Self { words, files: files.collect() })
    }

    fn write_files(&self, directory: &Path) -> Result {
        self.files
            .iter()
            .try_for_each(|(name, bytes)| proa_base::file::replace(&directory.join(name), bytes).about(name))
    }
}

fn configured_interfaces() -> BTreeSet<String> {
    let locals = net::locals().unwrap_or_default().into_iter().filter(|local| local.address.is_ipv4());
    locals.filter_map(|local| Some(local.interface.split(':').next()?.to_owned())).collect()
}

/// The platform's addresses, completed with the machine's own. A configured cluster network takes precedence.
pub fn addresses(words: &[Word], platform: Addresses) -> Addresses {
    let mut locals = net::locals().unwrap_or_default();
    let (subnet, interface) =
        (last(words, "proa.network").and_then(|it| it.parse().ok()), last(words, "proa.interface"));
    let ipv4 =
        |address| if let IpAddr::V4(it) = address { Some(it).filter(|it| !it.is_loopback()) } else { None };
    let own = ipv4(net::choose(&locals, subnet, nic::resolve(interface.unwrap_or("eth0"), &nic::list())));
    let is_configured = subnet.is_some() || interface.is_some();
    let private_ipv4 = platform.private_ipv4.filter(|_| !is_configured).or(own);
    locals.retain(|local| local.address.is_ipv6());
    let ipv6 = if let IpAddr::V6(it) = net::choose(&locals, None, "") { Some(it) } else { None };
    Addresses {
        private_ipv4,
        public_ipv4: platform
            .public_ipv4
            .or(outward_address().ok().flatten().and_then(ipv4))
            .or(private_ipv4),
        private_ipv6: platform.private_ipv6.or(ipv6),
        public_ipv6: platform.public_ipv6.or(ipv6),
    }
}
