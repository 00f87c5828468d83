//! LUKS2 volumes on data disks.

use proa_boot::encryption::{attach_data_disk, format_data_disk};
use proa_key::Keys;
use proa_provision_model::Luks;

use super::device::{Contents, Device};
use super::{Step, execute, settle};
use crate::Result;
use crate::system::{say, systemctl};

/// The step that erases the device; `None` if it has a volume to reuse. `remedy` tells how to permit erasing.
pub(super) fn plan(volume: &Luks, contents: &Contents, remedy: &str) -> Result<Option<Step>> {
    if volume.wipe || *contents == Contents::Blank {
        return Ok(Some(Step { erase: true, ..Step::default() }));
    }
    let is_reusable = contents.tag("TYPE") == Some("crypto_LUKS")
        && volume.uuid.as_deref().is_none_or(|uuid| contents.tag("UUID") == Some(uuid));
    let error = || {
        format!("it holds {}, which cannot be encrypted in place; to erase it, {remedy}", contents.describe())
    };
    is_reusable.then_some(None).ok_or_else(error)
}

pub(super) fn format(volume: &Luks, step: &Step, device: &Device) -> Result {
    let options = [("--label", &volume.label), ("--uuid", &volume.uuid)];
    let options = Vec::from_iter(
        options.iter().filter_map(|(name, value)| Some(format!("{name}={}", value.as_ref()?))),
    );
    execute(step, device)
        .and_then(|()| format_data_disk(&device.path, &options))
        .and_then(|()| device.flush())
}

pub(super) fn attach(volume: &Luks, device: &Device, keys: &Keys) -> Result {
    attach_data_disk(&device.path, &volume.name, keys).inspect(|()| settle())
}

/// Creates or reuses one volume on a running machine.
pub fn add_volume(volume: &Luks, keys: &Keys) -> Result {
    systemctl(&["start", "systemd-udev-settle.service"]).unwrap_or_else(say);
    let device = Device::find(&volume.device)?;
    if let Some(step) = plan(volume, &device.contents()?, "pass --overwrite")? {
        device.check_unused()?;
        format(volume, &step, &device)?;
    }
    attach(volume, &device, keys)
}
