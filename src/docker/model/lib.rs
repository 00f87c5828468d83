//! What `docker` was asked for, as the engine understands it: pure functions from words,
//! cgroups and JSON to the same.
//!
//! The engine is podman. It takes nearly all of docker's commands as they are; what it
//! lacks, and what people wrote between 2013 and today, is translated here.

pub mod client;
pub mod conmon;
pub mod create;
pub mod line;
pub mod link;
pub mod log;
pub mod options;
pub mod owner;
pub mod registries;
pub mod request;
pub mod response;
pub mod restart;
pub mod run;
pub mod spec;
pub mod tables;
pub mod template;
pub mod timestamp;

/// Splits a test's command line at spaces.
#[cfg(test)]
fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}
