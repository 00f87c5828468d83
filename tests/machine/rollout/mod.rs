//! OS updates of three virtual machines with services. Each takes many minutes, so three tests carry all assertions.
//!
//! The store's pauses are measured in `update_cluster`. With encrypted disks and TLS, its clients would saturate the
//! emulated machines.

mod encrypted;
mod postgresql;
mod released;
