//! Machine configuration: kernel parameters and files, their validation, and how a change takes effect.
//!
//! A [`Change`] does not depend on where it came from, so any provisioning format can be translated to one.
//!
//! Its undo record gives it one boot. Settings stay in `cmdline.txt` and ordinary files, so they survive a
//! rollback.

use std::collections::{BTreeMap, BTreeSet};

use proa_base::cmdline::{self, Word};
use proa_base::secret::SecretBytes;
use proa_base::settings::{Program, review};
use serde::{Deserialize, Serialize};

use crate::boot_parameters::{self, BLACKLIST};

/// The limit for the files of one change, and for those that it replaces.
pub const MAX_FILES_BYTES: usize = 4 << 20;
/// The limit for [`Apply::timeout_s`]. `config-deadline.timer` reboots a machine five minutes later.
pub const MAX_TIMEOUT_S: u64 = 900;
const MAX_PARAMETERS_BYTES: usize = 64 << 10;
/// Network parameters. They can be repeated.
pub const NETWORK: [&str; 6] = ["ip", "ifname", "nameserver", "vlan", "bond", "rd.route"];
/// Parameters that could prevent the return to the previous settings, or that have their own command.
const PROTECTED: [&str; 5] = ["proa.key", "proa.key-file", "proa.plain", "proa.slot", "proa.disk"];
const PROTECTED_PATHS: [&str; 18] = [
    "/bin",
    "/boot",
    "/dev",
    "/lib",
    "/lib64",
    "/proc",
    "/run",
    "/sbin",
    "/sys",
    "/tmp",
    "/usr",
    "/etc/machine-id",
    "/var/lib/proa/config",
    "/var/lib/proa/encryption",
    "/var/lib/proa/key",
    "/var/lib/proa/machine-id",
    "/var/lib/proa/provision",
    "/var/lib/proa/safe-defaults",
];
/// The units that read the parameters or files with each prefix. Other parameters and files in `/etc` need a reboot.
const READERS: &[(&str, &[&str])] = &[
    ("etcd.", &["etcd", "proad"]),
    ("feed.", &["locksmithd", "proad", "update-engine"]),
    ("firewall.", &["netd-firewall"]),
    ("fleet.", &["fleetd", "netd", "proad"]),
    ("network.", &["netd"]),
    ("omaha.", &["proad"]),
    ("proa.encrypt", &["proad"]),
    ("proa.open", &["etcd", "fleetd", "locksmithd", "proad"]),
    ("proa.tang", &["proad"]),
    ("proa.unbound-tpm", &["proad"]),
    ("proad.", &["proad"]),
    ("update.", &["locksmithd", "proad", "update-engine"]),
    ("/etc/containers/certs.d/", &[]),
    ("/etc/containers/registries.", &[]),
    ("/etc/docker/certs.d/", &[]),
    ("/etc/fleet/fleet.conf", &["fleetd", "netd", "proad"]),
    ("/etc/group", &[]),
    ("/etc/hosts", &[]),
    ("/etc/passwd", &[]),
    ("/etc/proa/etcd.conf", &["etcd", "proad"]),
    ("/etc/shadow", &[]),
    ("/etc/ssh/sshd_config", &["sshd"]),
    ("/etc/sudoers", &[]),
    ("/etc/systemd/resolved.conf", &["systemd-resolved"]),
    ("/etc/systemd/timesyncd.conf", &["systemd-timesyncd"]),
    ("/var/lib/proa/update.conf", &["locksmithd", "proad", "update-engine"]),
];

/// A file's content and permissions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    /// The content.
    pub content: SecretBytes,
    /// The permission bits.
    pub mode: u32,
    /// The user and group ID. Default: those of the file that it replaces, or root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<(u32, u32)>,
    /// The type.
    #[serde(default)]
    pub file_type: FileType,
}

/// The type of a [`File`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FileType {
    /// A regular file.
    #[default]
    Regular,
    /// A directory, without its entries.
    Directory,
    /// A symbolic link to the path in the content.
    Symlink,
    /// A hard link to the path in the content.
    HardLink,
}

impl File {
    /// A regular file.
    pub fn new(content: impl Into<Vec<u8>>, mode: u32) -> Self {
        Self { content: SecretBytes(content.into()), mode, owner: None, file_type: FileType::Regular }
    }

