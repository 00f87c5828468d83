//! The Omaha server: tells machines which release to install, and serves it.
//!
//! ```text
//! machines -> omaha (POST /v1/update) -> store <- api <- omahactl
//! machines -> packages (GET /packages/NAME) -> folder <- api <- omahactl
//! ```
//!
//! What is decided is decided in `update/model/rollout`; what is remembered is
//! in the store. So several servers can serve one store: each writes only what
//! it decided from records that nobody has changed meanwhile.

mod api;
mod callers;
mod changes;
pub mod client;
pub mod config;
mod embedded;
mod error;
mod http;
mod imports;
mod members;
mod omaha;
mod packages;
mod range;
mod reached;
mod release;
mod serve;
mod store;
mod watchdog;

pub use embedded::Embedded;
pub use error::Refused;
pub use imports::Overview;
pub use packages::{Digests, digests_of_file};
pub use release::{NewPackage, NewRelease, Package};
pub use serve::{Failed, run};
