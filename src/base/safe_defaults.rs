//! The defaults that could cut off a machine that is already in use, and so apply only where a marker says so.
//!
//! A first boot creates the markers before the machine ID. A machine without one was installed by an earlier
//! release: an update needs no write to keep its access, and no release in between can lose that.

use std::io;
use std::path::{Path, PathBuf};

/// The directory of the markers, relative to the root.
const DIRECTORY: &str = "var/lib/proa/safe-defaults";

/// A default that has a marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SafeDefault {
    /// Unauthenticated ports need `proa.open`.
    Authentication,
    /// The firewall admits only the cluster's machines to the ports between them.
    PeerPorts,
}

impl SafeDefault {
    fn marker(self, root: &Path) -> PathBuf {
        root.join(DIRECTORY).join(match self {
            Self::Authentication => "authentication",
            Self::PeerPorts => "peer-ports",
        })
    }
}

/// Whether a default applies to this machine. If the marker cannot be read, it does.
pub fn applies(default: SafeDefault) -> bool {
    default.marker(Path::new("/")).try_exists().unwrap_or(true)
}

/// Makes a default apply to the machine below `root` from now on.
///
/// # Errors
/// The marker cannot be written.
pub fn adopt(default: SafeDefault, root: &Path) -> io::Result<()> {
    crate::file::replace(&default.marker(root), b"")
}

/// Adopts all defaults if the machine below `root` has no ID yet.
///
/// # Errors
/// A marker cannot be written. The machine must not get an ID then.
pub fn adopt_if_new(root: &Path) -> io::Result<()> {
    if root.join("var/lib/proa/machine-id").try_exists()? {
        return Ok(());
    }
    [SafeDefault::Authentication, SafeDefault::PeerPorts].into_iter().try_for_each(|it| adopt(it, root))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_machine_without_an_id_adopts_the_defaults() -> io::Result<()> {
        let root = std::env::temp_dir().join(format!("proa-safe-defaults-{}", std::process::id()));
        let markers =
            || [SafeDefault::Authentication, SafeDefault::PeerPorts].map(|it| it.marker(&root).exists());
        let id = root.join("var/lib/proa/machine-id");
        crate::file::replace(&id, b"1")?;
        adopt_if_new(&root)?;
        assert_eq!(markers(), [false; 2]);
        std::fs::remove_file(id)?;
        adopt_if_new(&root)?;
        assert_eq!(markers(), [true; 2]);
        std::fs::remove_dir_all(&root)
    }
}
