//! update_engine, locksmithd and omahad as processes, without booting a machine.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod again;
mod attacks;
mod authentication;
mod bad_moves;
mod bus;
mod condemned;
mod kill;
mod memory;
mod mirrors;
mod omaha;
mod proxies;
mod reboot_lock;
mod rollback;
mod rollout_simulation;
mod tls;
mod watchdog;
