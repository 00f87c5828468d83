//! Reboots that a cluster survives: `locksmithd` and what `locksmithctl` does.
//!
//! The lock is the original's value under the original's key of the v2 API, so
//! that its clients take part; see `proa_update_model::reboot` for the records
//! beside it and for every decision. Here is what looks and acts.
//!
//! What a person locked with our `locksmithctl` stays locked until it is unlocked. Of a
//! holder without records (a client of the original) nothing tells whether it lives: it is
//! respected for `update.foreign-lock-limit`.

pub mod command;
pub mod config;
mod daemon;
pub(crate) mod fleet;
mod fleetlock;
mod machine;
mod members;
mod round;
mod store;

pub use daemon::run;
pub use machine::is_good;
pub use round::Asked;
pub use store::Store;

/// Why something did not happen. Most of it is tried again.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The store did not answer, or refused.
    #[error(transparent)]
    Store(#[from] proa_etcd_client::Error),
    /// The store's keys API did not answer, or refused.
    #[error("cannot reach the reboot lock: {0}")]
    Keys(String),
    /// The lock's value is none.
    #[error(transparent)]
    BadLock(#[from] proa_update_model::reboot::semaphore::BadSemaphore),
    /// The lock says no.
    #[error(transparent)]
    Refused(#[from] proa_update_model::reboot::semaphore::Refused),
    /// Others change the lock all the time.
    #[error("the reboot lock is being modified concurrently; try again")]
    Contended,
    /// The cluster init did not do what was asked.
    #[error("fleetd: {0}")]
    Fleet(String),
    /// The message bus, or who should be on it.
    #[error("D-Bus: {0}")]
    Bus(String),
    /// systemd did not take the order.
    #[error("cannot reboot: {0}")]
    Reboot(String),
    /// A machine without identity.
    #[error("cannot read /etc/machine-id")]
    NoMachineId,
    /// No signals, no runtime.
    #[error("cannot start: {0}")]
    System(#[from] std::io::Error),
}
