//! Replaces a new machine's `/var`, which has no data yet, with an encrypted one.
//!
//! The partition is marked in the partition table before the first write, and the mark is cleared after the last.
//! A boot that finds it starts again from the beginning.

use std::fs::File;
use std::path::Path;

use proa_base::{file, random::random};
use proa_config::encryption::Policy;
use proa_key::Keys;
use proa_update_disk::Slots;
use proa_update_model::{gpt::Partition, layout};

use super::bindings::{NO_TPM, bind_tang, bind_tpm, has_tpm};
use super::locked::Link;
use super::tools::{run, run_within};
use super::volume::{Credential, Volume};
use super::{About, MACHINE_KEY_FILE, Result, STATE_NAME};
use crate::mounts::{self, in_new_root};
use crate::{console, growth, sys};

/// The size of `/var` in the image. It does not grow while it may still be replaced.
const IMAGE_STATE_BYTES: u64 = 512 << 20;
/// mkfs discards the whole device, which is slow on some.
const MKFS_TIMEOUT_S: u32 = 3600;

/// A request to encrypt.
pub struct Creation<'a> {
    pub slots: &'a mut Slots,
    pub state: &'a Partition,
    pub volume: &'a Volume,
    pub policy: Policy,
    /// `None` if the user data will bring the cluster key.
    pub keys: Option<Keys>,
    pub is_erased: bool,
}

impl Creation<'_> {
    /// Creates and opens the volume. It changes nothing before a way of unlocking is available.
    pub fn attempt(&mut self, link: Link) -> Result {
        let machine_key =
            random::<32>().about("cannot generate a key")?.map(|byte| format!("{byte:02x}")).concat();
        let (mut tokens, mut errors) = (Vec::new(), Vec::new());
        let uses_tpm = self.policy.tpm && has_tpm();
        if self.policy.tang.is_empty() {
            errors.push(format!("{NO_TPM}, and proa.tang is not set"));
        } else if link == Link::Offline {
            errors.push("there is no network to reach a Tang server".into());
        }
        // proad adds the other servers later.
        for server in self.policy.tang.iter().filter(|_| link == Link::Online) {
            match bind_tang(server, &machine_key) {
                Ok(token) => {
                    tokens.push(token);
                    break;
                }
                Err(error) => errors.push(error),
            }
        }
        if !uses_tpm && tokens.is_empty() {
            return Err(errors.join("; "));
        }
        self.erase()?;
        self.volume.format(&machine_key, &[])?;
        tokens.iter().try_for_each(|token| self.volume.add_token(token))?;
        if uses_tpm
            && let Err(error) = bind_tpm(self.volume, &machine_key)
            && tokens.is_empty()
        {
            return Err(format!("cannot use the TPM: {error}"));
        }
        if let Some(keys) = &self.keys {
            self.volume.set_cluster_keys(&machine_key, keys)?;
        }
        self.volume.open(Credential::Passphrase(&machine_key), STATE_NAME)?;
        self.finish(&machine_key).inspect_err(|_| drop(run(&["cryptsetup", "close", STATE_NAME], "")))
    }

    /// Zeroes the unencrypted file system, which may have the cluster key and has backup superblocks.
    fn erase(&mut self) -> Result {
        const SUPERBLOCK_AREA: u64 = 1 << 20;
        if self.is_erased {
            return Ok(());
        }
        console::say("encrypting /var");
        let attributes = self.state.attributes | layout::ENCRYPTING;
        self.slots.mark_encrypted(self.state, attributes).about("cannot mark the partition")?;
        let (_, partition_bytes) = self.slots.disk().extent(self.state);
        let bytes = growth::size_bytes(self.volume.0.as_ref())
            .unwrap_or(0)
            .max(IMAGE_STATE_BYTES)
            .min(partition_bytes);
        let device = File::options().write(true).open(&self.volume.0).about(&self.volume.0)?;
        // The superblock goes last, because it tells a repetition how much to zero.
        for (offset, length) in [(SUPERBLOCK_AREA, bytes - SUPERBLOCK_AREA), (0, SUPERBLOCK_AREA)] {
            sys::zero(&device, offset, length)
                .and_then(|()| device.sync_all())
                .about("cannot erase the partition")?;
        }
        self.is_erased = true;
        Ok(())
    }

    fn finish(&mut self, machine_key: &str) -> Result {
        let mapped = format!("/dev/mapper/{STATE_NAME}");
        run_within(MKFS_TIMEOUT_S, &["mkfs.ext4", "-qF", "-b", "4096", "-L", "STATE", &mapped], "")?;
        mounts::state(Path::new(&mapped), layout::STATE_FILE_SYSTEM).about("the new file system")?;
        let saved = file::replace_secret(&in_new_root(MACHINE_KEY_FILE), machine_key.as_bytes());
        saved.and(sys::unmount_now(&in_new_root("var"))).about("cannot save the machine key")?;
        File::open(&mapped).and_then(|device| device.sync_all()).about(&mapped)?;
        let attributes = self.state.attributes & !layout::ENCRYPTING;
        self.slots.mark_encrypted(self.state, attributes).about("cannot mark the partition")
    }
}
