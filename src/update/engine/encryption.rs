//! Prepares an encrypted machine for the release in its other slot, which the TPM does not know yet.

use proa_base::cluster_version::ClusterVersion;
use proa_update_model::{error_code::ErrorCode, hash::Sha256};

use crate::{daemon::Updater, error::Error, systemd, watchdog};

/// The first version that measures its boot.
const MEASURED_BOOT: ClusterVersion = ClusterVersion(0, 3);
/// The timeout of the unit.
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(600);

impl Updater {
    /// Lets a release unlock `/var`, before its slot becomes the next to boot. `version` is `None` for one that was
    /// only found there. A unit does the work, because the updater's sandbox has no TPM.
    pub(crate) async fn trust(
        &self,
        root_hash: &Sha256,
        version: Option<ClusterVersion>,
    ) -> Result<(), Error> {
        if !self.record.is_encrypted {
            return Ok(());
        }
        let origin = match version {
            Some(version) if version >= MEASURED_BOOT => "verified",
            Some(_) => "unmeasured",
            None => "unknown",
        };
        let unit = format!("trust-release@{root_hash}.{origin}.service");
        let run = async {
            let socket = self
                .config
                .bus
                .as_deref()
                .ok_or(zbus::Error::Failure("no D-Bus socket is configured".to_owned()))?;
            systemd::run(&systemd::connect(socket).await?, &unit).await
        };
        watchdog::progress_after(TIMEOUT);
        let cause = match run.await {
            Ok(true) => return Ok(()),
            Ok(false) => "see journalctl -u 'trust-release@*'".to_owned(),
            Err(error) => error.to_string(),
        };
        let text = format!("the release in the other slot could not unlock this machine's disk: {cause}");
        Err(Error::Policy { code: ErrorCode::IgnoredPolicy, text })
    }
}
