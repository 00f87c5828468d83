//! The decisions of a rebuild: whether the image changes, what that fixes, and which version it gets.

use std::collections::{BTreeMap, BTreeSet};

use proa_update_model::metadata::feed::Feed;
use proa_update_model::version::{BadVersion, Version};

/// The prefix of the kernel's packages. The one with its files has the version in its name, so an update replaces it.
const KERNEL: &str = "linux-image-";

/// The facts about a release's Debian packages.
#[derive(Clone, Copy)]
pub struct Packages<'a> {
    /// The release's `packages.list`.
    pub released: &'a str,
    /// The list that Debian's archive gives now.
    pub current: &'a str,
    /// The output of `outdated.sh` for the released list.
    pub outdated: &'a str,
    /// The packages that the image has files from.
    pub shipped: &'a BTreeSet<String>,
}

/// The result of a comparison with the archive.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// No file of the image would change.
    Current,
    /// These packages change.
    Update(Vec<Update>),
    /// The archive has only an older version of this package, as a stale mirror does.
    Downgrade(String),
}

/// A package that changes.
#[derive(Debug, PartialEq, Eq)]
pub struct Update {
    /// Its name and new version.
    pub package: String,
    /// Whether Debian's security archive has fixed it.
    pub is_security: bool,
}

fn list(text: &str) -> BTreeMap<&str, &str> {
    text.lines().filter_map(|line| line.split_once(' ')).collect()
}

/// Compares a release with the archive. A package without files in the image causes no release, and so no reboots.
pub fn compare(packages: Packages<'_>) -> Verdict {
    let current = list(packages.current);
    let kinds = packages.outdated.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        Some((words.next()?, words.next()?))
    });
    let kinds = BTreeMap::from_iter(kinds.map(|(kind, name)| (name, kind)));
    let mut updates = Vec::new();
    for (name, released) in list(packages.released) {
        if !packages.shipped.contains(name) && !name.starts_with(KERNEL) {
            continue;
        }
        let (package, kind) = match (current.get(name), kinds.get(name)) {
            (Some(&version), _) if version == released => continue,
            (None, _) if name.starts_with(KERNEL) => continue,
            (None, _) => (format!("{name} (removed)"), None),
            (Some(version), None) => {
                return Verdict::Downgrade(format!("{name} {version} instead of {released}"));
            }
            (Some(version), kind) => (format!("{name} {version}"), kind),
        };
        updates.push(Update { package, is_security: kind == Some(&"security") });
    }
    if updates.is_empty() { Verdict::Current } else { Verdict::Update(updates) }
}

/// The first revision of `last` that the feed has neither listed nor withdrawn.
///
/// # Errors
/// The version has no successor.
pub fn next_version(last: &Version, feed: &Feed) -> Result<Version, BadVersion> {
    let used = feed.releases.iter().map(|it| &it.version).chain(feed.withdrawn.iter().map(|it| &it.version));
    let (used, mut next) = (BTreeSet::from_iter(used), last.next_revision()?);
    while used.contains(&next) {
        next = next.next_revision()?;
    }
    Ok(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn update(packages: &[(&str, bool)]) -> Verdict {
        let update =
            |&(package, is_security): &(&str, bool)| Update { package: package.to_owned(), is_security };
        Verdict::Update(packages.iter().map(update).collect())
    }

    #[test]
    fn only_a_package_in_the_image_causes_a_release() {
        let released = "libssl 1\nlinux-image-6.1 6.1\nlinux-image-amd64 6.1\nperl 1\n";
        let shipped = BTreeSet::from(["libssl", "linux-image-6.1"].map(str::to_owned));
        #[rustfmt::skip]
        let rows = [
            ("nothing",       "perl 1",     "perl 1",    "",                            Verdict::Current),
            ("not shipped",   "perl 1",     "perl 2",    "security  perl 1 -> 2",       Verdict::Current),
            ("a fix",         "libssl 1",   "libssl 2",  "security  libssl 1 -> 2",     update(&[("libssl 2", true)])),
            ("an update",     "libssl 1",   "libssl 2",  "update    libssl 1 -> 2",     update(&[("libssl 2", false)])),
            ("a later fix",   "libssl 1",   "libssl 1",  "security  libssl 1 -> 2",     Verdict::Current),
            ("a transition",  "libssl 1",   "libssl4 1", "",                            update(&[("libssl (removed)", false)])),
            ("a kernel",      "6.1",        "6.2",       "security  linux-image-amd64", update(&[("linux-image-amd64 6.2", true)])),
            ("stale mirror",  "libssl 1",   "libssl 0",  "0 of 4 packages",             Verdict::Downgrade("libssl 0 instead of 1".into())),
            ("stale kernel",  "6.1",        "6.0",       "removed   linux-image-6.1",   Verdict::Downgrade("linux-image-amd64 6.0 instead of 6.1".into())),
        ];
        for (name, old, new, outdated, want) in rows {
            let current = &released.replace(old, new);
            assert_eq!(compare(Packages { released, current, outdated, shipped: &shipped }), want, "{name}");
        }
    }
}
