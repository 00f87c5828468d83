//! Child processes, systemd and pseudoterminals.

pub mod command;
pub mod process;
pub mod systemd;
pub mod terminal;
