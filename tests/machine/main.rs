//! Machines of the built image, in QEMU or in namespaces.
//!
//! `PROA_IMAGE_DIR` is the directory of the image (default: `build/quick`). `tests/plan.txt` has the
//! CPU share of each test, and the stages that run the ignored ones.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod backups;
mod clones;
mod cluster;
mod containers;
mod containers_power;
mod copied_disk;
mod databases;
mod degraded;
mod delivery;
mod demo;
mod docker_compat;
mod encryption;
mod exec;
mod feed;
mod image_cleanup;
mod image_files;
mod ingress;
mod init;
mod install;
mod kernel;
mod keys;
mod listeners;
mod manual_typed;
mod networks;
mod open_ports;
mod operations;
mod protection;
mod provisioning;
mod readiness;
mod release_typed;
mod replicas;
mod rollout;
mod script_unit;
mod service_network;
mod services;
mod services_benchmark;
mod site;
mod soak;
mod ssh;
mod stacks;
mod system;
mod teams;
mod unattended;
mod unit_bench;
mod unit_files;
mod unit_folder;
mod update_cluster;
mod update_itself;
mod update_machines;
mod update_power;
mod volumes;
