//! Keeps the keyslots of a running machine in line with its cluster keys and its parameters.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use proa_base::cmdline::Word;
use proa_config::change::words;
use proa_config::encryption::{Binding, Disk, Policy, State, TpmUse, refuse_credentials};
use proa_key::Keys;
use proa_update_disk::Slots;
use proa_update_model::boot_record::{BootRecord, RECORD_PATH};

use super::confirmation::{SUSPENDED_MARKER, installed_loader, is_on_trial, next_parameters};
use super::creation::without_tpm;
use super::header::TPM;
use super::measurement::{Boot, Unmeasured};
use super::policy::ZERO;
use super::tang::{bind_tang, follow_rotation, recover_from_tang, split_server, tang_tokens};
use super::tpm::{NO_TPM, has_tpm};
use super::trust::Trust;
use super::volume::{Credential, Volume};
use super::{About, DEVICE_FILE, MACHINE_KEY_FILE, Result, STATE_NAME};
use super::{boot_program, data_disks, is_encrypted, seals};
use crate::{command_line::command_line, disks::SYS_BLOCK};

/// The right to change headers, which one process has at a time.
pub struct Keyring {
    pub machine_key: String,
    pub state: Volume,
    /// The machine's root directory.
    pub root: PathBuf,
    lock: File,
}

impl Keyring {
    pub fn lock() -> Result<Self> {
        Self::lock_in("/".as_ref())
    }

    pub fn lock_in(root: &Path) -> Result<Self> {
        let path = root.join(&MACHINE_KEY_FILE[1..]);
        let lock = File::open(&path).map_err(|_| "/var is not encrypted, or has lost its machine key")?;
        lock.lock().about(MACHINE_KEY_FILE)?;
        let read = |path: &Path| fs::read_to_string(path).about(path.display());
        Ok(Self {
            machine_key: read(&path)?,
            state: Volume(read(DEVICE_FILE.as_ref())?),
            root: root.into(),
            lock,
        })
    }

    /// Lets others change the header during a request to a Tang server, which can take a minute.
    fn unlocked<T>(&self, request: impl FnOnce() -> Result<T>) -> Result<T> {
        self.lock.unlock().about(MACHINE_KEY_FILE)?;
        let result = request();
        self.lock.lock().about(MACHINE_KEY_FILE).and(result)
    }

    /// Enrolls `keys` on each disk that is present, and reports the result for each.
    fn enroll(&self, keys: &Keys) -> Vec<(Disk, Result)> {
        let state = (STATE_NAME.to_owned(), self.state.uuid().unwrap_or_default(), Some(self.state.clone()));
        let data =
            data_disks::list().into_iter().map(|(name, uuid)| (name, uuid.clone(), data_disks::find(&uuid)));
        let enroll = |(name, uuid, volume): (String, String, Option<Volume>)| {
            let result = volume.iter().try_for_each(|it| it.set_cluster_keys(&self.machine_key, keys));
            let mut cluster_keys = volume.and_then(|it| it.header().ok()).unwrap_or_default().cluster_keys();
            cluster_keys.sort();
            let result = result.about(format!("cannot enroll the cluster key on the disk {name}"));
            (Disk { name, uuid, cluster_keys }, result)
        };
        [state].into_iter().chain(data).map(enroll).collect()
    }

    /// Gives the TPM a keyslot for each trusted boot and no other, also if it was cleared or the disk has moved.
    pub fn keep_tpm(&self, trust: &Trust, boot: &Boot) -> Result<Binding> {
        if !has_tpm() {
            return Err(NO_TPM.into());
        }
        let allows_unbound =
            Policy::of(&command_line()).is_ok_and(|it| it.is_some_and(|it| it.allows_unbound));
        let present = seals::seals(&self.state.header()?).about("cannot use the TPM")?;
        let chains = trust.chains(boot, &present, allows_unbound).map_err(without_tpm)?;
        seals::set(&self.state, &self.machine_key, &chains).about("cannot use the TPM")?;
        Ok(match boot.firmware {
            _ if chains.iter().all(|it| !it.is_empty()) => Binding::Bound,
            _ if allows_unbound => Binding::Waived,
            Err(Unmeasured::Bios | Unmeasured::Firmware | Unmeasured::NoTpm) => Binding::Impossible,
            _ if !boot.is_from_own_disk => Binding::OtherMedium,
            _ if boot_program::is_replaced() || Path::new(SUSPENDED_MARKER).exists() => Binding::AfterReboot,
            Ok(_) | Err(Unmeasured::BootProgram) => Binding::Pending,
        })
    }

