//! The measured boot: `/init`'s events in the TPM, and the record of what this boot has run.

use std::fs;
use std::path::Path;

use proa_base::{file, text::from_utf_16};
use proa_update_disk::Slots;
use proa_update_model::hash::Sha256;
use serde::{Deserialize, Serialize};

use super::policy::{BOOT_PCR, END, Pcrs, ZERO, parameters_event, replay, slot_event};
use super::tpm::{NO_TPM, extend_pcr, has_tpm, read_pcr};
use super::{About, Result};
use crate::boot_partition::LOADER_FILE;
use crate::{cluster_key, console, disks, kernel, modules, watchdog};

const FILE: &str = "/run/proa/measured-boot.json";
/// The firmware, its drivers and option ROMs, the boot program, the kernel's initrd and command line, and the boot
/// stub's add-ons. The others change with the firmware's settings, the slots' flags or a revocation list.
const FIRMWARE_PCRS: [u8; 5] = [0, 2, 4, 9, 12];
/// systemd reads further kernel parameters from this EFI variable, which any other system can set.
const SYSTEMD_OPTIONS: &str = "SystemdOptions-8cf2644b-4b0b-428f-9387-6d876050dc67";

/// The reason why the TPM cannot tell this boot from another system's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Unmeasured {
    #[error("{NO_TPM}")]
    NoTpm,
    #[error("a BIOS does not measure the boot, so the TPM would release the key to any system")]
    Bios,
    #[error(
        "the firmware does not measure the boot with SHA-256, so the TPM would release the key to any system"
    )]
    Firmware,
    #[error("the boot program has not measured the release")]
    BootProgram,
}

/// The inputs of this boot, as they were before `/var` was opened. A later read of the disk may return others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Boot {
    pub root_hash: Sha256,
    /// The parameters in `cmdline.txt`, without the cluster key.
    pub file: String,
    /// The options that the firmware passes to systemd.
    pub options: String,
    /// The boot loader's parameters, without those that the release adds.
    pub loader: Vec<String>,
    /// The firmware's measurements.
    pub firmware: std::result::Result<Pcrs, Unmeasured>,
    /// Whether the firmware has started this disk's own boot program.
    pub is_from_own_disk: bool,
    /// Whether the disk is a USB stick or other removable medium.
    pub is_removable: bool,
}

impl Boot {
    pub fn load() -> Result<Self> {
        serde_json::from_slice(&fs::read(FILE).about(FILE)?).about(FILE)
    }

    /// The measured parameters of a boot with these in `cmdline.txt`.
    pub fn parameters_with(&self, file: &str) -> String {
        format!("{file} {}", self.options).trim().to_owned()
    }

    pub fn parameters(&self) -> String {
        self.parameters_with(&self.file)
    }

    /// Whether the TPM alone protects this machine when it is stolen, and needs nobody to unlock it.
    pub fn suits_default_encryption(&self) -> bool {
        self.firmware.is_ok() && !self.is_removable
    }
}

fn extend(event: &str) {
    if let (true, Err(error)) = (has_tpm(), extend_pcr(BOOT_PCR, &Sha256::of(event.as_bytes()))) {
        console::say(format_args!("cannot measure the boot: {error}"));
    }
}

/// Measures the slot that the first stage is about to start.
pub fn measure_slot(root_hash: &Sha256) {
    extend(&slot_event(root_hash));
}

/// Ends the chain unless the previous kernel has measured the same slot, which the disk may have changed since.
pub fn verify_slot(root_hash: &Sha256) {
    if read_pcr(BOOT_PCR) != Ok(replay(&[slot_event(root_hash)])) {
        end();
    }
}

/// Ends the time in which the TPM releases the key.
pub fn end() {
    extend(END);
}

/// Measures the parameters, before anything uses them. `file` has those of `cmdline.txt`.
pub fn measure_parameters(slots: &Slots, root_hash: Sha256, file: String) -> Boot {
    let read = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    let defaults = read(&modules::slot_directory().join("parameters"));
    let disk = Path::new(disks::SYS_BLOCK).join(slots.disk().path().file_name().unwrap_or_default());
    let boot = Boot {
        root_hash,
        file,
        options: firmware_options(),
        loader: loader_parameters(&read(LOADER_FILE.as_ref()), &defaults),
        firmware: firmware(&root_hash),
        is_from_own_disk: disks::is_boot_disk(slots),
        is_removable: read(&disk.join("removable")).trim() == "1"
            || disk.canonicalize().is_ok_and(|it| it.to_string_lossy().contains("/usb")),
    };
    extend(&parameters_event(&boot.parameters()));
    let text = serde_json::to_vec(&boot).expect("plain data has a JSON form");
    file::replace_secret(FILE.as_ref(), &text).about(FILE).unwrap_or_else(console::say);
    boot
}

fn firmware(root_hash: &Sha256) -> std::result::Result<Pcrs, Unmeasured> {
    if !has_tpm() {
        return Err(Unmeasured::NoTpm);
    }
    if !Path::new("/sys/firmware/efi").exists() {
        return Err(Unmeasured::Bios);
    }
    // A host's update replaces its guests' firmware, and whoever controls a host has their memory anyway.
    let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let is_physical = watchdog::Machine::of(&cpuinfo) == watchdog::Machine::Real;
    let indexes = FIRMWARE_PCRS.into_iter().filter(|index| *index != 0 || is_physical);
    let pcrs: Result<Pcrs> = indexes.map(|index| Ok((index, read_pcr(index)?))).collect();
    let pcrs = pcrs.ok().filter(|it| it[&4] != ZERO && it[&9] != ZERO).ok_or(Unmeasured::Firmware)?;
    let is_measured = read_pcr(BOOT_PCR) == Ok(replay(&[slot_event(root_hash)]));
    is_measured.then_some(pcrs).ok_or(Unmeasured::BootProgram)
}

/// systemd's EFI variable, and the digests of its credentials in SMBIOS. Either can start a root shell.
fn firmware_options() -> String {
    let variable = disks::efi_variable(SYSTEMD_OPTIONS).map(|it| from_utf_16(&it).replace('\0', " "));
    let strings =
        cluster_key::smbios_strings().into_iter().map(|it| String::from_utf8_lossy(&it).into_owned());
    let credentials =
        strings.filter(|it| it.starts_with("io.systemd.") && !it.starts_with(cluster_key::SMBIOS_STRING));
    let digests = credentials
        .map(|it| format!("{}={}", it.split('=').next().unwrap_or_default(), Sha256::of(it.as_bytes())));
    Vec::from_iter(variable.into_iter().chain(digests)).join(" ")
}

/// The arguments in `line` that are neither the release's `defaults` nor added by a kernel switch.
///
/// They are split at every space, because systemd and the kernel do not agree on quotes.
pub fn loader_parameters(line: &str, defaults: &str) -> Vec<String> {
    let is_own = |argument: &&str| {
        let name = argument.split('=').next().unwrap_or_default();
        [kernel::SLOT_WORD, kernel::TAKE_OVER.0, "BOOT_IMAGE", "initrd"].contains(&name)
            || defaults.split_whitespace().any(|it| it == *argument)
    };
    line.split_whitespace().filter(|it| !is_own(it)).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_parameters_that_somebody_has_chosen_need_a_confirmation() {
        let line = "watchdog.open_timeout=600 proa.slot=a:b gpt BOOT_IMAGE=/a initrd=/b panic=0 initrd='\" debug \"'";
        assert_eq!(super::loader_parameters(line, "gpt\npanic=10"), ["panic=0", "debug", "\"'"]);
    }
}
