//! Repeats the second stage's setup under systemd, after user data has changed the parameters.

use std::{fs, io, path::Path};

use proa_base::{cmdline::Word, net};

use crate::{identity::Identity, memory, network::Network, stage2, sys, time, units};

/// The units that configure the network and the clock, as patterns for `systemctl`.
pub const NETWORK_UNITS: [&str; 5] =
    ["dhcp@*", "network-state.*", "systemd-networkd*", "systemd-resolved.*", "systemd-timesyncd.*"];
const GENERATED_FILES: [&str; 3] = [time::LOCAL, time::SERVERS, crate::network::NAME_SERVERS];

/// Sets up the network, the clock and the consoles for `words` and the networkd files below `root`.
/// Returns the [`NETWORK_UNITS`] to start; the caller has stopped all of them.
///
/// # Errors
/// A file in `/run` cannot be written.
pub fn run(words: &[Word], root: &Path) -> io::Result<Vec<String>> {
    for unit in wanted(&NETWORK_UNITS).into_iter().chain(wanted(&["console-shell@*"])) {
        fs::remove_file(Path::new(units::WANTS).join(unit))?;
    }
    let links = fs::read_dir(crate::network::FOLDER).into_iter().flatten().flatten().map(|it| it.path());
    for path in links.chain(GENERATED_FILES.map(Into::into)).filter(|path| path.symlink_metadata().is_ok()) {
        if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
    }
    crate::network::names::apply(words, &[]);
    let locals = net::locals()?;
    let (network, _) = Network::read(words, &locals);
    network.hostname().map_or(Ok(()), sys::set_hostname)?;
    stage2::tell(units::want(words));
    stage2::tell(time::set(words, Path::new("/")));
    stage2::tell(memory::prevent_thrashing(words));
    if let Some(claim) = stage2::begin_claim(words, &network) {
        let id = fs::read_to_string("/etc/machine-id")?.trim().parse().map_err(io::Error::other)?;
        stage2::tell_address(claim, Identity::Kept(id));
    }
    network.start(root).map_err(io::Error::other)?;
    Ok(wanted(&NETWORK_UNITS))
}

/// Sets the host name from `/etc/hostname`, which systemd reads only when it starts.
///
/// # Errors
/// The kernel rejects the name.
pub fn hostname() -> io::Result<()> {
    let text = fs::read_to_string("/etc/hostname").unwrap_or_default();
    let name = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'));
    name.map_or(Ok(()), sys::set_hostname)
}

pub(crate) fn wanted(patterns: &[&str]) -> Vec<String> {
    let entries = fs::read_dir(units::WANTS).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| patterns.iter().any(|it| name.starts_with(it.trim_end_matches('*')))).collect()
}