    fn is_satisfied_by(&self, current: &Self) -> bool {
        Self { owner: self.owner.or(current.owner), ..self.clone() } == *current
    }

    fn describe(&self) -> String {
        match self.file_type {
            FileType::Regular => format!("mode {:04o}", self.mode),
            FileType::Directory => format!("directory, mode {:04o}", self.mode),
            FileType::Symlink | FileType::HardLink => {
                format!("link to {}", String::from_utf8_lossy(&self.content.0))
            }
        }
    }
}

/// A provisioning file in any format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UserData {
    /// Its name in messages.
    pub name: String,
    /// Its content.
    pub content: SecretBytes,
}

/// A change to a machine's configuration.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Change {
    /// Parameters as `KEY=VALUE`, without quotes. They replace all others with the same key.
    pub set: Vec<String>,
    /// The keys of parameters to remove.
    pub unset: Vec<String>,
    /// Files by absolute path; `None` removes one.
    pub files: BTreeMap<String, Option<File>>,
    /// Instead of the other fields: a provisioning file, from which each machine derives them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_data: Option<UserData>,
}

/// A request to try a change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Apply {
    /// A random ID, by which the change is confirmed or reverted.
    pub id: String,
    /// The change.
    pub change: Change,
    /// The time from its activation until the machine reverts it.
    pub timeout_s: u64,
}

/// The effect of a change on one machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// A line for each parameter and file that changes; empty if nothing does.
    pub differences: Vec<String>,
    /// Whether the machine must reboot.
    pub reboot: bool,
    /// Otherwise, the units to restart.
    pub restart: BTreeSet<String>,
    /// The parts of a provisioning file that have no effect.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// The state of a change that has not been confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TrialState {
    /// It is being written, or waits for a restart or reboot.
    Staged,
    /// It is in effect.
    Active,
    /// The previous settings are being restored.
    Reverting,
    /// The previous settings are in effect.
    Reverted,
}

/// The public part of a change that has not been confirmed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialStatus {
    /// [`Apply::id`].
    pub id: String,
    /// Its state.
    pub state: TrialState,
}

/// A setting or managed file, for `proactl config show`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Entry {
    /// The parameter's key or the file's path.
    pub name: String,
    /// The value.
    pub value: String,
    /// The place that it comes from, or [`DEFAULT`].
    pub source: String,
}

/// The [`Entry::source`] of a setting that nobody has changed.
pub const DEFAULT: &str = "default";

/// A machine's configuration before a change.
pub struct Current<'a> {
    /// The text of `cmdline.txt`.
    pub parameters: &'a str,
    /// The boot loader's parameters.
    pub loader: &'a [Word],
    /// The files at the paths of the change.
    pub files: &'a BTreeMap<String, Option<File>>,
}

/// The parameters in the text of `cmdline.txt`.
pub fn words(text: &str) -> Vec<Word> {
    text.lines().filter(|line| !line.trim_start().starts_with('#')).flat_map(cmdline::parse).collect()
}

/// A parameter as it is written on a command line.
pub fn render(word: &Word) -> String {
    match &word.value {
        None => word.key.clone(),
        Some(value) if value.contains(char::is_whitespace) => format!("{}=\"{value}\"", word.key),
        Some(value) => format!("{}={value}", word.key),
    }
}

impl Change {
    /// The parameters to set.
    pub fn words(&self) -> Vec<Word> {
        self.set.iter().flat_map(|text| cmdline::parse(&format!("\"{text}\""))).collect()
    }

