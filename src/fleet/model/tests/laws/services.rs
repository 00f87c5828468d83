//! The service planner, with the real engine and agent planners and a simulated systemd.

mod completion;
mod disruption;
mod exhaustive;
mod failover;
mod network;
mod releases;
mod scenarios;
pub mod simulation;
mod stability;
mod submissions;
