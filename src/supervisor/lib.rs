//! `fleet-container`: the main process of a replica's unit, and the machine's side of `fleetctl exec`.
//!
//! A podman process takes tens of megabytes and a noticeable time to start, so a replica runs it once,
//! detached. From then on it signals the container through a pidfd, runs health checks with crun, and
//! receives the exit status from conmon, which it adopts as a subreaper.
//!
//! It relays the output itself, because journald cannot attribute the lines of a process that has exited.

mod attach;
mod cleanup;
mod commands;
mod connection;
mod copy;
mod crun;
mod error;
mod exec;
mod files;
mod freezer;
mod hooks;
mod image;
mod journal;
mod mounts;
mod network;
mod network_owner;
mod output;
mod port;
mod readiness;
mod replica;
mod run;
mod supervisor;
mod syscall;

pub use attach::run_attached;
pub use cleanup::cleanup;
pub use error::Error;
pub use exec::serve_exec;
pub use image::pull;
pub use mounts::remove_volume;
pub use proa_volume_executor::blocks::serve as send_blocks;
pub use proa_volume_executor::sftp::serve as serve_backups;
pub use run::run;
