//! This machine's copy of the receivers of alerts, for when there is no quorum. It is encrypted, because their URLs
//! are credentials.

use std::collections::BTreeSet;

use proa_admin_model::alerts::Target;
use proa_base::file::replace_secret;
use proa_fleet_registry::secrets::Keyring;
use proa_machine_api::{About, Result};
use proa_machine_host::system;

use crate::daemon::Daemon;

const FILE: &str = "/var/lib/proa/alert-target";
/// The unencrypted format of version 0.2, which [`TargetFile::save`] replaces.
const CLEAR_FILE: &str = "/var/lib/proa/alert-target.json";

/// The writer of the copy.
#[derive(Default)]
pub struct TargetFile {
    /// The target and the names of the cluster keys at the last save. A failed one is not repeated, because each
    /// attempt on a hung disk would take a thread.
    saved: Option<(Option<Target>, BTreeSet<String>)>,
}

fn keyring(daemon: &Daemon) -> Result<Keyring> {
    Ok(Keyring::of(&daemon.fleet()?.config)?)
}

impl TargetFile {
    /// The saved target, if there is a readable one.
    pub fn load(daemon: &Daemon) -> Option<Target> {
        let decrypt = || keyring(daemon).ok()?.decrypt(FILE, &std::fs::read(FILE).ok()?);
        system::load(CLEAR_FILE).or_else(|| serde_json::from_slice(&decrypt()?).ok())
    }

    /// Writes the copy if the target or the cluster key has changed, or removes it if there is no target.
    pub async fn save(&mut self, daemon: &Daemon, target: Option<&Target>) -> Result {
        // Without an address, the machine has no settings yet, and the next call tries again.
        let Ok(keyring) = keyring(daemon) else { return Ok(()) };
        let current = (target.cloned(), keyring.names());
        if self.saved.replace(current.clone()) == Some(current) {
            return Ok(());
        }
        match target {
            Some(target) => {
                let bytes = keyring.encrypt(FILE, &serde_json::to_vec(target)?)?;
                system::blocking(move || replace_secret(FILE.as_ref(), &bytes).about(FILE)).await?;
            }
            None => system::remove(FILE).await?,
        }
        system::remove(CLEAR_FILE).await
    }
}
