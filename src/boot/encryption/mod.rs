//! Disk encryption with LUKS2.
//!
//! Every disk of a machine has two kinds of keyslots:
//!
//! * The *machine key* is random, and is stored inside `/var`. It unlocks the data disks and authorizes all changes
//!   to headers. Tang servers protect a copy of it; the TPM protects keyslots of its own on `/var`,
//!   one for each boot that it accepts.
//! * A *recovery key* derives from a cluster key and the disk's UUID. There is one for each trusted cluster key.
//!
//! `/init` creates and unlocks `/var`. The provisioning agent and `proad` do everything else.

mod boot_program;
mod boot_secrets;
mod confirmation;
mod creation;
mod data_disks;
mod early_network;
mod fat;
mod gate;
mod header;
mod locked;
mod manual;
pub(crate) mod measurement;
mod network_record;
mod policy;
mod seals;
mod startup;
mod tang;
mod tools;
mod tpm;
mod trust;
mod unlocking;
mod upkeep;
mod volume;

use std::fmt::Display;
use std::path::Path;

pub use boot_program::update_boot_program;
pub use boot_secrets::remove_boot_secrets;
pub(crate) use confirmation::with_parameters;
pub use confirmation::{SUSPENDED_MARKER, confirm_parameters, trust_release};
pub(crate) use data_disks::mappings as data_disk_mappings;
pub use data_disks::{attach_data_disk, format_data_disk, unlock_data_disk};
pub use network_record::{Fallback, has_network_record, request, save_network};
pub(crate) use startup::state_device;
pub use upkeep::{Removal, boots_again, enroll, reconcile};

/// Every failure is handled alike, so an error is only its message for the operator.
pub type Result<T = ()> = std::result::Result<T, String>;

/// The name of `/var` in `/dev/mapper`.
const STATE_NAME: &str = "var";
const MACHINE_KEY_FILE: &str = "/var/lib/proa/encryption/key";
/// The path of the state partition, if `/init` has unlocked it.
const DEVICE_FILE: &str = "/run/proa/encrypted-device";
/// The size of a LUKS2 header with all its keyslots.
pub(crate) const HEADER_BYTES: u64 = 16 << 20;

/// Whether this machine's `/var` is encrypted.
pub fn is_encrypted() -> bool {
    Path::new(DEVICE_FILE).exists()
}

/// Whether `proa.encrypt=auto` encrypts a new installation on this machine.
pub fn suits_default_encryption() -> bool {
    measurement::Boot::load().is_ok_and(|boot| boot.suits_default_encryption())
}

/// Adds the operation or object to an error.
trait About<T> {
    fn about(self, subject: impl Display) -> Result<T>;
}

impl<T, E: Into<Box<dyn std::error::Error>>> About<T> for std::result::Result<T, E> {
    fn about(self, subject: impl Display) -> Result<T> {
        self.map_err(|error| format!("{subject}: {}", crate::console::chain(&*error.into())))
    }
}
