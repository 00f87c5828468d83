//! Assigns every file of the root file system to the component that it comes from.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::ffi::OsStringExt as _,
    path::{Path, PathBuf},
};

use super::{KERNEL, LICENSES, PROA, debian::Package, entries};
use crate::error::{Error, content, file};

/// Files that the build generates, with the components that they are made from.
const GENERATED: [(&str, &str); 11] = [
    ("etc/ssl/certs/ca-certificates.crt", "ca-certificates"),
    ("usr/bin/proa", PROA),
    ("usr/lib/os-release", PROA),
    ("usr/lib/proa/aliases", PROA),
    ("usr/lib/proa/disk", PROA),
    ("usr/lib/x86_64-linux-gnu/kernel/AuthenticAMD.cpio", "amd64-microcode"),
    ("usr/lib/x86_64-linux-gnu/kernel/GenuineIntel.cpio", "intel-microcode"),
    ("usr/share/proa/feed", PROA),
    ("usr/share/proa/keys.json", PROA),
    ("usr/share/proa/packages-date", PROA),
    ("usr/share/update_engine/update-payload-key.pub.pem", PROA),
];

/// Packaged programs that `buildroot/rootfs.sh` moves to make way for a wrapper, and their original paths.
const WRAPPED: [(&str, &str); 4] = [
    ("usr/libexec/proa/hostname", "usr/bin/hostname"),
    ("usr/libexec/proa/journalctl", "usr/bin/journalctl"),
    ("usr/libexec/proa/mount.nfs", "usr/bin/mount.nfs"),
    ("usr/libexec/proa/systemd-fstab-generator", "usr/lib/systemd/system-generators/systemd-fstab-generator"),
];

/// A file or symbolic link of the root file system.
pub struct Entry {
    /// Path relative to the root.
    pub path: String,
    /// ID of its component.
    pub owner: String,
    /// Where it is on the builder.
    pub location: PathBuf,
}

/// The content of a file, or the target of a symbolic link.
pub fn bytes(path: &Path) -> Result<Vec<u8>, Error> {
    match fs::read_link(path) {
        Ok(target) => Ok(target.into_os_string().into_vec()),
        Err(_) => fs::read(path).map_err(file("reading", path)),
    }
}

fn walk(directory: &Path, found: &mut Vec<PathBuf>) -> Result<(), Error> {
    for path in entries(directory)? {
        match path.is_dir() && !path.is_symlink() {
            true => walk(&path, found)?,
            false => found.push(path),
        }
    }
    Ok(())
}

/// All files below `root`, sorted.
///
/// # Errors
/// A file that is neither an unmodified file of a package nor one of Proa's own.
pub fn assign(root: &Path, debian: &Path, packages: &[Package]) -> Result<Vec<Entry>, Error> {
    let mut packaged: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for package in packages {
        for path in &package.paths {
            // The image merges /usr/sbin into /usr/bin, and a package may have a name in both.
            packaged
                .entry(path.replace("usr/sbin/", "usr/bin/"))
                .or_default()
                .push((package.component.id.as_str(), path));
        }
    }
    let mut locations = Vec::new();
    walk(root, &mut locations)?;
    let entry = |location: PathBuf| {
        let path = location.strip_prefix(root).unwrap_or(&location).to_string_lossy().into_owned();
        let is_copy_of = |original: PathBuf| {
            bytes(&original).is_ok_and(|original| bytes(&location).is_ok_and(|copy| copy == original))
        };
        let unit = path.strip_prefix("usr/lib/systemd/system/").unwrap_or_default();
        let unmoved = WRAPPED.iter().find(|(moved, _)| *moved == path).map_or(path.as_str(), |it| it.1);
        let package = packaged
            .get(unmoved)
            .into_iter()
            .flatten()
            .find(|(_, original)| is_copy_of(debian.join(original)));
        let owner = if let Some((_, owner)) = GENERATED.iter().find(|(generated, _)| *generated == path) {
            owner
        } else if let Some((owner, _)) = package {
            owner
        } else if path.starts_with("usr/lib/x86_64-linux-gnu/kernel/") {
            KERNEL
        } else if location.is_symlink()
            || Path::new(&path).starts_with(LICENSES)
            || is_copy_of(Path::new("buildroot/overlay").join(&path))
            || is_copy_of(Path::new("buildroot/units").join(unit))
        {
            PROA
        } else {
            return Err(content(
                &location,
                "this file belongs to no component; add it to release/sbom/owners.rs",
            ));
        };
        Ok(Entry { owner: owner.to_owned(), path, location })
    };
    locations.into_iter().map(entry).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::sbom::Component;

    #[test]
    fn a_file_of_unknown_origin_or_a_modified_one_is_an_error() {
        let (root, debian) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let write = |base: &Path, path: &str, text: &str| {
            fs::create_dir_all(base.join(path).parent().unwrap()).unwrap();
            fs::write(base.join(path), text).unwrap();
        };
        let component = Component { id: "nftables".to_owned(), ..Component::default() };
        let packages = [Package { component, paths: vec!["usr/sbin/nft".to_owned()] }];
        let owners = || {
            let entries = assign(root.path(), debian.path(), &packages).map_err(|error| error.to_string())?;
            Ok::<Vec<String>, String>(entries.into_iter().map(|entry| entry.owner).collect())
        };
        write(debian.path(), "usr/sbin/nft", "packaged");
        write(root.path(), "usr/bin/nft", "packaged");
        write(root.path(), "usr/bin/proa", "ours");
        assert_eq!(owners().unwrap(), ["nftables", "proa"]);
        write(root.path(), "usr/bin/stray", "");
        assert!(owners().unwrap_err().contains("usr/bin/stray: this file belongs to no component"));
        write(root.path(), "usr/bin/nft", "modified");
        assert!(owners().unwrap_err().contains("usr/bin/nft: this file belongs to no component"));
    }
}
