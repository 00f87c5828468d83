//! Facts about the host that fleetd runs on.

use std::{env, fs, path::PathBuf};

use proa_fleet_model::{registry::Host, service::spec::Resources};
use proa_fleet_registry::config::Config;

/// The host name and capacity for the machine's record.
pub fn describe() -> Host {
    // SAFETY: sysconf only reads system values.
    let value = |name| u64::try_from(unsafe { libc::sysconf(name) }).unwrap_or(0);
    let capacity = Resources {
        cpu_millis: value(libc::_SC_NPROCESSORS_ONLN) * 1000,
        memory_bytes: value(libc::_SC_PHYS_PAGES) * value(libc::_SC_PAGESIZE),
    };
    let name = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned();
    Host { name, capacity, volumes: true }
}

/// The directory that `%t` stands for in units.
pub fn runtime_directory(config: &Config) -> PathBuf {
    match config.systemd_user {
        true => env::var_os("XDG_RUNTIME_DIR").map_or_else(|| "/run/user/0".into(), PathBuf::from),
        false => "/run".into(),
    }
}

/// The directory in which systemd records the last runs of timers. Source: systemd.timer(5), `Persistent=`.
pub fn timers_directory(config: &Config) -> PathBuf {
    let in_home = || Some(PathBuf::from(env::var_os("HOME")?).join(".local/share"));
    let of_user = env::var_os("XDG_DATA_HOME").map(PathBuf::from).or_else(in_home);
    of_user.filter(|_| config.systemd_user).unwrap_or_else(|| "/var/lib".into()).join("systemd/timers")
}
