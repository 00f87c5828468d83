//! Networking for all programs: listeners, TLS, HTTP clients and DNS.

pub mod delegation;
mod dial;
pub mod host;
pub mod http;
pub mod listener;
mod names;
pub mod reject;
mod socket;
pub mod srv;
mod stagger;
pub mod tls;
pub mod web;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use dial::reach;
pub use socket::Socket;

/// Locks a mutex and ignores poisoning: no guarded value is ever left half updated.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
