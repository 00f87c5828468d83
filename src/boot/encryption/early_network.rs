//! The network of a locked machine. systemd has not started, so `/init` runs systemd-networkd itself.

use std::fs;
use std::net::IpAddr;
use std::path::{Component, Path, PathBuf};
use std::process::{Child, Stdio};

use proa_base::{cmdline, ids::MachineId, net, nic};

use super::network_record::Setup;
use super::tools::{EARLY_RUN, command, run};
use super::{About, Result};
use crate::{identity::Identity, mounts, network::Network, stage2, sys};

/// A running network. Dropping it leaves the interfaces without addresses, as the normal boot expects them.
pub struct EarlyNetwork {
    networkd: Child,
    name_servers: Vec<IpAddr>,
    /// The virtual interfaces that existed before.
    preexisting: Vec<PathBuf>,
}

fn entries(path: impl AsRef<Path>) -> Vec<PathBuf> {
    fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

fn virtual_interfaces() -> Vec<PathBuf> {
    entries("/sys/devices/virtual/net")
}

/// The addresses at which other hosts can reach this one.
pub fn addresses() -> Vec<IpAddr> {
    let is_local =
        |it: &IpAddr| it.is_loopback() || matches!(it, IpAddr::V6(it) if it.is_unicast_link_local());
    net::locals().unwrap_or_default().into_iter().map(|it| it.address).filter(|it| !is_local(it)).collect()
}

impl EarlyNetwork {
    /// DHCP servers know the machine by its ID and name, and should give it its usual address.
    pub fn start(setup: &Setup, id: MachineId, name: &str) -> Result<Self> {
        let (words, directory) = (cmdline::parse(&setup.parameters), Path::new(EARLY_RUN));
        let (network, _) = Network::read(&words, &[]);
        let _ = fs::remove_dir_all(directory.join("systemd"));
        fs::write(directory.join("machine-id"), format!("{id}\n")).about(EARLY_RUN)?;
        if !name.is_empty() {
            sys::set_hostname(name).about("cannot set the host name")?;
        }
        // The record is on the boot partition, which a thief can write.
        let is_inside =
            |name: &str| Path::new(name).components().all(|it| matches!(it, Component::Normal(_)));
        for (name, text) in
            network.networkd_files(!setup.files.is_empty()).into_iter().chain(setup.files.clone())
        {
            if !is_inside(&name) {
                continue;
            }
            mounts::write(&directory.join("systemd/network").join(&name), &text)
                .about("cannot configure the network")?;
            // The kernel cannot request a module before the root switch.
            for kind in text
                .lines()
                .filter_map(|line| line.trim().strip_prefix("Kind="))
                .filter(|_| name.ends_with(".netdev"))
            {
                let _ = run(&["modprobe", &format!("rtnl-link-{kind}")], "");
            }
        }
        if let Some(claim) = stage2::begin_claim(&words, &network) {
            stage2::tell_address(claim, Identity::Kept(id));
        }
        let preexisting = virtual_interfaces();
        let mut networkd = command(&["../lib/systemd/systemd-networkd"]);
        let networkd = networkd
            .env("SYSTEMD_LOG_TARGET", "null")
            .stdin(Stdio::null())
            .spawn()
            .about("cannot run systemd-networkd")?;
        Ok(Self { networkd, name_servers: network.name_servers().to_vec(), preexisting })
    }

    /// Writes `resolv.conf` with the servers and domains that are known by now.
    pub fn update_name_servers(&self) {
        let directory = Path::new(EARLY_RUN);
        let links = entries(directory.join("systemd/netif/links"));
        let state: String = links.iter().filter_map(|path| fs::read_to_string(path).ok()).collect();
        let values = |key| {
            state.lines().filter_map(move |line| line.strip_prefix(key)).flat_map(str::split_whitespace)
        };
        let configured = self.name_servers.iter().map(IpAddr::to_string);
        let servers =
            configured.chain(values("DNS=").filter_map(|it| Some(it.split('#').next()?.to_owned())));
        let text: String = servers.map(|server| format!("nameserver {server}\n")).collect();
        let domains = Vec::from_iter(values("DOMAINS=")).join(" ");
        // A failed lookup reports the consequence.
        let _ = fs::write(directory.join("resolv.conf"), format!("{text}search {domains}\n"));
    }
}

impl Drop for EarlyNetwork {
    fn drop(&mut self) {
        // With SIGTERM, it would release its DHCP lease.
        let _ = self.networkd.kill().and_then(|()| self.networkd.wait());
        let created =
            virtual_interfaces().into_iter().filter(|it| it.is_dir() && !self.preexisting.contains(it));
        let deletions =
            created.map(|it| format!("link delete dev {}\n", it.file_name().unwrap_or_default().display()));
        let flushes = nic::list()
            .into_iter()
            .map(|it| format!("route flush dev {0}\naddress flush dev {0} scope global\n", it.name));
        // A VLAN disappears with its parent.
        let _ = run(&["ip", "-force", "-batch", "-"], &deletions.chain(flushes).collect::<String>());
    }
}
