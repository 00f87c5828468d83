//! Authentication and roles in a cluster with a key, across network namespaces.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod clients;
mod connections;
mod every_call;
mod key_files;
mod members;
mod restored;