    /// Checks everything that does not depend on a machine.
    ///
    /// # Errors
    /// The first invalid parameter or path.
    pub fn validate(&self, programs: &[&Program]) -> Result<(), String> {
        if self.set.iter().chain(&self.unset).map(String::len).sum::<usize>() > MAX_PARAMETERS_BYTES {
            return Err(format!("the parameters are longer than {MAX_PARAMETERS_BYTES} bytes"));
        }
        for text in self.set.iter().chain(&self.unset) {
            let key = text.split('=').next().unwrap_or_default().replace('_', "-");
            if PROTECTED.contains(&key.as_str()) {
                let advice = match key.as_str() {
                    "proa.disk" => "set it in the boot loader",
                    "proa.slot" => "each boot sets it",
                    _ => "for the cluster key, use proactl key rotate",
                };
                return Err(format!("{key} cannot be changed with proactl config; {advice}"));
            }
            if key == "etcd.data-dir" {
                return Err(format!(
                    "{key} cannot be changed remotely, because the member would start without its data"
                ));
            }
            let is_key = key.starts_with(char::is_alphabetic) && !key.contains(char::is_whitespace);
            if !is_key || text.contains(|letter: char| letter == '"' || letter.is_control()) {
                return Err(format!(
                    "invalid parameter {text:?}: expected KEY=VALUE without quotes or control characters"
                ));
            }
        }
        if let Some(key) = self.unset.iter().find(|key| key.contains('=')) {
            return Err(format!("cannot unset {key:?}: expected only the key"));
        }
        let words = self.words();
        words.iter().try_for_each(|word| check_word(word, programs))?;
        review(programs, &words).into_iter().next().map_or(Ok(()), Err)?;
        if self.files.values().flatten().map(|file| file.content.0.len()).sum::<usize>() > MAX_FILES_BYTES {
            return Err(format!("the files are larger than {MAX_FILES_BYTES} bytes; use proactl cp"));
        }
        self.files.keys().try_for_each(|path| check_path(path))
    }

    /// The effect on one machine, and the new text of its `cmdline.txt`. Comments are preserved.
    ///
    /// # Errors
    /// The boot loader's parameters would override the change.
    pub fn plan(&self, current: &Current<'_>) -> Result<(Plan, String), String> {
        let (old, new, mut plan) = (words(current.parameters), self.words(), Plan::default());
        let unset = self.unset.iter().map(|key| key.replace('_', "-"));
        let mut keys: BTreeSet<String> = new.iter().map(|word| word.key.clone()).chain(unset).collect();
        let lines = |words: &[Word], key: &str| {
            words.iter().filter(|it| it.key == key).map(render).collect::<Vec<_>>()
        };
        let is_cumulative = |key: &str| key == BLACKLIST || NETWORK.contains(&key);
        if let Some(key) =
            keys.iter().find(|key| !is_cumulative(key) && !lines(current.loader, key).is_empty())
        {
            return Err(format!("{key} is set by the boot loader, which takes precedence; change it there"));
        }
        keys.retain(|key| lines(&old, key) != lines(&new, key));
        for key in &keys {
            plan.differences.extend(lines(&old, key).iter().map(|line| format!("- {line}")));
            plan.differences.extend(lines(&new, key).iter().map(|line| format!("+ {line}")));
            plan.activate(key);
        }
        let differs = |(path, new): &(&String, &Option<File>)| match (new, current.files.get(*path)) {
            (Some(new), Some(Some(old))) => !new.is_satisfied_by(old),
            (_, old) => old != Some(new),
        };
        for (path, file) in self.files.iter().filter(differs) {
            plan.differences.push(
                file.as_ref().map_or(format!("- {path}"), |it| format!("+ {path} ({})", it.describe())),
            );
            plan.activate(path);
        }
        let kept = current.parameters.lines().filter_map(|line| {
            match cmdline::partition(line, |word| keys.contains(&word.key)) {
                (_, removed) if removed.is_empty() || line.trim_start().starts_with('#') => {
                    Some(line.to_owned())
                }
                (rest, _) => Some(rest).filter(|rest| !rest.is_empty()),
            }
        });
        let added = new.iter().filter(|word| keys.contains(&word.key)).map(render);
        Ok((plan, kept.chain(added).map(|line| line + "\n").collect()))
    }
}

impl Plan {
    fn activate(&mut self, name: &str) {
        self.restart.extend(name.ends_with("/.ssh/authorized_keys").then(|| "sshd-keys".to_owned()));
        match READERS.iter().find(|(prefix, _)| name.starts_with(prefix)) {
            Some((_, units)) => self.restart.extend(units.iter().map(|unit| (*unit).to_owned())),
            None => self.reboot |= name.starts_with("/etc/") || !name.starts_with('/'),
        }
    }
}

