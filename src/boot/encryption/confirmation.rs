//! Extends a machine's [`Trust`] before its parameters or its next release change, so that it still unlocks itself.

use std::fs;
use std::path::Path;

use proa_base::text::decode_any;
use proa_config::change::TrialState;
use proa_update_model::hash::Sha256;

use super::header::TPM;
use super::measurement::{Boot, loader_parameters};
use super::tang::tang_tokens;
use super::trust::Trust;
use super::upkeep::Keyring;
use super::{About, Result, is_encrypted};
use crate::boot_partition::{WORDS_FILE, parameters_in};
use crate::{config_trial::Trial, loader};

/// Exists once this boot has prepared a return to 0.2.0.
pub const SUSPENDED_MARKER: &str = "/run/proa/trust-suspended";

/// The measured parameters of the next boot, if `cmdline.txt` below `root` stays as it is.
pub fn next_parameters(root: &Path, boot: &Boot) -> String {
    let file = fs::read(root.join("boot").join(WORDS_FILE)).unwrap_or_default();
    boot.parameters_with(&parameters_in(&decode_any(&file)))
}

/// Whether a configuration change may still restore earlier parameters.
pub fn is_on_trial(root: &Path) -> bool {
    Trial::load(root).is_some_and(|it| it.state != TrialState::Reverted)
}

/// The parameters that the disk's own boot loaders pass.
pub fn installed_loader(root: &Path) -> Vec<String> {
    loader_parameters(&loader::parameters(root), "")
}

impl Keyring {
    /// Changes the record, after the TPM's keyslots.
    fn change_trust(&self, change: impl FnOnce(&mut Trust, &Boot) -> Result) -> Result {
        let (boot, old) = (Boot::load()?, Trust::load(&self.root)?);
        let mut trust = old.clone().unwrap_or_else(|| Trust::adopt(&boot, installed_loader(&self.root)));
        change(&mut trust, &boot)?;
        if old.as_ref() == Some(&trust) {
            return Ok(());
        }
        let header = self.state.header()?;
        if header.tokens(TPM).next().is_some() && boot.firmware.is_ok() {
            // With Tang, a broken TPM must not prevent a repair.
            let has_tang = tang_tokens(&header).next().is_some();
            self.keep_tpm(&trust, &boot).map(drop).or_else(|error| has_tang.then_some(()).ok_or(error))?;
        }
        trust.save(&self.root)
    }
}

/// Confirms `text` as the content of `cmdline.txt` below `root`, and then runs `write`, which stores it.
pub(crate) fn with_parameters<T>(root: &Path, text: &[u8], write: impl FnOnce() -> T) -> Result<T> {
    if !is_encrypted() {
        return Ok(write());
    }
    // The lock keeps proad from forgetting them before they are stored.
    let keyring = Keyring::lock_in(root)?;
    let confirm = |trust: &mut Trust, boot: &Boot| {
        let new = boot.parameters_with(&parameters_in(&decode_any(text)));
        if trust.parameters.insert(new.clone()) && !is_on_trial(root) {
            trust.keep_only(&[new, next_parameters(root, boot)]);
        }
        Ok(())
    };
    keyring.change_trust(confirm).about("cannot confirm the parameters").map(|()| write())
}

/// Confirms the parameters that are now in `cmdline.txt` and in the BIOS boot loader's configuration.
///
/// # Errors
/// `/var` is not encrypted, or the TPM fails.
pub fn confirm_parameters() -> Result {
    let root = Path::new("/");
    Keyring::lock()?.change_trust(|trust, boot| {
        let new = next_parameters(root, boot);
        if trust.parameters.insert(new.clone()) && !is_on_trial(root) {
            trust.keep_only(&[new]);
        }
        trust.loader.extend(installed_loader(root));
        Ok(())
    })
}

/// Lets the release in the other slot unlock `/var`. `release` is its root hash and what the updater knows of it:
///
/// * `HASH.verified`: its signature is valid, or it has run here.
/// * `HASH.unmeasured`: the same for 0.2.0, which needs a TPM that is bound to nothing.
/// * `HASH.unknown`: it was found in the slot.
///
/// # Errors
/// The release is unknown and the TPM is bound, or the TPM fails.
pub fn trust_release(release: &str) -> Result {
    let (hash, origin) = release.split_once('.').unwrap_or((release, ""));
    let (hash, keyring): (Sha256, _) = (hash.parse().about("invalid root hash")?, Keyring::lock()?);
    let uses_tpm = keyring.state.header()?.tokens(TPM).next().is_some();
    keyring.change_trust(|trust, boot| {
        match (origin, trust.releases.contains(&hash)) {
            ("verified", _) | ("unmeasured" | "unknown", true) => {
                trust.releases = [boot.root_hash, hash].into()
            }
            ("unknown", false) if uses_tpm && !trust.is_unbound => {
                return Err(
                    "the other slot has a system that this machine has neither installed nor run".into()
                );
            }
            ("unmeasured" | "unknown", false) => {
                fs::write(SUSPENDED_MARKER, "").about(SUSPENDED_MARKER)?;
                (trust.is_suspended, trust.is_unbound) = (true, true);
            }
            _ => return Err("expected HASH.verified, HASH.unmeasured or HASH.unknown".into()),
        }
        Ok(())
    })
}
