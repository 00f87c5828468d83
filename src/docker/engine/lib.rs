//! `docker` and its API in front of the container engine.
//!
//! The engine is podman: a program that starts, does one thing and ends. A container is put
//! into the cgroup of its unit, so whatever ends the unit's processes ends it. What watches
//! it (`conmon`, the monitor) is put into that of `docker.service`, so it outlives that and
//! clears up.

mod bring;
mod door;
mod error;
mod front;
mod place;
mod podman;
mod prepare;
mod prune;
mod recovery;
mod reserve;

pub use bring::bring;
pub use door::serve;
pub use error::Error;
pub use front::run;
pub use podman::{STORAGE, podman, records};
pub use prepare::prepare;
pub use reserve::{admit, restore_ballast};
