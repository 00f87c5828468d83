//! The upkeep of this machine's encrypted disks, and the routes for unlocking other machines.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use proa_admin_model::config::{self, Change, TrialState};
use proa_admin_model::encryption::{
    Binding, Locked, PARAMETERS, Policy, Request, State, check_change, is_uuid, refuse_credentials,
};
use proa_boot::config_trial::Trial;
use proa_boot::encryption::{self, Fallback, Removal, is_encrypted};
use proa_key::{CipherKey, ClusterKey, Keys};
use proa_machine_api::{Code, Error, Result};
use proa_machine_client::unlock;
use proa_machine_host::system::{blocking, lock, read};
use proa_transport::tls::read_keys;

use crate::{daemon::Daemon, keys};

/// The interval between looks at the keys, the parameters and the list of data disks.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between checks that the TPM and the Tang servers still unlock the disk.
const CHECK_INTERVAL: Duration = Duration::from_secs(900);
const RETRY_INTERVAL: Duration = Duration::from_secs(50);

static STATE: LazyLock<Mutex<State>> =
    LazyLock::new(|| Mutex::new(State { is_encrypted: is_encrypted(), ..State::default() }));

/// The policy that [`STATE`] was checked against.
static CHECKED: Mutex<Option<Policy>> = Mutex::new(None);

fn policy() -> Option<Policy> {
    Policy::of(&config::words(&read("/proc/cmdline"))).ok().flatten()
}

/// The reason why an unconfirmed change of the TPM or the Tang servers must not be confirmed yet.
pub fn trial_problem() -> Option<String> {
    let trial = Trial::load("/".as_ref()).filter(|it| is_encrypted() && it.state == TrialState::Active)?;
    trial.plan.differences.iter().find(|line| PARAMETERS.iter().any(|key| line.contains(key)))?;
    if *lock(&CHECKED) == policy() {
        state().unlocker_problem
    } else {
        Some("the disk is being enrolled".into())
    }
}

pub fn state() -> State {
    lock(&STATE).clone()
}

/// Records a change of the cluster keys at once, instead of at the next check.
pub fn enrolled(keys: &Keys) {
    for disk in lock(&STATE).disks.iter_mut().filter(|it| !it.cluster_keys.is_empty()) {
        disk.cluster_keys = keys.all().map(ClusterKey::cluster).collect();
    }
}

fn is_on_trial() -> bool {
    crate::config::trial_status().is_some_and(|it| it.state != TrialState::Reverted)
}

/// Copies the network configuration to the boot partition. The caller holds [`Daemon::changing`].
pub async fn save_network() -> Result {
    let fallback =
        if is_on_trial() || state().unlockers.is_empty() { Fallback::Keep } else { Fallback::Replace };
    blocking(move || Ok(encryption::save_network(fallback)?)).await
}

pub async fn run(daemon: Arc<Daemon>) {
    let (mut known, mut due, mut is_proven) = (None, Instant::now(), false);
    loop {
        let changing = daemon.changing.lock().await;
        let saved = save_network().await;
        drop(changing);
        let is_on_trial = is_on_trial();
        let disks =
            ["/dev/mapper", "/dev/disk/by-uuid"].map(|it| std::fs::read_dir(it).map_or(0, Iterator::count));
        is_proven = is_proven || is_encrypted() && encryption::boots_again();
        let next_boot =
            (is_proven, read("/boot/cmdline.txt"), Path::new(encryption::SUSPENDED_MARKER).exists());
        let inputs = Some((read_keys(&daemon.key_file).ok(), is_on_trial, disks, next_boot));
        if std::mem::replace(&mut known, inputs.clone()) != inputs || Instant::now() >= due {
            let policy = policy();
            let mut state =
                reconcile(&daemon, if is_on_trial { Removal::Deferred } else { Removal::Allowed }).await;
            state.problems.extend(saved.err().map(|error| error.message));
            if state.binding == Some(Binding::Pending) {
                let _changing = daemon.changing.lock().await;
                match blocking(|| Ok(encryption::update_boot_program()?)).await {
                    Ok(true) => state.binding = Some(Binding::AfterReboot),
                    Ok(false) => {}
                    Err(error) => state.problems.push(error.message),
                }
            }
            let interval = match (state.is_unconfirmed, state.problems.is_empty()) {
                // The confirmation of an edit takes a moment.
                (true, _) => 2 * POLL_INTERVAL,
                (false, true) => CHECK_INTERVAL,
                (false, false) => RETRY_INTERVAL,
            };
            due = Instant::now() + interval;
            let previous = std::mem::replace(&mut *lock(&STATE), state.clone());
            *lock(&CHECKED) = policy;
            for problem in state.problems.iter().filter(|it| !previous.problems.contains(it)) {
                tracing::warn!("disk encryption: {problem}");
            }
        }
        if !is_encrypted() {
            return;
        }
        tokio::time::sleep(proa_base::tick::until_next(POLL_INTERVAL)).await;
    }
}

async fn reconcile(daemon: &Daemon, removal: Removal) -> State {
    // A change of the key enrolls the new one first, and that must not be undone before the key file has it.
    let _rekeying = keys::REKEYING.lock().await;
    let path = daemon.key_file.clone();
    let read = move || read_keys(&path).map_err(|error| error.to_string());
    let result = blocking(move || Ok(encryption::reconcile(read, removal))).await;
    result.unwrap_or_else(|error| State { problems: vec![error.message], ..state() })
}

/// Checks a configuration change, which leads to `parameters` in `cmdline.txt`.
pub fn check(change: &Change, parameters: &str) -> std::result::Result<(), String> {
    let words = change.words();
    if words.iter().map(|it| &it.key).chain(&change.unset).any(|key| PARAMETERS.contains(&key.as_str())) {
        check_change(
            &config::words(&format!("{parameters}{}", read(proa_boot::LOADER_FILE))),
            is_encrypted(),
        )?;
    }
    if is_encrypted() { refuse_credentials(&words) } else { Ok(()) }
}

/// Forwards a request to a locked machine. A key in it is encrypted to that machine.
pub async fn relay(daemon: &Daemon, id: &str, request: &Request) -> Result<Locked> {
    let endpoint = daemon.inventory().iter().find(|it| it.id == id).map(|it| it.endpoint());
    // Not `Unreachable`, for which a client would try its other endpoints.
    let result =
        unlock::send(&endpoint.ok_or_else(|| Error::new(Code::NotFound, "no such machine"))?, request).await;
    result.map_err(|error| Error::new(Code::Conflict, error.message))
}

/// A disk's recovery keys, by the name of their cluster key. That may be a retired one.
pub fn recovery_keys(daemon: &Daemon, uuid: &str) -> Result<BTreeMap<String, String>> {
    if !is_uuid(uuid) {
        return Err(Error::new(Code::Invalid, "the path must end with a disk's UUID"));
    }
    Ok(daemon
        .wrapping_keys()?
        .into_iter()
        .map(|(name, key)| (name, CipherKey(key).recovery_key(uuid)))
        .collect())
}
