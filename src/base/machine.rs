//! The machine-wide settings: `proa.*` on the kernel command line.

use crate::{
    net,
    settings::{Program, checks, setting, switch},
};
use std::{io, net::IpAddr, path::PathBuf};

/// The keys that belong to the machine and not to one daemon; read by `/init` and,
/// for the address to tell others, by the daemons.
pub const MACHINE: Program = Program {
    name: "init",
    cmdline: "proa",
    env: "PROA",
    settings: &[
        setting(
            "network",
            "",
            "the cluster's network: each machine gives itself an address in it",
            checks::network,
        ),
        setting("interface", "eth0", "the interface on the cluster's network", checks::interface),
        setting("dhcp", "", "the only interface that asks a DHCP server, false for none", checks::interface),
        switch("plain", "false", "start without what was changed outside of /var", checks::boolean),
        switch(
            "autologin",
            "false",
            "a root shell without a password on the consoles, or on the one named: ttyS1",
            checks::interface,
        ),
        setting(
            "watchdog",
            "60",
            "seconds without a sign of life after which the machine restarts; 0 never",
            checks::number,
        ),
        setting(
            "min-ttl-ms",
            "1000",
            "the kernel kills a process rather than evict memory used within this many milliseconds; 0 disables that",
            checks::number,
        ),
        setting(
            "ntp",
            "",
            "who sets the clock, parted by commas; servers of the network or a public one unless set, false for nobody",
            checks::hosts,
        ),
        setting(
            "timezone",
            "",
            "the machine's time zone, Europe/Berlin: that of its logs, containers and reboot windows; else UTC",
            checks::timezone,
        ),
        setting(
            "disk",
            "",
            "the disk to start from, /dev/nvme0n1; any with a system unless named",
            checks::any,
        ),
        setting("slot", "", "the slot that a kernel was started for; set by /init alone", checks::any),
        setting(
            "key",
            "",
            "the cluster's key, which closes it; taken out of the command line by /init",
            checks::any,
        ),
        setting("key-file", "/var/lib/proa/key", "where a machine keeps that key", checks::any),
    ],
};

/// The address to tell others: [`net::choose`] of what this machine has.
///
/// A bad setting counts as none: `/init` has named it on the console.
///
/// # Errors
/// What getifaddrs(3) says.
pub fn advertised_address() -> io::Result<IpAddr> {
    let settings = MACHINE.settle_here(&[], &[]).ok();
    let value = |name| settings.as_ref().map_or("", |settings| settings.get(name));
    Ok(net::choose(&net::locals()?, value("network").parse().ok(), value("interface")))
}

/// Where this machine keeps its cluster's key, if it has one.
pub fn key_file() -> PathBuf {
    let settings = MACHINE.settle_here(&[], &[]).ok();
    let default = MACHINE.find("key-file").map_or("", |setting| setting.default);
    PathBuf::from(settings.as_ref().map_or(default, |settings| settings.get("key-file")))
}

/// The address of the interface that leads out of the machine's networks; `None` if none does.
///
/// # Errors
/// What getifaddrs(3) says.
pub fn outward_address() -> io::Result<Option<IpAddr>> {
    // No /proc (a chroot): then there are no routes to read.
    let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    Ok(net::outward(&net::locals()?, &routes))
}
