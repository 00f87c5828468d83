//! What `docker` was asked for, as the engine understands it: pure functions from words,
//! cgroups and JSON to the same.
//!
//! The engine is podman. It takes nearly all of docker's commands as they are; what it
//! lacks, and what people wrote between 2013 and today, is translated here.

pub mod cleanup;
pub mod image_name;
pub mod line;
pub mod link;
pub mod options;
pub mod owner;
pub mod registries;
pub mod request;
pub mod reserve;
pub mod room;
pub mod run;
pub mod store;
pub mod template;
