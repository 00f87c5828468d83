//! Changes to this machine's cluster key.

use proa_admin_model::keys::{Request, Step, apply};
use proa_base::{copied::DAEMONS, file::replace_secret};
use proa_boot::encryption;
use proa_fleet_registry::secrets::rotation::KEYRING_FILE;
use proa_key::ClusterKey;
use proa_machine_api::{About, Code, Error, Result, WrappingKeys};
use proa_machine_host::system::{blocking, load, save, systemctl};
use proa_machine_host::{RETIRED_FILE, wrapping_key};
use proa_transport::tls::read_keys;

use crate::daemon::Daemon;

/// Held while the key file and the keyslots of encrypted disks are being brought in line.
pub static REKEYING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Lets fleetd re-encrypt restored secrets that have an earlier key, at its next start.
pub async fn offer_to_fleetd(daemon: &Daemon, key: Option<ClusterKey>, others: &WrappingKeys) -> Result {
    let path = daemon.key_file.with_file_name(KEYRING_FILE);
    let mut keyring: WrappingKeys = load(&path).unwrap_or_default();
    keyring.extend(
        daemon.retired_keys().into_iter().chain(key.as_ref().map(wrapping_key)).chain(others.clone()),
    );
    save(path, &keyring).await
}

pub async fn change(daemon: &Daemon, request: Request) -> Result {
    let _locks = (REKEYING.lock().await, daemon.changing.lock().await);
    let (path, old) = (daemon.key_file.clone(), read_keys(&daemon.key_file)?);
    let new = apply(&old, request.step, request.key.map(|key| key.parse()).transpose()?)?;
    if encryption::is_encrypted() && matches!(request.step, Step::Open | Step::Remove) {
        return Err(Error::new(
            Code::Conflict,
            "its disk is encrypted, and needs the cluster key for recovery",
        ));
    }
    if new.as_ref() == Some(&old) {
        return Ok(());
    }
    let mut keyring = daemon.retired_keys();
    keyring.extend([wrapping_key(&old.own)]);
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
            Ok(proa_base::file::remove_durably(&path)?)
        }
    })
    .await?;
    if must_restart {
        systemctl(&format!("--no-block try-restart netd.service {}", DAEMONS.join(" "))).await?;
    }
    Ok(())
}
