//! The machine API's client, the procedures that span a cluster, and the dashboard.
//!
//! A procedure prints its plan, asks for consent, and reports progress on standard output. It derives its next
//! step from the machines' state, so running it again resumes it.
//!
//! The client coordinates, because the store cannot coordinate its own restore. The steps are pure functions,
//! whose tests interrupt each one and run the command again.

pub mod alerts;
pub mod auth;
pub mod config;
pub mod contexts;
pub mod dashboard;
pub mod diagnosis;
pub mod identities;
pub mod identity;
mod image_format;
pub mod init;
pub mod power;
pub mod recovery;
pub mod rotation;
pub mod support;
pub mod updates;
