//! User data that requests disk encryption, and the encryption of a further data disk.
//!
//! `/var` is mounted by the time the user data is known. If it is unencrypted, the agent saves only the parameters and
//! reboots. `/init` then replaces `/var`, and the first boot starts again.
//!
//! Until the user data has been read, `/var` keeps the image's size, so that zeroing it is quick.

use std::path::Path;

use proa_base::{cmdline::Word, machine::key_file};
use proa_boot::encryption::{self, is_encrypted};
use proa_boot::provisioning;
use proa_config::change::{File, words};
use proa_config::encryption::{Policy, check_name, refuse_credentials};
use proa_key::Keys;
use proa_provision_model::{Config, Luks};

use crate::plan::{self, parameters};
use crate::system::{self, About, command_line, read_text, say, systemctl};
use crate::{Result, network, storage};

const NO_KEY: &str = "disk encryption requires a cluster key, from which the recovery key derives";

/// Exists if user data that has failed requests encryption.
const REQUEST_FILE: &str = "/run/proa/provision-requests-encryption";

/// The installed cluster keys.
pub(crate) fn installed_keys() -> Result<Keys> {
    read_text(key_file()).parse().map_err(|_| NO_KEY.to_owned())
}

/// Adapts a configuration to encryption, if the machine has it or gets it. Returns whether that is so.
pub(crate) fn adapt(config: &mut Config) -> Result<bool> {
    let own = parameters::change(config).words();
    let all = words(&(parameters::text(config)? + &read_text(proa_boot::LOADER_FILE)));
    let can_encrypt = || is_encrypted() || encryption::suits_default_encryption() && can_replace_state();
    let is_requested = Policy::of(&all)?.is_some_and(|it| !it.is_optional || can_encrypt());
    if !is_requested
        && (!config.storage.luks.is_empty()
            || Policy::of(&own).is_ok_and(|it| it.is_some_and(|it| !it.is_optional)))
    {
        return Err("the user data requests encryption, but proa.encrypt=false is set elsewhere".into());
    }
    if !is_requested && !is_encrypted() {
        return Ok(false);
    }
    refuse_credentials(&own)?;
    config.encrypt_data_disks();
    Ok(true)
}

/// Whether the next boot would encrypt `/var`: it has no data, and `/init` has not declined before.
fn can_replace_state() -> bool {
    let was_skipped = encryption::has_network_record() && Policy::of(&command_line()) != Ok(None);
    provisioning::is_disposable("/".as_ref()) && !was_skipped && !Path::new("/run/systemd/container").exists()
}

/// Makes sure that `/var` is encrypted and that the cluster key unlocks it, before anything is written there. Returns
/// that key, unless the machine reboots.
pub(crate) fn prepare(config: &Config, new_keys: Option<&Keys>) -> Result<Keys> {
    let keys = new_keys.cloned().map_or_else(installed_keys, Ok)?;
    if is_encrypted() {
        return encryption::enroll(&keys).map(|()| keys);
    }
    if !can_replace_state() {
        return Err("cannot encrypt /var, because it is already in use; install the machine again".into());
    }
    encryption::request(network::files(config))?;
    plan::write(&[(parameters::FILE.into(), Some(File::new(parameters::text(config)?, 0o600)))].into())?;
    provisioning::finish_installation();
    say("rebooting to encrypt the disk");
    system::sync();
    systemctl(&["--force", "reboot"])?;
    loop {
        std::thread::park();
    }
}

/// Records whether the valid parts of failed user data request encryption.
pub(crate) fn note_request(config: &Config) -> Result {
    match is_wanted(&parameters::change(config).words()) {
        false => system::remove(REQUEST_FILE),
        true => system::save(REQUEST_FILE, &true),
    }
}

fn is_wanted(words: &[Word]) -> bool {
    Policy::is_required(words)
        || Policy::of(words) != Ok(None) && encryption::suits_default_encryption() && can_replace_state()
}

/// Checks that the boot may continue without the user data.
pub(crate) fn check_skip(has_key: bool) -> Result {
    let is_requested = is_wanted(&command_line()) || Path::new(REQUEST_FILE).exists();
    match is_encrypted() {
        true if !has_key => Err(NO_KEY.into()),
        false if is_requested && provisioning::is_disposable("/".as_ref()) => {
            Err("skipping would leave the disk unencrypted; correct the user data, or remove its request for encryption".into())
        }
        true | false => Ok(()),
    }
}

/// Completes the first boot of an encrypted machine, while no daemon runs.
pub(crate) fn finish() -> Result {
    if !is_encrypted() {
        return Ok(());
    }
    encryption::enroll(&installed_keys()?)?;
    encryption::save_network(encryption::Fallback::Replace)?;
    encryption::remove_boot_secrets("/".as_ref())
}

/// Encrypts a blank device, or attaches one that the cluster key unlocks. Returns the path of the unlocked device.
///
/// # Errors
/// The machine is not encrypted, or the device has other data and `wipe` is not set.
pub fn add_disk(device: &str, name: &str, wipe: bool) -> Result<String> {
    check_name(name).about(format!("invalid name {name:?}"))?;
    if !is_encrypted() {
        return Err("only a machine with an encrypted /var can keep the key of a data disk".into());
    }
    let volume = Luks { name: name.into(), device: device.into(), wipe, ..Luks::default() };
    let [path, _] = volume.paths();
    if wipe && Path::new(&path).exists() {
        return Err(format!("{path} exists; choose another name"));
    }
    storage::add_volume(&volume, &installed_keys()?).about(device).map(|()| path)
}
