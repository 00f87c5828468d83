//! Restores the slots of a feed's recent releases from their payloads, as the bases of a new release's deltas.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use proa_update_model::metadata::feed::Entry;

use crate::error::{Error, content, file};
use crate::feed::{self, RECENT_RELEASES};
use crate::{payload, seal};

/// Writes `VERSION/slot` and `VERSION/release.json` into `releases` for each recent release that is missing there.
///
/// # Errors
/// The feed has other keys, or one of its files is missing or damaged.
pub fn restore(public: &Path, keys: &Path, architecture: &str, releases: &Path) -> Result<(), Error> {
    let feed = feed::read_current(public, keys)?;
    let channels = BTreeSet::from_iter(feed.releases.iter().map(|it| &it.channel));
    let recent = |channel: &String| feed.channel(channel, architecture).into_iter().take(RECENT_RELEASES);
    for entry in channels.into_iter().flat_map(recent) {
        let directory = releases.join(entry.version.as_str());
        if !directory.join("release.json").exists() {
            restore_slot(public, entry, &directory)?;
        }
    }
    Ok(())
}

fn restore_slot(public: &Path, entry: &Entry, directory: &Path) -> Result<(), Error> {
    let release = feed::read_listed(public, entry)?;
    let Some(full) = release.whole() else { return Ok(()) };
    let (path, slot) = (public.join(&full.name), directory.join("slot"));
    let bytes = fs::read(&path).map_err(file("reading", &path))?;
    let data = payload::apply(&bytes, &release.expected(full, 0), &[]).map_err(|it| content(&path, it))?;
    fs::create_dir_all(directory).and_then(|()| fs::write(&slot, data)).map_err(file("writing", &slot))?;
    if seal::seal(&slot, &release.version)? != release.root_hash {
        return Err(content(path, "does not match its release"));
    }
    let metadata = directory.join("release.json");
    fs::copy(public.join(&entry.metadata.name), &metadata).map(drop).map_err(file("writing", metadata))
}
