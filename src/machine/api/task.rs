//! Maintenance tasks: fixed commands that the audit log can name.

use serde::{Deserialize, Serialize};

/// A task on one machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Task {
    /// Take the reboot lock, drain and reboot.
    Reboot,
    /// Reboot without the lock or a drain.
    RebootNow,
    /// Shut down.
    PowerOff,
    /// Start an update check.
    CheckForUpdate,
    /// Install this version, or else the channel's.
    Update(Option<String>),
    /// Boot the other slot next.
    RollBack,
    /// Cancel a pending update and forget failed releases.
    ResetUpdate,
    /// Allow all machines to boot this version again.
    UnblockVersion(String),
    /// Print the slots, the updater's status and the last failure.
    ShowUpdate,
    /// Print the largest directories.
    DiskUsage,
    /// Remove untagged images, the cache mounts of builds, deployers' build caches, and old logs.
    Prune,
    /// Print the state of the system for a bug report.
    Describe,
}

impl Task {
    /// The program and its arguments.
    pub fn command(&self) -> Vec<String> {
        let words = |line: &str| line.split(' ').map(str::to_owned).collect();
        let script = |text: &str| vec!["sh".to_owned(), "-c".to_owned(), text.to_owned()];
        match self {
            Self::Reboot => words("locksmithctl reboot"),
            // `systemctl reboot` would first complain that there is no logind.
            Self::RebootNow => {
                words("systemctl start --no-block --job-mode=replace-irreversibly reboot.target")
            }
            Self::PowerOff => {
                words("systemctl start --no-block --job-mode=replace-irreversibly poweroff.target")
            }
            Self::CheckForUpdate => words("update_engine_client -check_for_update"),
            Self::Update(None) => words("update_engine_client -update"),
            Self::Update(Some(version)) => {
                vec!["update_engine_client".into(), format!("-update_to={version}")]
            }
            Self::RollBack => words("update_engine_client -rollback"),
            Self::ResetUpdate => words("update_engine_client -reset_status"),
            Self::UnblockVersion(version) => vec!["locksmithctl".into(), "clear".into(), version.clone()],
            Self::ShowUpdate => {
                script("slotctl show; update_engine_client -status && update_engine_client -last_failure")
            }
            Self::DiskUsage => script(
                "df -h /var; printf '\\nMiB\\tPATH\\n'; du -axm -d 5 /var 2>/dev/null | sort -rn | head -n 20",
            ),
            Self::Prune => script(
                "journalctl --quiet --rotate --vacuum-size=32M; docker image prune --force && \
                 { systemctl --quiet is-active proa-build || rm -rf /var/tmp/buildah-cache-0 /var/lib/containers/build-caches; } && df -h /var",
            ),
            // Not `systemctl status` or `ps`: command lines can contain secrets.
            Self::Describe => script(
                "exec 2>&1; set -x; uname -a; cat /etc/os-release /proc/meminfo; df -k; ip address; ip route; slotctl show; \
                 update_engine_client -status; netd status; systemctl list-units --plain | awk '{print $1, $2, $3, $4}'",
            ),
        }
    }
}
