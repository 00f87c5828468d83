//! Keeps a member on a Proa machine from serving unauthenticated clients without permission.

use std::path::Path;

use proa_base::exposure::Permission;
use proa_base::safe_defaults::{self, SafeDefault};

use crate::config::{BadConfig, Config, Machine};

/// Refuses the start of a member with such a port.
///
/// A machine of an earlier release keeps its access only until its key protects all ports. Only the member knows
/// when that is, because its settings may come from its unit.
pub(crate) fn check(config: &Config, machine: &Machine) -> Result<(), BadConfig> {
    let permission = Permission::current();
    permission.check(&config.open_ports).map_err(BadConfig::new)?;
    let is_protected =
        config.open_ports.is_empty() && machine.key.as_ref().is_some_and(|key| !key.takes_open);
    // An operator may run a second member by hand, with other settings.
    let is_service = std::os::unix::process::parent_id() == 1;
    if permission == Permission::Inherited
        && is_protected
        && is_service
        && let Err(error) = safe_defaults::adopt(SafeDefault::Authentication, Path::new("/"))
    {
        tracing::warn!("cannot record that this machine requires authentication: {error}");
    }
    Ok(())
}
