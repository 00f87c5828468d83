//! Downloads from update servers and feeds, for machines and for an operator's computer.

pub mod feed;
pub mod http;
pub mod publisher;
