//! What every part of Proa shares: ids, durations, settings, flags, the kernel
//! command line, local addresses, logging.

pub mod audit;
pub mod cli;
pub mod cluster_version;
pub mod cmdline;
pub mod copied;
pub mod disk;
pub mod dns;
pub mod duration;
pub mod exposure;
pub mod file;
pub mod flags;
pub mod ids;
pub mod known;
pub mod log;
pub mod machine;
pub mod near;
pub mod net;
pub mod nic;
pub mod notify;
pub mod peer_addresses;
pub mod percent;
pub mod projects;
pub mod random;
pub mod reboot_lock;
pub mod safe_defaults;
pub mod secret;
pub mod settings;
pub mod text;
pub mod tick;
pub mod url;
pub mod usage;
pub mod utc;
pub mod version;
pub mod wall;
