//! fleetd and fleetctl with a real store and, where a test needs it, systemd.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod bad_input;
mod ciphertexts;
mod cluster;
mod compose;
mod degraded;
mod late_writes;
mod original;
mod quadlet;
mod queued_jobs;
mod reboot_units;
mod scale;
mod sequences;
