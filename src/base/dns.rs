//! Names of hosts and services: what a machine knows itself, whom it asks for the rest, one
//! question, one answer, and which address to dial first. Everything here is a function of its
//! arguments; who sends the bytes is elsewhere.
//!
//! A resolver library would have brought caches, DNSSEC and every kind of
//! record: ten times the code of what a question and an answer take.

mod hosts;
mod message;
mod reach;
mod record;
mod resolv_conf;

pub use hosts::{LOOPBACK, in_hosts, is_localhost};
pub use message::{Answer, BadName, is_name, read_answer, write_query};
pub use reach::sort;
pub use record::{Record, Srv, order};
pub use resolv_conf::{Environment, ResolvConf, Server};
