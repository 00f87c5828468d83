//! The local data, ports and container names that a unit file uses, as far as its text shows them.

use std::collections::BTreeSet;
use std::path::Path;

use super::container_unit::option;
use super::from_unit::{OPTIONS, varies_by_instance};
use crate::requirements::{Requirements, last_value};
use crate::unit_file::UnitFile;
use crate::unit_name::{UnitName, UnitType};

/// Paths that every machine has, and that hold no application data.
const SYSTEM_PATHS: [&str; 15] = [
    "/bin",
    "/dev",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/resolv.conf",
    "/etc/ssl",
    "/lib",
    "/lib64",
    "/proc",
    "/run",
    "/sys",
    "/tmp",
    "/usr",
    "/var/run",
    "%t",
];

#[derive(Default)]
pub(super) struct Usage {
    /// The volumes and directories that it can write to.
    pub written: BTreeSet<String>,
    /// The volumes and directories that its containers mount, also read-only.
    mounted: BTreeSet<String>,
    /// Whether it binds a host port or has a fixed container name, so that a machine can run only one.
    pub is_exclusive: bool,
}

impl Usage {
    pub fn of(file: &UnitFile) -> Self {
        let mut usage = Self::default();
        for option in file.options() {
            let value = option.value.as_str();
            let mut words = value.split_whitespace().map(|word| word.trim_matches(['"', '\'']));
            match (option.section.as_str(), option.name.as_str()) {
                ("Container", "Volume") => usage.flag("-v", value),
                ("Container", "Mount") => usage.flag("--mount", value),
                ("Container", "PublishPort") => usage.flag("-p", value),
                ("Container", "Network") => usage.flag("--network", value),
                ("Container", "ContainerName") => usage.flag("--name", value),
                ("Container", "PodmanArgs") => usage.flags(&words.collect::<Vec<_>>()),
                ("Service", "StateDirectory") => {
                    usage.written.extend(words.map(|it| format!("/var/lib/{it}")))
                }
                ("Service", "ExecStart" | "ExecStartPre") => {
                    let is_engine = words.any(|word| word.ends_with("docker") || word.ends_with("podman"));
                    if is_engine && words.any(|word| matches!(word, "run" | "create")) {
                        usage.flags(&words.collect::<Vec<_>>());
                    }
                }
                _ => {}
            }
        }
        usage
    }

    fn flags(&mut self, words: &[&str]) {
        for (index, word) in words.iter().enumerate() {
            let (name, value) = word.split_once('=').unwrap_or((word, words.get(index + 1).unwrap_or(&"")));
            self.flag(name, value.trim_matches(['"', '\'']));
        }
    }

    fn flag(&mut self, name: &str, value: &str) {
        let is_read_only = value
            .split([':', ','])
            .skip(1)
            .any(|option| matches!(option.trim_end_matches("=true"), "ro" | "readonly"));
        let source = match name {
            "-v" | "--volume" => value.split_once(':').map(|(source, _)| source),
            "--mount" => {
                value.split(',').find_map(|it| it.strip_prefix("source=").or(it.strip_prefix("src=")))
            }
            _ => None,
        };
        let is_data =
            |source: &&str| !SYSTEM_PATHS.iter().any(|system| Path::new(source).starts_with(system));
        self.mounted.extend(source.filter(is_data).map(str::to_owned));
        self.written.extend(source.filter(is_data).filter(|_| !is_read_only).map(str::to_owned));
        self.is_exclusive |= match name {
            "-p" | "--publish" => value.contains(':'),
            "--net" | "--network" => value == "host",
            "--name" => !varies_by_instance(value),
            _ => false,
        };
    }
}

/// A volume or directory that a unit writes to.
pub(crate) fn local_data(file: &UnitFile) -> Option<String> {
    Usage::of(file).written.pop_first()
}

/// The file for systemd, which requires the disks of the directories that the unit's containers mount. Otherwise
/// `docker run` would create an empty directory in place of a missing disk. systemd does the same for
/// `StateDirectory=`, and Quadlet for its volumes.
pub fn render_with_disks(file: &UnitFile) -> String {
    // `RequiresMountsFor=` expands specifiers, but no variables.
    let is_path = |it: &&String| it.starts_with('/') && !it.contains(['$', '\\', '"', '\'', '`']);
    let mut disks = Vec::new();
    for path in Usage::of(file).mounted.iter().filter(is_path).map(Path::new) {
        let paths = [Some(path.to_owned()), proa_volume_model::source::alias(path)].into_iter().flatten();
        disks.extend(paths.map(|it| option("Unit", "RequiresMountsFor", it.display())));
    }
    if disks.is_empty() {
        return file.render();
    }
    crate::quadlet::extended(file.hash(), &UnitFile::of_checked([file.options(), &disks].concat()))
}

/// The volumes and directories that a plain unit writes to, unless only its machine can expand their names.
pub fn sources(name: &UnitName, file: &UnitFile) -> Vec<String> {
    let specifiers = [
        ("%i", name.instance().unwrap_or_default()),
        ("%p", name.prefix()),
        ("%n", name.as_str()),
        ("%N", name.stem()),
    ];
    let expand = |text: String| {
        specifiers
            .iter()
            .fold(text.trim_end_matches('/').to_owned(), |text, (key, value)| text.replace(key, value))
    };
    let sources = Usage::of(file).written.into_iter().map(expand);
    sources.filter(|it| !it.contains(['%', '$']) && proa_volume_model::source::check(it).is_ok()).collect()
}

/// The warnings of `fleetctl start` and `load` about a plain unit.
pub fn warnings(name: &UnitName, file: &UnitFile) -> Vec<String> {
    let ignored = OPTIONS.iter().filter(|option| last_value(file, option).is_some());
    ignored
        .map(|option| format!("Unit {name} has {option}=, which has an effect only with fleetctl up."))
        .collect()
}

/// The warning about a timer that may be scheduled apart from the unit that it starts.
pub fn timer_warning(name: &UnitName, file: &UnitFile) -> Option<String> {
    let is_unplaced = name.unit_type() == UnitType::Timer
        && !name.is_template()
        && Requirements::of(name, file)
            .is_ok_and(|it| !it.global && it.machine_id.is_none() && it.machine_of.is_empty());
    let service =
        file.values("Timer", "Unit").last().map_or_else(|| format!("{}.service", name.stem()), str::to_owned);
    is_unplaced.then(|| {
        format!("the timer may be scheduled apart from its service; add MachineOf={service} to [X-Fleet]")
    })
}
