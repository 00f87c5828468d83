//! The cluster's decisions: unit files, registry layout, plans.
//!
//! Caller's duties:
//! 1. Time and randomness are arguments; the engine's clock never goes back.
//! 2. Plan only from what was read completely: never call [`agent::plan`] with a
//!    desired state that could not be fetched, never [`engine::plan`] with
//!    [`engine::View::Fresh`] when the store did not answer lately.
//! 3. Perform a plan in order. When an action fails, skip the rest of the actions
//!    of that unit, go on with the others, and plan again from what is observed.
//! 4. A transaction whose guard fails has not happened: read and plan again.

pub mod agent;
pub mod api;
pub mod cluster;
mod commit;
pub mod cordon;
pub mod disruption;
pub mod engine;
pub mod exec;
pub mod glob;
mod handover;
pub mod health;
pub mod images;
pub mod journal;
mod layout;
pub mod lookup;
mod loss;
pub mod moves;
pub mod planner;
pub mod quadlet;
pub mod registry;
pub mod remarks;
pub mod requirements;
pub mod runtime;
pub mod service;
pub mod suspicion;
pub mod txn;
pub mod unit_file;
pub mod unit_name;
pub mod usage;
pub mod view;
mod world;
