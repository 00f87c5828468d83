//! The service planner, with the real engine and agent planners and a simulated systemd.

mod completion;
mod disruption;
mod exhaustive;
mod failover;
mod releases;
mod scenarios;
pub mod simulation;
mod submissions;
