//! What follows from a cluster's key, computed once in each process: programs open several doors
//! with one key when they start, and an authority takes some multiplications on the curve.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use proa_key::{Authority, ClusterKey};
use rustls::sign::SingleCertAndKey;

use super::TlsError;
use super::pass::{own_id, shown_always};

/// Keys that are kept in mind; a machine has one, and another one while the key is replaced.
const MAX_KNOWN: usize = 8;

static KNOWN: Mutex<Vec<Arc<Known>>> = Mutex::new(Vec::new());

/// A key with its authority.
pub(super) struct Known {
    key: ClusterKey,
    pub authority: Authority,
    /// What a machine shows when it dials, and its name in that.
    shown: Mutex<Option<(String, Arc<SingleCertAndKey>)>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // What was added is whole.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Known {
    /// The authority of a key. Who asks for one that is being made waits for it.
    pub fn of(key: &ClusterKey) -> Arc<Self> {
        let mut all = lock(&KNOWN);
        if let Some(known) = all.iter().find(|known| known.key == *key) {
            return Arc::clone(known);
        }
        let known =
            Arc::new(Self { key: key.clone(), authority: Authority::new(key), shown: Mutex::default() });
        if all.len() >= MAX_KNOWN {
            all.remove(0);
        }
        all.push(Arc::clone(&known));
        known
    }

    /// What the machine of this name shows when it dials.
    pub fn client(&self, name: &str) -> Result<Arc<SingleCertAndKey>, TlsError> {
        let mut shown = lock(&self.shown);
        if let Some((_, identity)) = shown.as_ref().filter(|(known, _)| known == name) {
            return Ok(Arc::clone(identity));
        }
        let identity = shown_always(&self.authority.machine_client(name, &own_id()))?;
        *shown = Some((name.to_owned(), Arc::clone(&identity)));
        Ok(identity)
    }
}

impl std::fmt::Debug for Known {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.authority.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_computed_once_and_a_name_is_looked_at() {
        let [one, other] = [1, 2].map(|byte| ClusterKey::from_random([byte; 16]));
        let known = Known::of(&one);
        assert!(Arc::ptr_eq(&known, &Known::of(&one)));
        assert!(!Arc::ptr_eq(&known, &Known::of(&other)));
        let [first, same, renamed] = ["a", "a", "b"].map(|name| known.client(name).expect("it can be shown"));
        assert!(Arc::ptr_eq(&first, &same) && !Arc::ptr_eq(&first, &renamed));
    }
}
