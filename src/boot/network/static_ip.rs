//! Applies a plain static `ip=` from the boot loader without systemd-networkd. Debian's kernel ignores it.

use std::net::{IpAddr, Ipv4Addr};
use std::{fs, io};

use proa_base::cmdline::{self, Word};

use super::wanted::Wanted;
use crate::{boot_partition::LOADER_FILE, console, settings, sys};

/// The parameter's name servers, in the format of resolv.conf(5).
const NAME_SERVERS: &str = "/run/resolv.static";

#[derive(Debug, PartialEq, Eq)]
struct Setup {
    interface: String,
    address: Ipv4Addr,
    mask: Ipv4Addr,
    gateway: Option<Ipv4Addr>,
    name_servers: Vec<IpAddr>,
}

/// `None` unless the boot loader's single IPv4 address is the whole network configuration in `all` parameters.
fn plan(loader: &[Word], all: &[Word]) -> Option<Setup> {
    let [wanted, whole] = [loader, all].map(|words| Wanted::read(words, settings::value(all, "interface")).0);
    let is_plain = wanted == whole && !wanted.exceeds_kernel && wanted.interfaces.len() == 1;
    let (name, interface) = wanted.interfaces.into_iter().next().filter(|_| is_plain)?;
    let ([network], None) = (&interface.addresses[..], interface.asks) else { return None };
    let IpAddr::V4(address) = network.ip() else { return None };
    let gateway = match interface.gateways[..] {
        [] => None,
        [IpAddr::V4(gateway)] if network.reaches(gateway.into()) => Some(gateway),
        _ => return None,
    };
    let mask = Ipv4Addr::from_bits(u32::MAX << (32 - network.prefix()));
    Some(Setup { interface: name, address, mask, gateway, name_servers: wanted.name_servers })
}

/// An interface that has not appeared yet is left to systemd-networkd.
pub fn apply(words: &[Word]) {
    let loader = cmdline::parse(&fs::read_to_string(LOADER_FILE).unwrap_or_default());
    let Some(setup) = plan(&loader, words) else { return };
    let exists = |interface: &sys::Interface| interface.index().is_ok();
    if let Some(interface) = sys::Interface::new(&setup.interface).ok().filter(exists)
        && let Err(error) = configure(&interface, &setup)
    {
        console::say(format_args!("cannot apply ip= to {}: {error}", setup.interface));
    }
}

fn configure(interface: &sys::Interface, setup: &Setup) -> io::Result<()> {
    let servers: String = setup.name_servers.iter().map(|it| format!("nameserver {it}\n")).collect();
    fs::write(NAME_SERVERS, servers)?;
    interface.up()?;
    interface.set_address(setup.address, setup.mask, setup.address | !setup.mask)?;
    setup.gateway.map_or(Ok(()), |gateway| interface.add_default_route(gateway))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anything_beyond_one_static_address_is_left_to_networkd() {
        const PLAIN: &str = "ip=10.0.0.5::10.0.0.1:255.255.254.0::eth1:off:10.0.0.2";
        let check =
            |loader, file| plan(&cmdline::parse(loader), &cmdline::parse(&format!("{file} {loader}")));
        let want = Setup {
            interface: "eth1".into(),
            address: [10, 0, 0, 5].into(),
            mask: [255, 255, 254, 0].into(),
            gateway: Some([10, 0, 0, 1].into()),
            name_servers: vec![[10, 0, 0, 2].into()],
        };
        assert_eq!(check(PLAIN, "proa.ntp=false"), Some(want));
        for (loader, file) in [
            ("", PLAIN),
            (PLAIN, "vlan=eth1.5:eth1"),
            (PLAIN, "ip=eth0:dhcp"),
            ("ip=:::::eth0:dhcp", ""),
            ("ip=10.0.0.5::10.9.0.1:255.255.255.0::eth0:off", ""),
            ("ip=[fd00::5]:::64::eth0:off", ""),
        ] {
            assert_eq!(check(loader, file), None, "{file} {loader}");
        }
    }
}
