//! `docker` and its API in front of the container engine.
//!
//! The engine is podman: a program that starts, does one thing and ends. A container is put
//! into the cgroup of its unit, so whatever ends the unit's processes ends it. What watches
//! it (`conmon`, the monitor) is put into that of `docker.service`, so it outlives that and
//! clears up.

mod api;
mod broker;
mod client;
mod create;
mod front;
mod hook;
mod http;
mod log_rotation;
mod logs;
mod monitor;
mod network;
mod prepare;
mod restart;
mod sys;
mod unit;

pub use api::serve;
pub use client::run;
pub use hook::hook;
pub use prepare::prepare;
