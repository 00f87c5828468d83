//! Applies the image's default sysctls, so that systemd-sysctl runs only on machines that have their own.

use crate::mounts::{MountError, in_new_root, told};
use proa_base::cmdline::{self, Word};
use std::{fs, path::Path};

const DEFAULTS: &str = "usr/lib/sysctl.d/50-default.conf";
/// A file of the same name replaces the defaults; see sysctl.d(5).
const REPLACEMENT: &str = "etc/sysctl.d/50-default.conf";
const CONNTRACK_LIMIT: &str = "/proc/sys/net/netfilter/nf_conntrack_max";
const CONNTRACK_BUCKETS: &str = "/proc/sys/net/netfilter/nf_conntrack_buckets";

/// The size of the conntrack table. An entry takes about 300 bytes, so a full table takes up to 8% of the memory.
/// The kernel's default allows only 8 entries per MiB on small machines, and each stays for 2 minutes after its
/// connection has closed.
fn conntrack_entries(meminfo: &str) -> Option<u64> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let memory_mib = total.split_whitespace().next()?.parse::<u64>().ok()? / 1024;
    Some((memory_mib * 256).min(1 << 20))
}

/// Enlarges the conntrack table according to the machine's memory. systemd-sysctl runs later and overrides this.
///
/// # Errors
/// The first value that the kernel refused.
pub fn size_conntrack(words: &[Word]) -> Result<(), MountError> {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let entries = conntrack_entries(&read("/proc/meminfo")).unwrap_or(0);
    let buckets = if cmdline::last(words, "nf-conntrack.hashsize").is_some() { 0 } else { entries / 2 };
    for (path, value) in [(CONNTRACK_LIMIT, entries), (CONNTRACK_BUCKETS, buckets)] {
        if read(path).trim().parse().is_ok_and(|current: u64| current < value) {
            told(fs::write(path, value.to_string()), "write", Path::new(path))?;
        }
    }
    Ok(())
}

/// Writes every default value.
///
/// # Errors
/// The first value that the kernel refused.
pub fn apply_defaults() -> Result<(), MountError> {
    if fs::symlink_metadata(in_new_root(REPLACEMENT)).is_ok() {
        return Ok(());
    }
    let path = in_new_root(DEFAULTS);
    let text = told(fs::read_to_string(&path), "read", &path)?;
    let mut result = Ok(());
    for (key, value) in
        text.lines().filter(|line| !line.starts_with('#')).filter_map(|it| it.split_once(" = "))
    {
        let path = Path::new("/proc/sys").join(key.replace('.', "/"));
        result = result.and(told(fs::write(&path, value), "write", &path));
    }
    result
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_conntrack_table_grows_with_the_memory_up_to_a_limit() {
        let entries = |kib: u64| super::conntrack_entries(&format!("MemTotal:  {kib} kB\nMemFree: 1 kB\n"));
        assert_eq!([entries(470 << 10), entries(64 << 20)], [Some(120_320), Some(1_048_576)]);
        assert_eq!(super::conntrack_entries(""), None);
    }
}
