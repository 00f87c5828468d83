//! Limits on concurrent `journalctl` and `systemctl` processes, by the caller that they run for.

use std::sync::{Arc, Mutex, PoisonError};

use http::Request;
use proa_transport::delegation::Principal;

/// The header that names the viewer for whom a machine forwards a request, percent-encoded.
pub const FOR_VIEWER: &str = "proa-for-viewer";
/// Processes at a time in each [`Pool`]; each takes a few MiB.
const POOL_SIZE: usize = 32;
/// Processes at a time for one viewer.
const PER_VIEWER: usize = 16;

/// The pools are separate, so that followed journals never block an operator's `status`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pool {
    /// Any request of the viewer with this name. All viewers share the pool.
    Viewer(String),
    /// Journals that operators and machines follow.
    Follow,
    /// Other requests of operators and machines.
    Once,
}

/// The percent-encoded name of the viewer or deployer that a request is for, if it is for one.
pub fn viewer<B>(request: &Request<B>) -> Option<String> {
    match Principal::of(request).filter(|user| !user.role.is_root()) {
        Some(user) => Some(proa_base::percent::component(&user.name)),
        None => request.headers().get(FOR_VIEWER)?.to_str().ok().map(str::to_owned),
    }
}

/// The limit that a request would exceed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Busy {
    /// The viewer's own.
    #[error("you are reading {PER_VIEWER} journals on this machine already; close one and try again")]
    Viewer,
    /// The pool's.
    #[error("the limit of {POOL_SIZE} concurrent journal readers is reached; try again later")]
    Pool,
}

fn check(running: &[Pool], wanted: &Pool) -> Result<(), Busy> {
    let same_pool =
        running.iter().filter(|one| std::mem::discriminant(*one) == std::mem::discriminant(wanted));
    if matches!(wanted, Pool::Viewer(_)) && running.iter().filter(|one| *one == wanted).count() >= PER_VIEWER
    {
        return Err(Busy::Viewer);
    }
    if same_pool.count() >= POOL_SIZE { Err(Busy::Pool) } else { Ok(()) }
}

/// The processes that run now.
#[derive(Clone, Debug, Default)]
pub struct Slots(Arc<Mutex<Vec<Pool>>>);

/// The right to run one process, given back when dropped.
#[derive(Debug)]
pub struct Slot(Slots, Pool);

impl Slots {
    /// Takes a slot of `pool`.
    ///
    /// # Errors
    /// The limit that is reached.
    pub fn take(&self, pool: Pool) -> Result<Slot, Busy> {
        let mut running = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        check(&running, &pool)?;
        running.push(pool.clone());
        Ok(Slot(self.clone(), pool))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut running = self.0.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(at) = running.iter().position(|one| *one == self.1) {
            running.swap_remove(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_pool_blocks_no_other() {
        let slots = Slots::default();
        let viewer = |name: &str| Pool::Viewer(name.to_owned());
        let fill = |pool: Pool| std::iter::from_fn(|| slots.take(pool.clone()).ok()).collect::<Vec<_>>();
        let first = fill(viewer("a"));
        assert_eq!((first.len(), slots.take(viewer("a")).err()), (PER_VIEWER, Some(Busy::Viewer)));
        let _second = fill(viewer("b"));
        assert_eq!(slots.take(viewer("c")).err(), Some(Busy::Pool));
        let followed = fill(Pool::Follow);
        assert_eq!((followed.len(), fill(Pool::Once).len()), (POOL_SIZE, POOL_SIZE));
        drop(first);
        assert!(slots.take(viewer("c")).is_ok());
    }
}