fn check_word(word: &Word, programs: &[&Program]) -> Result<(), String> {
    let Word { key, value } = word;
    let (namespace, name) = key.split_once('.').unwrap_or_default();
    if let Some(program) = programs.iter().find(|program| program.cmdline == namespace) {
        return match program.find(name) {
            Some(setting) if value.is_none() && !setting.switch => {
                Err(format!("{key} requires a value: expected {key}=VALUE"))
            }
            _ if key == "etcd.force-new-cluster" => {
                Err(format!("{key} would split the store; use proactl store recover"))
            }
            _ => Ok(()),
        };
    }
    if namespace == "systemd" || NETWORK.contains(&key.as_str()) {
        return Ok(());
    }
    if let Some(result) = boot_parameters::check(word) {
        return result;
    }
    let namespaces: Vec<&str> = programs.iter().map(|program| program.cmdline).collect();
    Err(format!(
        "unknown parameter {key}: expected {}, a module option, or a setting of {}, fsck or systemd; the kernel's own parameters belong in the boot loader",
        NETWORK.join(", "),
        namespaces.join(", ")
    ))
}

/// Checks that a change may write to `path`.
///
/// # Errors
/// The path is malformed or protected.
pub fn check_path(path: &str) -> Result<(), String> {
    let is_name = |part: &str| !matches!(part, "" | "." | "..") && !part.contains(char::is_control);
    if !path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_name)) {
        return Err(format!("invalid path {path:?}: expected the absolute path of a file, without . or .."));
    }
    match PROTECTED_PATHS.iter().find(|protected| std::path::Path::new(path).starts_with(protected)) {
        Some(protected) => {
            Err(format!("cannot configure {path}: {protected} is read-only, temporary or managed by Proa"))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(set: &[&str], unset: &[&str]) -> Change {
        let [set, unset] = [set, unset].map(|list| list.iter().map(|it| it.to_string()).collect());
        Change { set, unset, ..Change::default() }
    }

    fn plan(parameters: &str, change: &Change) -> Result<(Plan, String), String> {
        change.plan(&Current {
            parameters,
            loader: &words("proa.ntp=false ip=eth1:dhcp modprobe.blacklist=ahci"),
            files: &BTreeMap::new(),
        })
    }

    #[test]
    fn a_change_preserves_the_rest_and_is_idempotent() -> Result<(), String> {
        let change = change(&["update.group=a b", "fleet.agent_ttl=9s"], &["fleet.metadata"]);
        let (first, text) =
            plan("# update.group=x\r\nproa.autologin update.group=y\r\nfleet.metadata=a=b", &change)?;
        assert_eq!(text, "# update.group=x\nproa.autologin\nupdate.group=\"a b\"\nfleet.agent-ttl=9s\n");
        assert!(!first.reboot && first.restart.contains("fleetd") && !first.restart.contains("etcd"));
        assert_eq!(plan(&text, &change)?, (Plan::default(), text));
        Ok(())
    }

    #[test]
    fn the_boot_loader_overrides_all_but_cumulative_parameters() {
        assert!(plan("", &change(&["proa.ntp=a"], &[])).is_err());
        for text in ["ip=eth0:dhcp", "modprobe.blacklist=e1000"] {
            assert!(plan("", &change(&[text], &[])).is_ok_and(|(plan, _)| plan.reboot), "{text}");
        }
    }

    #[test]
    fn parameters_that_would_be_ignored_or_injected_are_refused() {
        for (text, want) in [
            ("proa.ntp=a\" proa.autologin \"", "without quotes"),
            ("proa.ntp=a\nproa.autologin", "control characters"),
            ("--", "expected KEY=VALUE"),
            ("proa.npt=a", "did you mean proa.ntp"),
            ("proa.ntp", "requires a value"),
            ("proa.watchdog=soon", "bad value"),
            ("mitigations=off", "boot loader"),
            ("proa.key_file=/x", "key rotate"),
            ("proa.disk=/dev/sda", "boot loader"),
            ("fsck.mode=always", "bad value"),
        ] {
            let result = change(&[text], &[]).validate(&[&proa_base::machine::MACHINE]);
            assert!(result.as_ref().is_err_and(|error| error.contains(want)), "{text}: {result:?}");
        }
        assert!(
            ["etc/x", "/etc/../usr/x", "/usr/x", "/etc/", "/var/lib/proa/key"]
                .iter()
                .all(|it| check_path(it).is_err())
        );
    }
}
