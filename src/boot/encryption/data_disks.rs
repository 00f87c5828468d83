//! Encrypted data disks. The machine key unlocks them, so they need neither the TPM nor the network.

use std::fs;
use std::path::Path;

use proa_base::file;
use proa_config::encryption::is_uuid;
use proa_key::Keys;

use super::header::MACHINE_SLOT;
use super::upkeep::Keyring;
use super::volume::{Credential, Volume};
use super::{About, Result};

/// Has a file for each data disk, named by its UUID, that contains its name. A udev rule reads it too.
const DIRECTORY: &str = "/var/lib/proa/encryption/disks";

/// The names and UUIDs of this machine's data disks.
pub fn list() -> Vec<(String, String)> {
    let entries = fs::read_dir(DIRECTORY).into_iter().flatten().flatten();
    let disks = entries
        .filter_map(|it| Some((fs::read_to_string(it.path()).ok()?, it.file_name().into_string().ok()?)));
    let mut disks = Vec::from_iter(disks.filter(|(_, uuid)| is_uuid(uuid)));
    disks.sort();
    disks
}

/// The devices in `/dev/mapper` of those that are unlocked.
pub fn mappings() -> impl Iterator<Item = String> {
    list()
        .into_iter()
        .filter(|(name, uuid)| is_open(uuid, name))
        .map(|(name, _)| format!("/dev/mapper/{name}"))
}

/// The disk with this UUID, if it is present.
pub fn find(uuid: &str) -> Option<Volume> {
    Some(Volume(Path::new("/dev/disk/by-uuid").join(uuid).canonicalize().ok()?.display().to_string()))
}

fn is_open(uuid: &str, name: &str) -> bool {
    let wanted = format!("CRYPT-LUKS2-{}-{name}", uuid.replace('-', ""));
    let mut devices = fs::read_dir("/sys/block").into_iter().flatten().flatten();
    devices.any(|it| fs::read_to_string(it.path().join("dm/uuid")).is_ok_and(|it| it.trim_end() == wanted))
}

/// A line for each data disk that is not unlocked.
pub fn problems() -> impl Iterator<Item = String> {
    list().into_iter().filter(|(name, uuid)| !is_open(uuid, name)).map(|(name, uuid)| match find(&uuid) {
        Some(device) => {
            format!("the data disk {name} is locked; run proa-provision encrypt-disk {} {name}", device.0)
        }
        None => format!("the data disk {name} is absent; if it is gone for good, delete {DIRECTORY}/{uuid}"),
    })
}

/// Destroys a device's data with a new LUKS2 header. `options` are arguments of `cryptsetup luksFormat`.
///
/// # Errors
/// `/var` is not encrypted, or cryptsetup fails.
pub fn format_data_disk(device: &str, options: &[String]) -> Result {
    let keyring = Keyring::lock()?;
    Volume(device.into()).format(&keyring.machine_key, options)
}

/// Makes a LUKS2 volume one of this machine's, and opens it as `/dev/mapper/NAME`. It may come from another machine
/// of the cluster, or from an earlier installation. This can be repeated.
///
/// # Errors
/// Neither the machine key nor a cluster key unlocks it, or another disk has the name.
pub fn attach_data_disk(device: &str, name: &str, keys: &Keys) -> Result {
    let (keyring, volume) = (Keyring::lock()?, Volume(device.into()));
    let (uuid, machine_key) = (volume.uuid()?, Credential::Passphrase(&keyring.machine_key));
    if uuid == keyring.state.uuid()? {
        return Err("it is a copy of this machine's /var".into());
    }
    if !is_open(&uuid, name) && Path::new("/dev/mapper").join(name).exists() {
        return Err(format!("another disk is open as /dev/mapper/{name}"));
    }
    if volume.test(machine_key).is_err() {
        let header = volume.header()?;
        let found = volume
            .recovery_keys(keys)?
            .into_iter()
            .find(|(_, key)| volume.test(Credential::Passphrase(key)).is_ok());
        let (_, recovery_key) = found.ok_or_else(|| match header.cluster_keys().join(" or ") {
            names if names.is_empty() => "it is a LUKS volume that Proa has not created".to_owned(),
            names => format!("it is encrypted for the cluster key {names}, which this machine does not have"),
        })?;
        if header.keyslots.contains_key(&MACHINE_SLOT) {
            volume.remove_slot(MACHINE_SLOT)?;
        }
        volume.add_slot(MACHINE_SLOT, &recovery_key, &keyring.machine_key)?;
    }
    volume.set_cluster_keys(&keyring.machine_key, keys)?;
    if !is_open(&uuid, name) {
        volume.open(machine_key, name)?;
    }
    // The disk replaces an absent one of the same name.
    for (_, replaced) in list().into_iter().filter(|(other, id)| other == name && *id != uuid) {
        fs::remove_file(Path::new(DIRECTORY).join(replaced)).about(DIRECTORY)?;
    }
    file::replace(&Path::new(DIRECTORY).join(&uuid), name.as_bytes()).about(DIRECTORY)?;
    crate::sys::sync();
    Ok(())
}

/// Opens one of this machine's data disks, unless it is open.
///
/// # Errors
/// The disk is unknown or absent, or another machine has attached it since.
pub fn unlock_data_disk(uuid: &str) -> Result {
    let (name, _) = list()
        .into_iter()
        .find(|(_, it)| it == uuid)
        .ok_or(format!("{uuid} is not a data disk of this machine"))?;
    // Without the lock, which a Tang server that does not respond can hold for a minute.
    let machine_key = fs::read_to_string(super::MACHINE_KEY_FILE).about(super::MACHINE_KEY_FILE)?;
    if is_open(uuid, &name) {
        return Ok(());
    }
    let volume = find(uuid).ok_or(format!("the disk {name} is absent"))?;
    volume.open(Credential::Passphrase(&machine_key), &name).about(format!("cannot unlock the disk {name}"))
}
