//! User data: its sources, the first boot and `proactl config apply`.

mod clouds;
mod corpus;
mod metadata;
pub mod namespaces;
mod qemu;
mod server;

const SSH_KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEB test";
