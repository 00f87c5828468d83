//! Keeps the keyslots of a running machine in line with its cluster keys and its parameters.

use std::fs::{self, File};

use proa_base::cmdline::Word;
use proa_config::change::words;
use proa_config::encryption::{Disk, Policy, State, refuse_credentials};
use proa_key::Keys;

use super::bindings::{NO_TPM, bind_tang, bind_tpm, has_tpm, recover_from_tang, split_server, tang_tokens};
use super::header::TPM;
use super::volume::{Credential, Volume};
use super::{About, DEVICE_FILE, MACHINE_KEY_FILE, Result, STATE_NAME, data_disks, is_encrypted};
use crate::command_line::command_line;

/// The right to change headers, which one process has at a time.
pub struct Keyring {
    pub machine_key: String,
    pub state: Volume,
    _lock: File,
}

impl Keyring {
    pub fn lock() -> Result<Self> {
        let lock =
            File::open(MACHINE_KEY_FILE).map_err(|_| "/var is not encrypted, or has lost its machine key")?;
        lock.lock().about(MACHINE_KEY_FILE)?;
        let read = |path| fs::read_to_string(path).about(path);
        Ok(Self { machine_key: read(MACHINE_KEY_FILE)?, state: Volume(read(DEVICE_FILE)?), _lock: lock })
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

    /// Checks the TPM's keyslot, and replaces it if the TPM was cleared or the disk has moved.
    fn keep_tpm(&self) -> Result<String> {
        if !has_tpm() {
            return Err(NO_TPM.into());
        }
        let bound = self.state.test(Credential::Tpm).or_else(|_| bind_tpm(&self.state, &self.machine_key));
        bound.map(|()| "tpm".into()).about("cannot use the TPM")
    }

    /// Checks a server's token. Without a thumbprint, only the keys that the server had at first are trusted.
    fn keep_tang(&self, server: &str) -> Result<String> {
        let (header, (url, thumbprint)) = (self.state.header()?, split_server(server));
        let old = tang_tokens(&header).find(|(_, token)| token.name == server);
        match old.map(|(_, token)| recover_from_tang(token)) {
            Some(Ok(key)) if key == self.machine_key => return Ok(url.into()),
            Some(Err(error)) if thumbprint.is_none() => return Err(error),
            Some(_) | None => self.state.add_token(&bind_tang(server, &self.machine_key)?)?,
        }
        old.map_or(Ok(()), |(id, _)| self.state.remove_token(id)).map(|()| url.into())
    }

    fn remove_unwanted(&self, policy: &Policy) -> Result {
        let header = self.state.header()?;
        let mut servers = tang_tokens(&header).filter(|(_, token)| !policy.tang.contains(&token.name));
        servers.try_for_each(|(id, _)| self.state.remove_token(id))?;
        header.tokens(TPM).filter(|_| !policy.tpm).try_for_each(|(id, token)| {
            token
                .slot()
                .map_or(Ok(()), |slot| self.state.remove_slot(slot))
                .and_then(|()| self.state.remove_token(id))
        })
    }

    /// The parameters' policy, or else the one that the header has.
    fn policy(&self, words: &[Word]) -> Result<Policy> {
        let header = self.state.header()?;
        let tang = tang_tokens(&header).map(|(_, token)| token.name.clone()).collect();
        Ok(Policy::of(words)?.unwrap_or(Policy { tpm: header.tokens(TPM).next().is_some(), tang }))
    }

    fn keep_bindings(&self, removal: Removal, state: &mut State) -> Result {
        let policy = self.policy(&command_line())?;
        let tpm = (policy.tpm && (has_tpm() || policy.tang.is_empty())).then(|| self.keep_tpm());
        for result in tpm.into_iter().chain(policy.tang.iter().map(|server| self.keep_tang(server))) {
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
        let has_earlier_tpm = !policy.tpm && self.state.test(Credential::Tpm).is_ok();
        let earlier =
            tang_tokens(&header).map(|(_, token)| token).filter(|it| !policy.tang.contains(&it.name));
        let working = earlier.filter(|it| recover_from_tang(it).is_ok()).map(|it| split_server(&it.name).0);
        state
            .unlockers
            .extend(working.chain(has_earlier_tpm.then_some("tpm")).map(|it| format!("{it} (previous)")));
        Ok(())
    }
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
        let is_requested = Policy::of(&command_line()) != Ok(None);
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
