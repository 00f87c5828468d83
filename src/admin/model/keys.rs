//! The steps that change a cluster's key while it runs.
//!
//! Each step runs on all machines before the next one starts. No step undoes a later one, so an interrupted
//! procedure can start again from its first step.

use proa_key::{ClusterKey, Keys};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// A change to one machine's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    /// Also trust the new key.
    Trust,
    /// Authenticate with the new key.
    Switch,
    /// Trust only the new key.
    Finish,
    /// Refuse clients without a key.
    Require,
    /// Also accept clients without a key.
    Open,
    /// Remove the key.
    Remove,
}

/// A request for a [`Step`].
#[derive(Clone, Serialize, Deserialize)]
pub struct Request {
    /// The step.
    pub step: Step,
    /// The new key, for the steps of a rotation.
    pub key: Option<String>,
}

/// A machine's keys after a step; `None` if it has none.
///
/// # Errors
/// The step requires a key, and none was given.
pub fn apply(keys: &Keys, step: Step, new: Option<ClusterKey>) -> Result<Option<Keys>, &'static str> {
    let (mut keys, new) = (keys.clone(), new.ok_or("this step requires the new key"));
    match step {
        Step::Trust | Step::Switch => {
            let new = new?;
            keys.others.retain(|key| *key != new);
            if keys.own != new {
                keys.others.push(if step == Step::Trust {
                    new
                } else {
                    std::mem::replace(&mut keys.own, new)
                });
            }
        }
        Step::Finish => (keys.own, keys.others) = (new?, Vec::new()),
        Step::Require => keys.takes_open = false,
        Step::Open => keys.takes_open = true,
        Step::Remove => return Ok(None),
    }
    Ok(Some(keys))
}

/// The temporary key that enables authentication. It crosses the network in plaintext and stays in the store's
/// history, so it reveals nothing about `key`, which replaces it over TLS.
pub fn bootstrap_key(key: &ClusterKey) -> ClusterKey {
    let digest = Sha256::digest(format!("proa bootstrap key {}", key.reveal()));
    ClusterKey::from_random(std::array::from_fn(|index| digest[index]))
}
