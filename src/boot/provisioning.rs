//! Detection of user data on a machine's first boot. It uses no network and starts no program.
//!
//! If there is a source, systemd starts only `provision.service`, which applies the data and continues the boot.

use std::ffi::CStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use proa_base::cmdline::{Word, last};
use proa_base::settings::checks::FALSE;

use crate::{
    console,
    disks::SYS_BLOCK,
    identity,
    mounts::{SYSROOT, in_new_root},
};

/// Exists from the first boot until all user data has been applied.
pub const PENDING: &str = "/var/lib/proa/provision/pending";
/// Exists from the first boot until user data is written. Meanwhile `/var` keeps its small size, because the user
/// data may request encryption, which has to erase it.
const DISPOSABLE: &str = "/var/lib/proa/provision/disposable";
/// The record of the applied user data.
pub const APPLIED: &str = "/var/lib/proa/provision/applied.json";
/// The values of `provision.platform`.
pub const PLATFORMS: [&str; 8] =
    ["aws", "digitalocean", "gce", "hetzner", "metal", "nocloud", "openstack", "vmware"];

/// The provisioning files on the boot partition or an installation medium.
pub(crate) const BOOT_FILES: [&str; 4] = ["user-data", "config.ign", "meta-data", "network-config"];
pub(crate) const URL_PARAMETERS: [&str; 4] =
    ["ignition.config.url", "coreos.config.url", "flatcar.config.url", "cloud-config-url"];
const PLATFORM_PARAMETERS: [&str; 4] = ["ignition.platform.id", "coreos.oem.id", "flatcar.oem.id", "ds"];
const FW_CFG: [&str; 2] = ["opt/com.coreos/config", "opt/org.flatcar-linux/config"];
/// DMI fields, their prefixes and the platform. The first match wins: OpenStack can run on VMware.
const DMI: [(&str, &str, &str); 12] = [
    ("sys_vendor", "Amazon EC2", "aws"),
    ("bios_version", "4.2.amazon", "aws"),
    ("bios_version", "4.11.amazon", "aws"),
    ("product_name", "Google Compute Engine", "gce"),
    ("sys_vendor", "Hetzner", "hetzner"),
    ("sys_vendor", "DigitalOcean", "digitalocean"),
    ("product_name", "OpenStack", "openstack"),
    ("chassis_asset_tag", "OpenStack", "openstack"),
    ("chassis_asset_tag", "OpenTelekomCloud", "openstack"),
    ("chassis_asset_tag", "HUAWEICLOUD", "openstack"),
    ("chassis_asset_tag", "SAP CCloud VM", "openstack"),
    ("sys_vendor", "VMware", "vmware"),
];

/// A place that may hold user data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// Files in `/boot`.
    BootPartition,
    /// A NoCloud volume or config drive: its device and file system type.
    Drive(PathBuf, &'static str),
    /// One of [`PLATFORMS`], or an invalid name from `provision.platform`.
    Platform(String),
    /// An item of QEMU's fw_cfg.
    FwCfg(PathBuf),
    /// The prefix of NoCloud's files: a URL or a directory.
    Seed(String),
    /// The URL of a provisioning file.
    Url(String),
}

/// Whether provisioning has not been turned off.
pub fn is_enabled(words: &[Word]) -> bool {
    last(words, "provision.enabled").is_none_or(|value| !FALSE.contains(&value))
}

/// The sources of this machine, in ascending precedence. `boot` is the boot partition.
pub fn detect(words: &[Word], boot: &Path) -> Vec<Source> {
    // A container sees the firmware and disks of its host.
    let has_hardware = !Path::new("/run/systemd/container").exists();
    let dmi = |field: &str| {
        let text = has_hardware.then(|| fs::read_to_string(format!("/sys/class/dmi/id/{field}")).ok());
        text.flatten().unwrap_or_default()
    };
    let mut sources = Vec::new();
    sources.extend(has_files(boot).then_some(Source::BootPartition));
    sources.extend(platform(words, dmi).map(Source::Platform));
    if has_hardware {
        sources.extend(drives());
        let items = FW_CFG.map(|name| PathBuf::from(format!("/sys/firmware/qemu_fw_cfg/by_name/{name}/raw")));
        sources.extend(items.into_iter().find(|path| path.exists()).map(Source::FwCfg));
    }
    let serial = dmi("product_serial");
    sources.extend(last(words, "ds").or(serial.trim().strip_prefix("ds=")).and_then(seed));
    sources.extend(URL_PARAMETERS.iter().filter_map(|key| Some(Source::Url(last(words, key)?.into()))));
    sources.dedup();
    sources
}

fn has_files(boot: &Path) -> bool {
    BOOT_FILES.iter().any(|name| boot.join(name).exists())
}

fn platform(words: &[Word], dmi: impl Fn(&str) -> String) -> Option<String> {
    let mut aliases = PLATFORM_PARAMETERS.iter().filter_map(|key| last(words, key)?.split(';').next());
    let alias = aliases.find_map(|name| match name {
        "ec2" => Some("aws"),
        "gcp" => Some("gce"),
        "nocloud-net" | "proxmoxve" => Some("nocloud"),
        name => PLATFORMS.contains(&name).then_some(name),
    });
    let detected = || DMI.iter().find(|(field, prefix, _)| dmi(field).starts_with(prefix)).map(|row| row.2);
    let name =
        last(words, "provision.platform").filter(|name| !name.is_empty()).or(alias).or_else(detected)?;
    (name != "metal").then(|| name.to_owned())
}

