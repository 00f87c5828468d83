//! The machine-wide settings: `proa.*` on the kernel command line.

use crate::{
    net, nic,
    settings::{Program, checks, setting, switch},
};
use std::{fs, io, net::IpAddr, path::PathBuf};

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
            "subnet in which each machine assigns itself an address, for networks without DHCP",
            checks::network,
        ),
        setting(
            "interface",
            "eth0",
            "name or MAC address of the interface for cluster traffic",
            nic::check_selector,
        ),
        setting("dhcp", "", "use DHCP only on this interface; false disables DHCP", nic::check_selector),
        switch("plain", "false", "boot without local changes to files outside /var", checks::boolean),
        switch(
            "autologin",
            "false",
            "start a root shell without a password on all consoles, or on the specified one, \
             such as ttyS1",
            checks::interface,
        ),
        setting(
            "watchdog",
            "60",
            "hardware watchdog timeout in seconds, after which a hung machine reboots; 0 disables it",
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
            "comma-separated NTP servers; false disables NTP (default: the servers from DHCP, or \
             a public server)",
            checks::hosts,
        ),
        setting(
            "timezone",
            "",
            "time zone for logs, containers and reboot windows, such as Europe/Berlin (default: UTC)",
            checks::timezone,
        ),
        setting(
            "disk",
            "",
            "disk to boot from, such as /dev/nvme0n1 (default: any disk with Proa on it)",
            checks::any,
        ),
        setting(
            "install-disk",
            "",
            "target of an unattended installation, such as /dev/sda (default: the first empty disk)",
            checks::any,
        ),
        switch(
            "install-overwrite",
            "false",
            "let an unattended installation erase the data on proa.install-disk",
            checks::boolean,
        ),
        switch(
            "encrypt",
            "",
            "encrypt the disks at the first boot, and unlock them with: tpm, tang, or true for both as available; \
             auto encrypts only with UEFI and a TPM",
            checks::encryption,
        ),
        setting(
            "tang",
            "",
            "comma-separated Tang servers that unlock the disks, each URL or URL#THUMBPRINT; implies proa.encrypt",
            checks::tang_servers,
        ),
        switch(
            "unbound-tpm",
            "false",
            "let the TPM release the disks' key to any system, as it must with a BIOS; protects only a removed disk",
            checks::boolean,
        ),
        setting(
            "slot",
            "",
            "internal: the slot that this kernel was started for; set only by /init",
            checks::any,
        ),
        setting(
            "key",
            "",
            "cluster key, which enables authentication; /init removes it from the visible kernel \
             command line",
            checks::any,
        ),
        setting(
            "key-file",
            "/var/lib/proa/key",
            "file in which the machine stores the cluster key",
            checks::any,
        ),
        switch(
            "open",
            "false",
            "allow ports that give control of the cluster without authentication, as in a cluster without a key",
            checks::boolean,
        ),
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
    Ok(net::choose(
        &net::locals()?,
        value("network").parse().ok(),
        nic::resolve(value("interface"), &nic::list()),
    ))
}

/// Where this machine keeps its cluster's key, if it has one.
pub fn key_file() -> PathBuf {
    let settings = MACHINE.settle_here(&[], &[]).ok();
    let default = MACHINE.find("key-file").map_or("", |setting| setting.default);
    PathBuf::from(settings.as_ref().map_or(default, |settings| settings.get("key-file")))
}

/// Has a file for each address of this machine's replicas, with the name of the stack that last had it.
const STACKS_DIRECTORY: &str = "/run/proa/stacks";

/// Records the stack of the replica that is about to get `address`, for the store's access control.
///
/// # Errors
/// If the file cannot be written.
pub fn set_stack(address: IpAddr, stack: &str) -> io::Result<()> {
    fs::create_dir_all(STACKS_DIRECTORY)?;
    fs::write(format!("{STACKS_DIRECTORY}/{address}"), stack)
}

/// The stack of this machine's replica at `address`.
pub fn stack_at(address: IpAddr) -> Option<String> {
    fs::read_to_string(format!("{STACKS_DIRECTORY}/{address}")).ok()
}

/// The whole seconds since this machine booted.
pub fn uptime_s() -> u64 {
    let text = fs::read_to_string("/proc/uptime").unwrap_or_default();
    text.split('.').next().and_then(|seconds| seconds.parse().ok()).unwrap_or(0)
}

/// The address of the interface that leads out of the machine's networks; `None` if none does.
///
/// # Errors
/// What getifaddrs(3) says.
pub fn outward_address() -> io::Result<Option<IpAddr>> {
    // No /proc (a chroot): then there are no routes to read.
    let routes = fs::read_to_string("/proc/net/route").unwrap_or_default();
    Ok(net::outward(&net::locals()?, &routes))
}
