//! The settings of `proad`.

use std::net::SocketAddr;

use proa_base::settings::{BadSetting, Program, Settings, checks, review, setting};
use proa_base::{cmdline, duration};

/// The table of settings.
pub const PROGRAM: Program = Program {
    name: "proad",
    cmdline: "proad",
    env: "PROAD",
    settings: &[
        setting(
            "listen",
            "0.0.0.0:2387",
            "address of the API, IP:PORT; used only with a cluster key, and an empty value disables it",
            listen,
        ),
        setting(
            "backup-interval",
            "6h",
            "interval between snapshots of the store; 0 disables them",
            interval,
        ),
        setting("backup-keep", "8", "number of snapshots that each machine keeps", checks::positive),
        setting("backup-directory", "/var/lib/proa/backups", "directory for snapshots", checks::absolute),
        setting(
            "trash-retention",
            "168h",
            "uptime for which a machine keeps deleted and replaced volume data",
            interval,
        ),
        setting("build-timeout", "1h", "time after which the build of an image is stopped", timeout),
        setting(
            "log-size",
            "",
            "disk space for the logs of services, such as 500M or 20G (default: 10% of /var, at most 4G)",
            size,
        ),
        setting(
            "log-forward",
            "",
            "syslog collector for the journal: udp://HOST:PORT, tcp://HOST:PORT or tls://HOST:PORT",
            collector,
        ),
        setting(
            "log-ca-file",
            "",
            "CA bundle used to verify the collector (default: the public CAs)",
            checks::any,
        ),
    ],
};

fn listen(value: &str) -> Result<(), String> {
    (value.is_empty() || value.parse::<SocketAddr>().is_ok()).then_some(()).ok_or("expected IP:PORT".into())
}

fn interval(value: &str) -> Result<(), String> {
    let is_valid = duration::parse(value).is_ok_and(|interval| interval.is_zero() || interval.as_secs() > 0);
    is_valid.then_some(()).ok_or("expected 0 or a duration of at least 1s, such as 6h".into())
}

fn timeout(value: &str) -> Result<(), String> {
    let is_valid = duration::parse(value).is_ok_and(|it| (1..=86_400).contains(&it.as_secs()));
    is_valid.then_some(()).ok_or("expected a duration from 1s to 24h".into())
}

fn size(value: &str) -> Result<(), String> {
    let at_least = |unit, minimum| {
        value.strip_suffix(unit).is_some_and(|it| {
            it.bytes().all(|it| it.is_ascii_digit()) && it.parse::<u32>().is_ok_and(|it| it >= minimum)
        })
    };
    (value.is_empty() || at_least('M', 32) || at_least('G', 1))
        .then_some(())
        .ok_or("expected a size of at least 32M, such as 20G".into())
}

fn collector(value: &str) -> Result<(), String> {
    let is_valid = value.is_empty() || crate::journal::Collector::parse(value).is_some();
    is_valid.then_some(()).ok_or("expected udp://HOST:PORT, tcp://HOST:PORT or tls://HOST:PORT".into())
}

/// Reads the settings. Invalid kernel parameters are logged and ignored, so that they can be corrected remotely.
///
/// # Errors
/// A flag or environment variable is invalid.
pub fn load(args: &[String]) -> Result<Settings, BadSetting> {
    let mut words = cmdline::parse(&proa_machine_host::system::read("/proc/cmdline"));
    words.retain(|word| {
        let error = review(&[&PROGRAM], std::slice::from_ref(word)).pop();
        error.inspect(|error| tracing::warn!("ignoring {error}")).is_none()
    });
    PROGRAM.settle(args, &|name| std::env::var(name).ok(), &words, &[])
}
