//! Changes to this machine's cluster key.

use proa_admin_client::{About, Error, Result};
use proa_admin_model::keys::{Request, Step, WrappingKeys, apply};
use proa_base::{copied::DAEMONS, file::replace_secret};
use proa_boot::encryption;
use proa_fleet_daemon::KEYRING_FILE;
use proa_key::ClusterKey;
use proa_net::tls::read_keys;

use crate::daemon::Daemon;
use crate::system::{blocking, load, save, systemctl};

/// The wrapping keys of earlier cluster keys. They decrypt the secrets in older backups, and authenticate nobody.
const RETIRED_FILE: &str = "retired-secret-keys";

/// Held while the key file and the keyslots of encrypted disks are being brought in line.
pub static REKEYING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

fn entry(key: &ClusterKey) -> (String, [u8; 32]) {
    (key.cluster(), key.wrapping_key().0)
}

pub fn retired(daemon: &Daemon) -> WrappingKeys {
    load(daemon.key_file.with_file_name(RETIRED_FILE)).unwrap_or_default()
}

/// The keys of the secrets in any snapshot of this cluster's store.
pub fn wrapping_keys(daemon: &Daemon) -> Result<WrappingKeys> {
    Ok(retired(daemon).into_iter().chain(read_keys(&daemon.key_file)?.all().map(entry)).collect())
}

/// Lets fleetd re-encrypt restored secrets that have an earlier key, at its next start.
pub async fn offer_to_fleetd(daemon: &Daemon, key: Option<ClusterKey>, others: &WrappingKeys) -> Result {
    let path = daemon.key_file.with_file_name(KEYRING_FILE);
    let mut keyring: WrappingKeys = load(&path).unwrap_or_default();
    keyring.extend(retired(daemon).into_iter().chain(key.as_ref().map(entry)).chain(others.clone()));
    save(path, &keyring).await
}

pub async fn change(daemon: &Daemon, request: Request) -> Result {
    let _locks = (REKEYING.lock().await, daemon.changing.lock().await);
    let (path, old) = (daemon.key_file.clone(), read_keys(&daemon.key_file)?);
    let new = apply(&old, request.step, request.key.map(|key| key.parse()).transpose()?)?;
    if encryption::is_encrypted() && matches!(request.step, Step::Open | Step::Remove) {
        return Err(Error::new(409, "its disk is encrypted, and needs the cluster key for recovery"));
    }
    if new.as_ref() == Some(&old) {
        return Ok(());
    }
    let mut keyring = retired(daemon);
    keyring.extend([entry(&old.own)]);
    save(path.with_file_name(RETIRED_FILE), &keyring).await?;
    let must_restart = new.as_ref().is_none_or(|new| new.takes_open != old.takes_open);
    blocking(move || match new {
        Some(keys) => {
            // Whichever key file a power cut leaves, its keys unlock the disks.
            encryption::enroll(&keys.including(Some(&old)))?;
            replace_secret(&path, keys.render().as_bytes()).about(path.display())?;
            Ok(encryption::enroll(&keys).map(|()| crate::encryption::enrolled(&keys))?)
        }
        None => {
            replace_secret(&path.with_extension("disabled"), old.render().as_bytes())
                .about(path.display())?;
            Ok(proa_boot::config_trial::write_file("/".as_ref(), &path.to_string_lossy(), None)?)
        }
    })
    .await?;
    if must_restart {
        systemctl(&format!("--no-block try-restart netd.service {}", DAEMONS.join(" "))).await?;
    }
    Ok(())
}