    /// Checks a server's token, and follows a rotation of its keys. Without a thumbprint, only the keys that the server
    /// had at first are trusted, and those that they sign.
    fn keep_tang(&self, server: &str, problems: &mut Vec<String>) -> Result<String> {
        let (header, (url, thumbprint)) = (self.state.header()?, split_server(server));
        let old = tang_tokens(&header).find(|(_, token)| token.name == server);
        let new = self.unlocked(|| match old.map(|(_, token)| (token, recover_from_tang(token))) {
            Some((token, Ok(key))) if key == self.machine_key => {
                Ok(follow_rotation(token, &key).map_err(|error| problems.push(error)).unwrap_or(None))
            }
            Some((_, Err(error))) if thumbprint.is_none() => {
                Err(format!("{error}; if it has lost its keys, set proa.tang={url}#THUMBPRINT"))
            }
            Some(_) | None => bind_tang(server, &self.machine_key).map(Some),
        })?;
        if let Some(new) = new {
            self.state.add_token(&new)?;
            old.map_or(Ok(()), |(id, _)| self.state.remove_token(id))?;
        }
        Ok(url.into())
    }

    fn remove_unwanted(&self, policy: &Policy) -> Result {
        let header = self.state.header()?;
        let mut servers = tang_tokens(&header).filter(|(_, token)| !policy.tang.contains(&token.name));
        servers.try_for_each(|(id, _)| self.state.remove_token(id))?;
        if policy.tpm == TpmUse::Never { seals::remove_all(&self.state) } else { Ok(()) }
    }

    /// The parameters' policy, or else the one that the header has.
    fn policy(&self, words: &[Word]) -> Result<Policy> {
        let tang = tang_tokens(&self.state.header()?).map(|(_, token)| token.name.clone()).collect();
        Ok(Policy::of(words)?.unwrap_or(Policy { tpm: TpmUse::IfEnrolled, tang, ..Policy::default() }))
    }

    /// The record without what no boot will need any more. It is never extended by what the disk has now.
    fn settle_trust(&self, boot: &Boot, state: &mut State) -> Result<Trust> {
        let old = Trust::load(&self.root)?;
        let mut trust = old.clone().unwrap_or_else(|| Trust::adopt(boot, installed_loader(&self.root)));
        let next = next_parameters(&self.root, boot);
        state.is_unconfirmed = !trust.parameters.contains(&next);
        if !is_on_trial(&self.root) {
            trust.keep_only(&[next]);
        }
        trust.is_suspended &= Path::new(SUSPENDED_MARKER).exists() || !boots_again();
        if old.as_ref() != Some(&trust) {
            trust.save(&self.root)?;
        }
        Ok(trust)
    }

    fn keep_bindings(&self, removal: Removal, state: &mut State) -> Result {
        let (policy, boot) = (self.policy(&command_line())?, Boot::load()?);
        let trust = self.settle_trust(&boot, state)?;
        let is_enrolled = self.state.header()?.tokens(TPM).next().is_some();
        let uses_tpm = match policy.tpm {
            TpmUse::Never => false,
            _ if policy.tang.is_empty() => true,
            TpmUse::IfEnrolled => is_enrolled && has_tpm(),
            TpmUse::Always => has_tpm() && (is_enrolled || policy.allows_unbound || boot.firmware.is_ok()),
        };
        let tpm = uses_tpm.then(|| self.keep_tpm(&trust, &boot));
        state.binding = tpm.clone().and_then(std::result::Result::ok);
        if let Some(is_unbound) =
            state.binding.map(|it| it != Binding::Bound).filter(|it| *it != trust.is_unbound)
        {
            Trust { is_unbound, ..trust }.save(&self.root)?;
        }
        let mut results = Vec::from_iter(tpm.map(|result| result.map(|_| "tpm".to_owned())));
        results.extend(policy.tang.iter().map(|server| self.keep_tang(server, &mut state.problems)));
        for result in results {
            match result {
                Ok(name) => state.unlockers.push(name),
                Err(error) => {
                    state.unlocker_problem.get_or_insert_with(|| error.clone());
                    state.problems.push(error);
                }
            }
        }
        if removal == Removal::Allowed && !state.unlockers.is_empty() {
            return self.remove_unwanted(&policy);
        }
        let header = self.state.header()?;
        let works = |seal: &super::policy::Seal| {
            !seal.is_foreign && (seal.policy != ZERO || self.state.test(Credential::Tpm(seal.token)).is_ok())
        };
        let has_earlier_tpm =
            policy.tpm == TpmUse::Never && seals::seals(&header).is_ok_and(|it| it.iter().any(works));
        let earlier =
            tang_tokens(&header).map(|(_, token)| token).filter(|it| !policy.tang.contains(&it.name));
        let working = earlier
            .filter(|it| self.unlocked(|| recover_from_tang(it)).is_ok())
            .map(|it| split_server(&it.name).0);
        state
            .unlockers
            .extend(working.chain(has_earlier_tpm.then_some("tpm")).map(|it| format!("{it} (previous)")));
        Ok(())
    }
}

