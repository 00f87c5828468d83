//! `docker` and its API in front of the container engine.
//!
//! The engine is podman: a program that starts, does one thing and ends. A container is put
//! into the cgroup of its unit, so whatever ends the unit's processes ends it. What watches
//! it (`conmon`, the monitor) is put into that of `docker.service`, so it outlives that and
//! clears up.

mod api;
mod bring;
mod broker;
mod client;
mod create;
mod error;
mod front;
mod hook;
mod http;
mod log_rotation;
mod logs;
mod monitor;
mod network;
mod podman;
mod prepare;
mod prune;
mod recovery;
mod reserve;
mod restart;
mod sys;
mod unit;

pub use api::serve;
pub use bring::{bring, remove_build_containers};
pub use client::run;
pub use error::Error;
pub use hook::hook;
pub use podman::{STORAGE, podman, records};
pub use prepare::prepare;
pub use reserve::{admit, exclude as exclude_from_reserve, restore_ballast};
