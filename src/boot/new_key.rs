//! The cluster's key of a machine that is installed: from where it comes, and that the next
//! one gets the same.
//!
//! The first installation generates the key and saves it on the installation medium. The installer first listens
//! for a cluster with a different key. It only refuses and never adopts what it hears, because anyone can send a
//! beacon.

use crate::{
    cluster_key,
    error::{InstallError, file},
    new_boot_partition::{self, BOOT},
};
use proa_base::{cmdline, machine, random::random};
use proa_key::{BadFile, ClusterKey, Keys};
use std::path::Path;

/// The key that this machine has, which one gets, too, that is installed from it.
///
/// # Errors
/// [`InstallError::Key`]: it was given something else.
pub fn known_key() -> Result<Option<Keys>, InstallError> {
    cluster_key::of_next_start(&machine::key_file(), Path::new(BOOT)).map_err(InstallError::Key)
}

/// Makes the key of a new cluster, and keeps it for the machines that are installed from this one
/// later.
///
/// # Errors
/// [`InstallError`]: it cannot be kept here.
pub fn make_key() -> Result<Keys, InstallError> {
    let random = random().map_err(file("generate a key for", Path::new(BOOT)))?;
    let keys = Keys::new(ClusterKey::from_random(random));
    new_boot_partition::keep_here(&keys)?;
    Ok(keys)
}

/// Takes the key out of a machine's words: it is kept where nobody has to show the words.
///
/// # Errors
/// It is none.
pub fn take_key_out(words: &str) -> Result<(String, Option<Keys>), BadFile> {
    let (rest, key) = cmdline::take(words, cluster_key::WORD);
    Ok((rest, key.map(|key| key.parse()).transpose()?))
}
