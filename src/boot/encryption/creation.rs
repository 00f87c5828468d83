//! Replaces a new machine's `/var`, which has no data yet, with an encrypted one.
//!
//! The partition is marked in the partition table before the first write, and the mark is cleared after the last.
//! A boot that finds it starts again from the beginning.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::Path;

use proa_base::{file, random::random};
use proa_config::encryption::{Policy, TpmUse};
use proa_key::Keys;
use proa_update_disk::Slots;
use proa_update_model::{gpt::Partition, layout};

use super::confirmation::installed_loader;
use super::locked::Link;
use super::measurement::{Boot, Unmeasured};
use super::policy::predict;
use super::tang::bind_tang;
use super::tools::{run, run_within};
use super::trust::Trust;
use super::volume::{Credential, Volume};
use super::{About, MACHINE_KEY_FILE, Result, STATE_NAME, seals};
use crate::mounts::{self, SYSROOT, in_new_root};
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
    pub boot: &'a Boot,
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
        let loader = installed_loader(SYSROOT.as_ref()).into_iter().collect();
        let trust =
            Trust { loader, is_unbound: self.policy.allows_unbound, ..Trust::default() }.admit(self.boot);
        let chains = trust.chains(self.boot, &[], self.policy.allows_unbound);
        let uses_tpm = self.policy.tpm == TpmUse::Always && chains.is_ok();
        if self.policy.tang.is_empty() {
            errors.extend(chains.as_ref().err().map(|cause| without_tpm(*cause)));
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
        if let (true, Ok(chains)) = (uses_tpm, chains)
            && let Err(error) = seals::set(self.volume, &machine_key, &chains)
            && tokens.is_empty()
        {
            return Err(format!("cannot use the TPM: {error}"));
        }
        if let Some(keys) = &self.keys {
            self.volume.set_cluster_keys(&machine_key, keys)?;
        }
        self.volume.open(Credential::Passphrase(&machine_key), STATE_NAME)?;
        self.finish(&machine_key, &trust).inspect_err(|_| drop(run(&["cryptsetup", "close", STATE_NAME], "")))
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

    fn finish(&mut self, machine_key: &str, trust: &Trust) -> Result {
        let mapped = format!("/dev/mapper/{STATE_NAME}");
        run_within(MKFS_TIMEOUT_S, &["mkfs.ext4", "-qF", "-b", "4096", "-L", "STATE", &mapped], "")?;
        mounts::state(Path::new(&mapped), layout::STATE_FILE_SYSTEM).about("the new file system")?;
        let saved = file::replace_secret(&in_new_root(MACHINE_KEY_FILE), machine_key.as_bytes());
        let saved = saved.about("cannot save the machine key").and_then(|()| trust.save(SYSROOT.as_ref()));
        saved.and(sys::unmount_now(&in_new_root("var")).about("cannot unmount /var"))?;
        File::open(&mapped).and_then(|device| device.sync_all()).about(&mapped)?;
        let attributes = self.state.attributes & !layout::ENCRYPTING;
        self.slots.mark_encrypted(self.state, attributes).about("cannot mark the partition")
    }
}

/// The error of a machine that was to rely on its TPM.
pub fn without_tpm(cause: Unmeasured) -> String {
    match cause {
        Unmeasured::NoTpm => format!("{cause}, and proa.tang is not set"),
        Unmeasured::Bios | Unmeasured::Firmware | Unmeasured::BootProgram => format!(
            "{cause}; boot with UEFI, set proa.tang=URL, or set proa.unbound-tpm to protect only a removed disk"
        ),
    }
}

/// Checks with a header in memory that the TPM can seal and unseal, which some cannot.
pub fn probe_tpm(boot: &Boot) -> Result {
    const KEY: &str = "probe";
    let file = sys::memory_file("probe")
        .and_then(|it| it.set_len(4 << 20).map(|()| it))
        .about("cannot create a file")?;
    let volume = Volume(format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()));
    volume.format_with_sectors(KEY, 512, &["--luks2-keyslots-size=1M".into()])?;
    let firmware = boot.firmware.as_ref().map_err(ToString::to_string)?;
    seals::set(&volume, KEY, &[predict(firmware, &boot.root_hash, &boot.parameters())])
}
