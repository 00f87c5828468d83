//! The parts of the user data that do not survive a reboot: firewall rules, temporary files and unit commands.

use std::process::Command;
use std::time::Duration;

use proa_boot::{config_trial::Files, provisioning::APPLIED};
use proa_network_model::ruleset::user_data;
use proa_system::command;
use serde::{Deserialize, Serialize};

use crate::system::{self, About, read_text, say};
use crate::{Result, firewall, network, plan, record::Record, settings::PROGRAM, source::vmware};

/// It is in `/etc`, so that `proactl config` reboots the machine to apply a change.
pub(crate) const FILE: &str = "/etc/proa/provision.json";
const METADATA_FILES: [&str; 2] = ["/run/metadata/coreos", "/run/metadata/flatcar"];
/// The longest that one unit command delays the next. The store, for one, starts only with a quorum.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// Each cloud's prefix and its names for the private and public address. Source: Afterburn's attribute list.
const VARIABLES: [(&str, &str, &str, &str); 5] = [
    ("aws", "EC2", "IPV4_LOCAL", "IPV4_PUBLIC"),
    ("gce", "GCE", "IP_LOCAL_0", "IP_EXTERNAL_0"),
    ("digitalocean", "DIGITALOCEAN", "IPV4_PRIVATE_0", "IPV4_PUBLIC_0"),
    ("hetzner", "HETZNER", "PRIVATE_IPV4_0", "PUBLIC_IPV4"),
    ("openstack", "OPENSTACK", "IPV4_LOCAL", "IPV4_PUBLIC"),
];

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Tasks {
    /// Files in `/run` and `/tmp`.
    pub files: Files,
    /// Verbs of `systemctl` with their units, in order.
    pub commands: Vec<(String, String)>,
}

/// Restricts access to the user data's sources, and writes the temporary files.
///
/// # Errors
/// A source cannot be protected, or a file cannot be written.
pub fn prepare() -> Result {
    let settings = PROGRAM.settle_here(&[], &[]).ok();
    let access = settings.as_ref().map_or("", |it| it.get("metadata-access"));
    let protected = system::load(APPLIED)?
        .map_or(Ok(()), |record| protect(&record, access))
        .inspect_err(|_| say("cannot keep containers from reading the user data"));
    plan::write(&system::load::<Tasks>(FILE)?.unwrap_or_default().files).and(protected)
}

fn protect(record: &Record, access: &str) -> Result {
    let restrictions = firewall::restrictions(record, access);
    system::save(user_data::FILE, &restrictions)?;
    if !restrictions.is_empty() {
        system::run(&["netd", "apply-firewall"])?;
    }
    if record.has_guestinfo && access != "all" { vmware::clear() } else { Ok(()) }
}

/// Runs the unit commands in order, continuing after a failure.
///
/// # Errors
/// The commands that failed.
pub fn run_commands() -> Result {
    let mut failed = Vec::new();
    for (verb, unit) in system::load::<Tasks>(FILE)?.unwrap_or_default().commands {
        match command::output(Command::new("systemctl").args(["--", &verb, &unit]), COMMAND_TIMEOUT) {
            // After a timeout, systemd keeps the job.
            Err(error) if error.kind() != std::io::ErrorKind::TimedOut => {
                failed.push(format!("{verb} {unit} ({error})"))
            }
            Ok(_) | Err(_) => {}
        }
    }
    if failed.is_empty() { Ok(()) } else { Err(format!("cannot {}", failed.join(", "))) }
}

/// Writes the environment file of `coreos-metadata.service`.
///
/// # Errors
/// It cannot be written.
pub fn write_metadata() -> Result {
    let record = Record::load();
    let addresses = network::current_addresses(&record);
    let row = VARIABLES.into_iter().find(|row| Some(row.0) == record.cloud.as_deref());
    let (_, prefix, private, public) = row.unwrap_or(("", "CUSTOM", "PRIVATE_IPV4", "PUBLIC_IPV4"));
    let text = addresses.substitute(&format!(
        "COREOS_PRIVATE_IPV4=$private_ipv4\nCOREOS_PUBLIC_IPV4=$public_ipv4\n\
         COREOS_{prefix}_{private}=$private_ipv4\nCOREOS_{prefix}_{public}=$public_ipv4\n\
         COREOS_{prefix}_HOSTNAME={}\nCOREOS_{prefix}_INSTANCE_ID={}\n",
        read_text("/proc/sys/kernel/hostname").trim(),
        record.instance_id.unwrap_or_default().escape_default(),
    ));
    METADATA_FILES
        .iter()
        .try_for_each(|path| proa_base::file::replace(path.as_ref(), text.as_bytes()).about(path))
}
