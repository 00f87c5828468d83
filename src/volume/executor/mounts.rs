//! The file systems that hold a container's data.
//!
//! `RequiresMountsFor=` would fail the unit for good, and would not reach the units of earlier releases.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

pub use proa_volume_model::source::alias;
use proa_volume_model::source::is_data_directory;

use crate::{Error, files};

/// Checks that everything that `/etc/fstab` or a mount unit puts at or above some paths is mounted, or mounts it.
pub fn check(paths: Vec<PathBuf>) -> Result<(), Error> {
    /// systemd waits for an absent device for much longer, and continues to.
    const TIMEOUT: &str = "5";
    let mut tried = BTreeSet::new();
    while let Some(path) = first_unmounted(paths.clone())? {
        if !tried.insert(path.clone()) {
            return Err(Error::Unmounted(path));
        }
        Command::new("timeout")
            .args([TIMEOUT, "systemctl", "start", "--", &path])
            .output()
            .map_err(Error::io("start systemctl"))?;
    }
    Ok(())
}

/// The current mount points.
pub fn mounted() -> Result<BTreeSet<PathBuf>, Error> {
    Ok(mount_points(&String::from_utf8_lossy(
        &files::read_optional("/proc/self/mounts".as_ref())?.unwrap_or_default(),
    )))
}

fn first_unmounted(mut paths: Vec<PathBuf>) -> Result<Option<String>, Error> {
    paths.extend(
        paths
            .iter()
            .filter_map(|it| it.ancestors().find_map(|it| it.canonicalize().ok()))
            .collect::<Vec<_>>(),
    );
    paths.extend(paths.iter().filter_map(|it| alias(it)).collect::<Vec<_>>());
    paths.retain(|it| it.is_absolute() && is_data_directory(&it.to_string_lossy(), &[]));
    let candidates: BTreeSet<&Path> = paths.iter().flat_map(|path| path.ancestors()).collect();
    if candidates.is_empty() {
        return Ok(None);
    }
    let text = proa_system::systemd::show(
        "LoadState,ActiveState",
        &Vec::from_iter(candidates.iter().map(|path| path.to_string_lossy())),
    )
    .map_err(Error::io("list the mount units"))?;
    let has = |unit: &str, property| unit.lines().any(|line| line == property);
    // systemd has no unit for a new entry until it reloads, nor for any device if it runs in a container.
    let fstab = files::read_optional("/etc/fstab".as_ref())?.unwrap_or_default();
    let listed = mount_points(&String::from_utf8_lossy(&fstab));
    let is_resolved = |path: &Path| !path.ancestors().any(Path::is_symlink);
    let unmounted = candidates.into_iter().zip(text.split("\n\n")).find(|(path, unit)| {
        (has(unit, "LoadState=loaded") || (listed.contains(*path) && is_resolved(path)))
            && !has(unit, "ActiveState=active")
    });
    Ok(unmounted.map(|(path, _)| path.display().to_string()))
}

/// The mount points in an fstab.
fn mount_points(fstab: &str) -> BTreeSet<PathBuf> {
    let entries = fstab.lines().filter(|line| !line.trim_start().starts_with('#'));
    entries
        .filter_map(|line| {
            Some(PathBuf::from(
                line.split_whitespace()
                    .nth(1)?
                    .replace("\\040", " ")
                    .replace("\\011", "\t")
                    .replace("\\134", "\\"),
            ))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn comments_are_not_mount_points() {
        let points =
            super::mount_points(" #LABEL=a /srv/old xfs\n\nLABEL=b\t/srv/my\\040disk/ xfs nofail\r\n");
        assert_eq!(points, ["/srv/my disk".into()].into());
    }
}