fn seed(datasource: &str) -> Option<Source> {
    let mut options = datasource.strip_prefix("nocloud")?.split(';');
    let prefix = options.find_map(|it| it.strip_prefix("s=").or(it.strip_prefix("seedfrom=")))?;
    Some(Source::Seed(prefix.to_owned()))
}

fn drives() -> Vec<Source> {
    let entries = fs::read_dir(SYS_BLOCK).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.retain(|name| !["loop", "ram", "zram", "dm-", "nbd", "fd"].iter().any(|it| name.starts_with(it)));
    names.sort();
    let probe = |name: &String| {
        let path = Path::new("/dev").join(name);
        // A blocking open would close the tray of a CD drive and wait for a disc.
        let device = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(&path).ok()?;
        Some(Source::Drive(path, seed_file_system(&device)?))
    };
    names.iter().filter_map(probe).collect()
}

/// The type of a file system with the label `cidata` or `config-2`.
///
/// Source: Microsoft's FAT specification, 3.2 and 3.3; ECMA-119, 8.4.
fn seed_file_system(device: &File) -> Option<&'static str> {
    let text = |offset, length| {
        let mut bytes = vec![0; length];
        device.read_exact_at(&mut bytes, offset).ok()?;
        Some(String::from_utf8_lossy(&bytes).trim_end_matches([' ', '\0']).to_lowercase())
    };
    let layouts =
        [("vfat", 54, "fat", 43, 11), ("vfat", 82, "fat", 71, 11), ("iso9660", 32769, "cd001", 32808, 32)];
    layouts.into_iter().find_map(|(kind, magic_offset, magic, label_offset, label_bytes)| {
        (text(magic_offset, magic.len())? == magic
            && matches!(text(label_offset, label_bytes)?.as_str(), "cidata" | "config-2"))
        .then_some(kind)
    })
}

/// Marks a new machine that has a source. It must run before the machine ID is saved, which ends the first boot.
pub(crate) fn schedule(words: &[Word]) -> io::Result<()> {
    if is_pending() || !is_enabled(words) {
        return Ok(());
    }
    let boot = in_new_root("boot");
    if identity::path(&in_new_root("var/lib/proa")).exists() {
        // With a record, the agent compares the instance with the one that was provisioned.
        if !in_new_root(APPLIED).exists() && !detect(words, &boot).is_empty() {
            console::say("ignoring user data after the first boot; apply it with `proactl config apply`");
        }
    } else if !detect(words, &boot).is_empty() {
        // A marker that a power cut has left must not apply to the data of later boots.
        let marker = is_disposable(Path::new(SYSROOT)).then(|| proa_config::change::File::new("", 0o644));
        crate::config_trial::write_file(Path::new(SYSROOT), DISPOSABLE, marker.as_ref())?;
        proa_base::file::replace(&in_new_root(PENDING), b"")?;
    }
    Ok(())
}

/// Whether `/var` below `root` has no data: it has never been booted, or only to read the user data.
pub fn is_disposable(root: &Path) -> bool {
    let exists = |path: &str| root.join(&path[1..]).exists();
    exists(DISPOSABLE) && exists(PENDING)
        || !exists("/var/lib/proa/machine-id") && !exists("/var/lib/proa/top")
}

/// Ends the time in which `/var` may be replaced, and lets it fill its partition.
///
/// # Errors
/// That cannot be recorded.
pub fn keep_state() -> io::Result<()> {
    crate::config_trial::write_file("/".as_ref(), DISPOSABLE, None).inspect(|()| crate::growth::resume())
}

/// Starts the units that only a new installation has, and that a reboot would forget.
pub fn finish_installation() {
    for unit in crate::reconfigure::wanted(&["boot-entry@*"]) {
        // The unit reports its own failure.
        let _ = std::process::Command::new("systemctl")
            .args(["start", "--job-mode=ignore-dependencies", &unit])
            .status();
    }
}

/// The argument that makes systemd start only the agent.
pub(crate) fn systemd_argument() -> Option<&'static CStr> {
    is_pending().then_some(c"--unit=provision.service").inspect(|_| console::say("user data is pending"))
}

pub(crate) fn is_pending() -> bool {
    in_new_root(PENDING).exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_platform_is_named_or_detected_and_never_guessed() {
        #[rustfmt::skip]
        let cases = [
            ("",                          "QEMU",         None),
            ("",                          "Amazon EC2\n", Some("aws")),
            ("provision.platform=metal",  "Amazon EC2\n", None),
            ("ignition.platform.id=gcp",  "QEMU",         Some("gce")),
            ("ignition.platform.id=qemu", "QEMU",         None),
            ("ds=nocloud;s=http://a/",    "Hetzner",      Some("nocloud")),
            ("provision.platform=asw",    "QEMU",         Some("asw")),
        ];
        for (line, vendor, want) in cases {
            let dmi = |field: &str| if field == "sys_vendor" { vendor.to_owned() } else { String::new() };
            assert_eq!(platform(&proa_base::cmdline::parse(line), dmi).as_deref(), want, "{line} {vendor}");
        }
        for tag in ["OpenTelekomCloud\n", "HUAWEICLOUD\n", "SAP CCloud VM\n"] {
            let dmi =
                |field: &str| if field == "chassis_asset_tag" { tag } else { "VMware, Inc." }.to_owned();
            assert_eq!(platform(&[], dmi).as_deref(), Some("openstack"), "{tag}");
        }
        assert_eq!(seed("nocloud-net;s=http://a/b/"), Some(Source::Seed("http://a/b/".into())));
    }
}
