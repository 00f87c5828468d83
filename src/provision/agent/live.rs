//! Translates a provisioning file to a change that a running machine can try and revert.

use std::path::Path;

use proa_base::settings::Program;
use proa_config::change::{Change, MAX_FILES_BYTES, UserData};
use proa_provision_model::{Config, Disk, Filesystem, Loaded, Storage};

use crate::record::{Record, is_pending};
use crate::source::{self, Document, Includes, Role};
use crate::{Result, download, network, plan, system};

/// Translates one provisioning file.
///
/// # Errors
/// It is invalid.
pub fn load(file: &UserData, programs: &[&Program], includes: Includes) -> Result<Loaded> {
    let document = Document { role: Role::UserData, name: file.name.clone(), bytes: file.content.0.clone() };
    source::load(&[document], programs, includes)
}

/// The change that applies `file` to this machine, and the warnings.
///
/// # Errors
/// The file is invalid, or does something that cannot be reverted.
pub fn change(file: &UserData, programs: &[&Program]) -> Result<(Change, Vec<String>)> {
    if is_pending() {
        return Err(
            "the machine is waiting for its user data; correct that, or run `proa-provision skip` on it"
                .into(),
        );
    }
    let (Loaded { mut config, warnings, .. }, record) =
        (load(file, programs, Includes::Download)?, Record::load());
    if plan::new_key(&config)?.is_some() {
        return Err("a running machine cannot take a cluster key from a file; use proactl auth enable".into());
    }
    if proa_boot::encryption::is_encrypted() {
        config.encrypt_data_disks();
    }
    check_storage(&config, &record.storage)?;
    let interfaces = network::interfaces(&system::command_line());
    let addresses = interfaces.values_for(&config, &record.platform_addresses(&interfaces));
    config.substitute(&addresses.map_err(|cause| cause.to_string())?);
    download::inline_files(&mut config, MAX_FILES_BYTES)?;
    let plan = plan::files(&config, Path::new("/"))?;
    let warnings = warnings.iter().map(ToString::to_string).chain(plan.warnings).collect();
    Ok((Change { files: plan.files, ..plan::parameters::change(&config) }, warnings))
}

fn check_storage(Config { storage, files, .. }: &Config, applied: &Storage) -> Result {
    // The rules for erasing mattered only at the first boot, and earlier releases recorded other ones.
    let disk = |it: &Disk| Disk { keep: None, ..it.clone() };
    let filesystem =
        |it: &Filesystem| Filesystem { wipe: it.wipe || it.wipe_unknown, wipe_unknown: false, ..it.clone() };
    let disks = storage
        .disks
        .iter()
        .filter(|it| applied.disks.iter().all(|old| disk(old) != disk(it)))
        .map(|it| &it.device);
    let filesystems = storage
        .filesystems
        .iter()
        .filter(|it| applied.filesystems.iter().all(|old| filesystem(old) != filesystem(it)));
    let volumes = storage.luks.iter().filter(|it| !applied.luks.contains(it)).map(|it| &it.device);
    if let Some(device) = disks.chain(volumes).chain(filesystems.map(|it| &it.device)).next() {
        return Err(format!(
            "{device}: disks are partitioned and formatted only on the first boot, because that cannot be \
             reverted; prepare the disk with proactl exec, and keep only its mount in the file"
        ));
    }
    for path in storage.filesystems.iter().filter_map(|it| it.path.as_ref()) {
        let mount_point = plan::resolve(path)?;
        let is_mounted = system::read_text("/proc/self/mounts").contains(&format!(" {mount_point} "));
        if let Some(file) = files.keys().find(|file| !is_mounted && Path::new(file).starts_with(path)) {
            return Err(format!("cannot write {file}: its file system is not mounted at {path}"));
        }
    }
    Ok(())
}
