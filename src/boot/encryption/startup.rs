//! `/init`'s decision to unlock `/var`, to encrypt it, or to leave it alone.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proa_base::cmdline::{self, Word};
use proa_config::encryption::{Policy, TpmUse};
use proa_key::Keys;
use proa_update_disk::Slots;
use proa_update_model::{boot_record::BootRecord, gpt::Partition, layout};

use super::creation::{Creation, probe_tpm};
use super::gate::Gate;
use super::locked::Wait;
use super::measurement::{self, Boot};
use super::network_record::Record;
use super::unlocking::Unlocking;
use super::volume::Volume;
use super::{About, DEVICE_FILE, Result, STATE_NAME, tools};
use crate::error::{StartError, cannot};
use crate::mounts::{self, SYSROOT, in_new_root};
use crate::{cluster_key, console, disks, growth, provisioning, repair, sys, units, watchdog};

/// The default of `update.boot-deadline`.
const BOOT_DEADLINE: Duration = Duration::from_secs(600);
/// Exists on an unencrypted disk on which 0.2.0 has ignored a request for encryption. An update must not stop it.
const TOLERATED_MARKER: &str = "var/lib/proa/encryption/stays-unencrypted";
const IN_USE: &str = "cannot encrypt /var, because it has been in use; install the machine again, or remove \
                      proa.encrypt and proa.tang from its parameters";

/// The treatment of the state partition.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    UseAsItIs,
    Unlock,
    Encrypt,
    /// It is unencrypted, and has data that encryption would destroy.
    Stop,
}

/// The device with the file system of `/var`. This may wait indefinitely for a key.
pub fn state_device(
    slots: &mut Slots,
    record: &BootRecord,
    boot: &Boot,
    words: &[Word],
) -> std::result::Result<PathBuf, StartError> {
    // Also for an unencrypted /var, which a thief may have put in place of the real one.
    open(slots, record, boot, words).inspect(|_| measurement::end())
}

fn open(
    slots: &mut Slots,
    record: &BootRecord,
    boot: &Boot,
    words: &[Word],
) -> std::result::Result<PathBuf, StartError> {
    let state = slots.state().ok_or_else(|| StartError::NoState { disk: slots.disk().path().to_owned() })?;
    let state = growth::partition(slots, state);
    let device = disks::device(slots.disk(), state.number, state.first_lba)?;
    let (policy, timeout) = (Policy::of(words), rollback_timeout(slots, record, words));
    let action = match slots.is_encrypted() {
        true if state.attributes & layout::ENCRYPTING != 0 => Action::Encrypt,
        true => Action::Unlock,
        false if has_luks_header(&device) => Action::Unlock,
        false => treat_unencrypted(&device, &policy, boot, words, timeout.is_some())?,
    };
    if action == Action::UseAsItIs {
        return Ok(device);
    }
    let volume = Volume(device.display().to_string());
    let (gate, has_data) = (Gate::new(&volume, words, boot), action == Action::Unlock);
    let wait = Wait { gate: &gate, has_data, timeout: timeout.filter(|_| has_data) };
    let work = || {
        tools::prepare_early()?;
        match action {
            Action::Unlock => {
                let mut unlocking = Unlocking::new(&gate, given_keys().ok().flatten());
                wait.run(|link| unlocking.attempt(link))
            }
            Action::Encrypt => create(&wait, slots, &state, policy),
            Action::Stop | Action::UseAsItIs => wait.run(|_| Err(IN_USE.into())),
        }
    };
    watchdog::fed(words, Duration::MAX, work).map_err(StartError::Encryption)?;
    mounts::write(Path::new(DEVICE_FILE), &volume.0)?;
    units::add("confirm-parameters.path")?;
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

fn treat_unencrypted(
    device: &Path,
    policy: &Result<Option<Policy>>,
    boot: &Boot,
    words: &[Word],
    is_update: bool,
) -> std::result::Result<Action, StartError> {
    let is_optional = matches!(policy, Ok(Some(it)) if it.is_optional);
    let suits = || {
        let has_key = given_keys() != Ok(None) || has_user_data(words);
        boot.suits_default_encryption() && has_key
    };
    if *policy == Ok(None) || is_optional && !suits() {
        return Ok(Action::UseAsItIs);
    }
    repair::mount_state(device, words).map_err(StartError::State)?;
    let (is_disposable, marker) =
        (provisioning::is_disposable(Path::new(SYSROOT)), in_new_root(TOLERATED_MARKER));
    if is_update && !is_disposable && !is_optional {
        proa_base::file::replace(&marker, b"").about(TOLERATED_MARKER).unwrap_or_else(console::say);
    }
    let is_tolerated = is_optional || is_update || marker.exists();
    sys::unmount_now(&in_new_root("var")).map_err(cannot("unmount /var"))?;
    if !is_disposable {
        return Ok(if is_tolerated { Action::UseAsItIs } else { Action::Stop });
    }
    if is_optional
        && let Err(error) =
            watchdog::fed(words, Duration::MAX, || tools::prepare_early().and_then(|()| probe_tpm(boot)))
    {
        console::say_for_the_log(format_args!(
            "/var stays unencrypted, because the TPM does not work: {error}"
        ));
        return Ok(Action::UseAsItIs);
    }
    // The user data may describe the network that leads to the Tang server. Its agent reboots once it has read it.
    let needs_network = matches!(policy, Ok(Some(it)) if !(it.tang.is_empty() || uses_tpm(it, boot)));
    let waits = needs_network && has_user_data(words) && Record::load(Path::new(SYSROOT)).is_none();
    Ok(if waits { Action::UseAsItIs } else { Action::Encrypt })
}

fn uses_tpm(policy: &Policy, boot: &Boot) -> bool {
    policy.tpm == TpmUse::Always && (boot.firmware.is_ok() || policy.allows_unbound && super::tpm::has_tpm())
}

/// Reboots a machine that the installer has just written, because its measurements are those of the medium.
fn leave_installer(disk: &Path) -> Result {
    const SCRIPT: &str =
        "mount -t efivarfs efivarfs /sys/firmware/efi/efivars && /usr/lib/proa/boot-entry \"$0\"";
    // Firmware that rejects the entry still finds the boot program at its default path.
    tools::run(&["sh", "-c", SCRIPT, &disk.display().to_string()], "").map_or_else(console::say, drop);
    console::say("rebooting from the installed disk to encrypt it");
    sys::sync();
    Err(format!("cannot reboot: {}", sys::reboot(sys::RebootCommand::Restart)))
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
    let Gate { volume, words, boot, .. } = *wait.gate;
    let binds = matches!(&policy, Ok(Some(it)) if uses_tpm(it, boot) && !it.allows_unbound);
    if binds && units::has_boot_entry(slots.disk().path()) {
        return leave_installer(slots.disk().path());
    }
    let mut creation = policy.and_then(|policy| {
        let keys = given_keys()?;
        if keys.is_none() && !has_user_data(words) {
            return Err("this machine has no cluster key, from which the recovery key derives".into());
        }
        // An interrupted encryption has destroyed the old file system, whatever the parameters say now.
        let policy = policy.unwrap_or_default();
        Ok(Creation { slots, state, volume, boot, policy, keys, is_erased: false })
    });
    wait.run(|link| {
        creation
            .as_mut()
            .map_err(|error| error.clone())
            .and_then(|it| it.attempt(link))
            .about("cannot encrypt /var")
    })
}