/// Whether the running release has passed its health check, and is the one that boots next.
pub fn boots_again() -> bool {
    let check = || {
        let record: BootRecord = serde_json::from_slice(&fs::read(RECORD_PATH).ok()?).ok()?;
        let disk = proa_update_disk::Disk::open_known(record.disk.as_ref(), SYS_BLOCK.as_ref()).ok()?;
        let slots = Slots::find(disk).ok()??;
        let running = slots.index_of_number(record.slot)?;
        Some(slots.flags(running).successful() && slots.boots().first()?.index == running)
    };
    check() == Some(true)
}

/// Makes `keys` the only cluster keys that unlock this machine's disks. Does nothing on an unencrypted machine.
///
/// # Errors
/// The first disk that cannot be changed.
pub fn enroll(keys: &Keys) -> Result {
    if !is_encrypted() {
        return Ok(());
    }
    Keyring::lock()?.enroll(keys).into_iter().try_for_each(|(_, result)| result)
}

/// Whether the TPM or a Tang server may be removed when the parameters no longer name it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Removal {
    /// As soon as another way of unlocking works.
    Allowed,
    /// The parameters are not confirmed yet.
    Deferred,
}

/// Enrolls what is missing, and checks that the next boot can unlock `/var`. This can take minutes if Tang servers
/// do not respond. `read_keys` is called while no other process can change a header.
pub fn reconcile(read_keys: impl FnOnce() -> Result<Keys>, removal: Removal) -> State {
    let mut state = State { is_encrypted: is_encrypted(), ..State::default() };
    if !state.is_encrypted {
        let is_requested = Policy::is_required(&command_line());
        state.problems.extend(
            is_requested.then(|| "the parameters request encryption, but /var is not encrypted".into()),
        );
        return state;
    }
    let result = Keyring::lock().and_then(|keyring| {
        for (disk, result) in keyring.enroll(&read_keys()?) {
            state.disks.push(disk);
            state.problems.extend(result.err());
        }
        keyring.keep_bindings(removal, &mut state)
    });
    let read = |path| proa_base::text::decode_any(&fs::read(path).unwrap_or_default());
    state.problems.extend(
        [result, refuse_credentials(&words(&read("/boot/cmdline.txt")))].into_iter().filter_map(Result::err),
    );
    state.problems.extend(data_disks::problems());
    state.problems.extend(
        unencrypted_mounts(&read("/proc/self/mounts"))
            .map(|it| format!("the data disk {it} is not encrypted")),
    );
    state
}

/// The devices of writable file systems that are neither mappings nor files in `/var`.
fn unencrypted_mounts(mounts: &str) -> impl Iterator<Item = &str> {
    let devices = mounts.lines().filter_map(|line| match Vec::from_iter(line.split(' '))[..] {
        [device, _, "ext4" | "xfs" | "btrfs", options, ..] if options.starts_with("rw") => Some(device),
        _ => None,
    });
    let is_plain =
        |device: &&str| !["/dev/mapper/", "/dev/dm-", "/dev/loop"].iter().any(|it| device.starts_with(it));
    std::collections::BTreeSet::from_iter(devices.filter(is_plain)).into_iter()
}
