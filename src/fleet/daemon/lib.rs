//! The cluster init: systemd over D-Bus, agent, engine, HTTP API.
//!
//! Tasks and what they tell each other:
//!
//! ```text
//! store -> schedule --(what to run)--> agent --(states)--> reporter -> store
//!                       systemd <------ agent                 ^
//! store <- membership --(lease)-------------------------------'
//!              ^--(degradation)-- health <-- agent, disk probe
//! store <-> engine (on one machine)        store <- api <- clients
//! ```
//!
//! Each goes on by itself when the store or systemd does not answer; none ever
//! stops a unit because of that, unless the unit has a lock.
//! Ending the process leaves units running: the
//! next one finds them in the units directory and adopts them. (The original
//! stops every unit when its daemon is asked to end; that turned a restart of
//! the daemon into an outage.)
//!
//! fleetd connects to etcd over a socket, even on the same machine, so either can crash independently. Its
//! watches end with their connection: reading a schedule again is cheaper for the store than scanning its history
//! for every machine.

mod agent;
mod api;

mod discovery;
mod disk_probe;
mod engine;
mod fence;
mod health;
mod host;

pub mod journal;
mod journal_slots;
mod locks;
mod membership;
mod network_starter;
mod offline;
mod original;
mod patch;
mod people;
mod private;
mod quadlet;
mod reporter;
mod route;
mod schedule;
mod secret_files;
mod serve;
mod service_log;
pub mod simulation;
mod suspicion;
mod systemd;
mod units_dir;
mod watchdog;

pub use original::ORIGINAL_PREFIX;
pub use route::route;
pub use serve::{Failed, run};
