//! Authentication and roles in a cluster with a key, across network namespaces.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod audit_log;
mod clients;
mod cluster;
mod connections;
mod data_dir;
mod etcd_users;
mod every_call;
mod full_store;
mod key_files;
mod members;
mod open_ports;
mod protected_keys;
mod replacement;
mod restored;
mod revocation;
