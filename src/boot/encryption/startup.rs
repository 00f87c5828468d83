//! `/init`'s decision to unlock `/var`, to encrypt it, or to leave it alone.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proa_base::cmdline::{self, Word};
use proa_config::encryption::Policy;
use proa_key::Keys;
use proa_update_disk::Slots;
use proa_update_model::{boot_record::BootRecord, gpt::Partition, layout};

use super::bindings::{NO_TPM, has_tpm, recover_from_tang, tang_tokens};
use super::creation::Creation;
use super::header::TPM;
use super::locked::{Link, Wait};
use super::network_record::Record;
use super::volume::{Credential, Volume};
use super::{About, DEVICE_FILE, Result, STATE_NAME, tools};
use crate::error::{StartError, cannot};
use crate::mounts::{self, SYSROOT, in_new_root};
use crate::{cluster_key, console, disks, growth, provisioning, repair, sys, watchdog};

/// The default of `update.boot-deadline`.
const BOOT_DEADLINE: Duration = Duration::from_secs(600);

/// The device with the file system of `/var`. This may wait indefinitely for a key.
pub fn state_device(
    slots: &mut Slots,
    record: &BootRecord,
    words: &[Word],
) -> std::result::Result<PathBuf, StartError> {
    let state = slots.state().ok_or_else(|| StartError::NoState { disk: slots.disk().path().to_owned() })?;
    let state = growth::partition(slots, state);
    let device = disks::device(slots.disk(), state.number, state.first_lba)?;
    let is_interrupted = slots.is_encrypted() && state.attributes & layout::ENCRYPTING != 0;
    let has_data = !is_interrupted && (slots.is_encrypted() || has_luks_header(&device));
    let policy = Policy::of(words);
    if !has_data && !is_interrupted && !must_encrypt(&device, &policy, words)? {
        return Ok(device);
    }
    let volume = Volume(device.display().to_string());
    let timeout = has_data.then(|| rollback_timeout(slots, record, words)).flatten();
    let wait = Wait { words, volume: &volume, has_data, timeout };
    let work = || {
        tools::prepare_early()?;
        if has_data { wait.run(|link| unlock(&volume, link)) } else { create(&wait, slots, &state, policy) }
    };
    watchdog::fed(words, Duration::MAX, work).map_err(StartError::Encryption)?;
    mounts::write(Path::new(DEVICE_FILE), &volume.0)?;
    Ok(Path::new("/dev/mapper").join(STATE_NAME))
}

/// Whether a partition of the unencrypted type has a LUKS header and no ext4, so that it must not be repaired.
fn has_luks_header(device: &Path) -> bool {
    let mut start = Vec::new();
    let _ = File::open(device).and_then(|it| it.take(0x1_1000).read_to_end(&mut start));
    let has = |offset: usize, magic: &[u8]| start.get(offset..).is_some_and(|it| it.starts_with(magic));
    let has_backup = [0x4000, 0x1_0000].into_iter().any(|offset| has(offset, b"SKUL\xba\xbe"));
    (has(0, b"LUKS\xba\xbe") || has_backup) && growth::size_bytes(device).is_none()
}

fn has_user_data(words: &[Word]) -> bool {
    provisioning::is_enabled(words) && !provisioning::detect(words, &in_new_root("boot")).is_empty()
}

/// Whether this boot replaces an unencrypted `/var`.
fn must_encrypt(
    device: &Path,
    policy: &Result<Option<Policy>>,
    words: &[Word],
) -> std::result::Result<bool, StartError> {
    if *policy == Ok(None) {
        return Ok(false);
    }
    repair::mount_state(device, words).map_err(StartError::State)?;
    let is_disposable = provisioning::is_disposable(Path::new(SYSROOT));
    sys::unmount_now(&in_new_root("var")).map_err(cannot("unmount /var"))?;
    if !is_disposable {
        console::say_for_the_log(
            "/var stays unencrypted, because it has been in use; install the machine again to encrypt it",
        );
        return Ok(false);
    }
    // The user data may describe the network that leads to the Tang server. Its agent reboots once it has read it.
    let needs_network = matches!(policy, Ok(Some(it)) if !(it.tang.is_empty() || it.tpm && has_tpm()));
    Ok(!(needs_network && has_user_data(words) && Record::load(Path::new(SYSROOT)).is_none()))
}

/// The time after which a new release that cannot unlock the disk gives way to the previous one.
fn rollback_timeout(slots: &Slots, record: &BootRecord, words: &[Word]) -> Option<Duration> {
    let has_fallback = slots.boots().iter().any(|boot| slots.partition(boot.index).number != record.slot);
    let configured =
        cmdline::last(words, "update.boot-deadline").and_then(|it| proa_base::duration::parse(it).ok());
    (!record.proven && has_fallback).then(|| configured.unwrap_or(BOOT_DEADLINE))
}

fn given_keys() -> Result<Option<Keys>> {
    let given = cluster_key::given(&in_new_root("boot")).or_else(cluster_key::misspelt);
    given.map(|text| text.parse().about(cluster_key::WORD)).transpose()
}

fn create(wait: &Wait, slots: &mut Slots, state: &Partition, policy: Result<Option<Policy>>) -> Result {
    let mut creation = policy.and_then(|policy| {
        let keys = given_keys()?;
        if keys.is_none() && !has_user_data(wait.words) {
            return Err("this machine has no cluster key, from which the recovery key derives".into());
        }
        // An interrupted encryption has destroyed the old file system, whatever the parameters say now.
        let policy = policy.unwrap_or(Policy { tpm: true, tang: Vec::new() });
        Ok(Creation { slots, state, volume: wait.volume, policy, keys, is_erased: false })
    });
    wait.run(|link| {
        creation
            .as_mut()
            .map_err(|error| error.clone())
            .and_then(|it| it.attempt(link))
            .about("cannot encrypt /var")
    })
}

/// Tries the TPM, a cluster key that was passed to this boot, and the Tang servers.
fn unlock(volume: &Volume, link: Link) -> Result {
    let header = volume.header().about("cannot read the LUKS2 header of /var")?;
    let open = |credential: Credential, source: &str| {
        volume
            .open(credential, STATE_NAME)
            .inspect(|()| console::say(format_args!("unlocked /var with {source}")))
    };
    let mut errors = Vec::new();
    if header.tokens(TPM).next().is_some() {
        let result = if has_tpm() {
            open(Credential::Tpm, "the TPM").about("the TPM does not unlock it")
        } else {
            Err(NO_TPM.into())
        };
        let Err(error) = result else { return Ok(()) };
        errors.push(error);
    }
    if let Ok(Some(keys)) = given_keys() {
        let opens = |(name, key): &(String, String)| {
            header.cluster_keys().contains(name)
                && open(Credential::Passphrase(key), "the cluster key").is_ok()
        };
        if volume.recovery_keys(&keys)?.iter().any(opens) {
            return Ok(());
        }
        errors.push(format!("the cluster key {} that this boot was given does not unlock it", keys.names()));
    }
    for (_, token) in tang_tokens(&header) {
        if link == Link::Offline {
            errors.push("there is no network to reach a Tang server".into());
            break;
        }
        match recover_from_tang(token).and_then(|key| open(Credential::Passphrase(&key), "a Tang server")) {
            Ok(()) => return Ok(()),
            Err(error) => errors.push(error),
        }
    }
    Err(if errors.is_empty() {
        "neither a TPM nor a Tang server is enrolled".into()
    } else {
        errors.join("; ")
    })
}
