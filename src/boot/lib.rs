//! The initramfs init: choose the slot, spend a try, start it.
//!
//! The kernel starts [`run`] as process 1. It ends by becoming the init of the
//! chosen root file system, or by saying what is wrong and restarting.
//!
//! udev, sshd and systemd-sysctl start only when they have work. Generators and unit conditions decide that, so
//! they see what provisioning has written.

mod accounts;
mod address;
mod arp;
mod boot_partition;
mod cluster_key;
mod command_line;
pub mod config_trial;
pub mod console;
mod cpio;
pub mod data_disks;
mod directories;
mod disk_list;
mod disks;
pub mod encryption;
mod error;
mod growth;
mod identity;
mod install;
mod interface;
mod kernel;
mod kexec;
mod loader;
mod logs;
mod mapper;
mod memory;
mod modules;
mod mounts;
mod network;
mod new_boot_partition;
mod new_key;
pub mod provisioning;
pub mod reconfigure;
mod repair;
mod settings;
mod stage1;
mod stage2;
mod start;
mod sys;
mod sysctl;
mod time;
mod udev;
mod uki;
mod unattended;
mod units;
mod watchdog;
pub mod wipe;

pub use boot_partition::{LOADER_FILE, check_words, reload_words};

pub use error::InstallError;
pub use install::{Installation, list_disks};
pub use new_key::{known_key, make_key, take_key_out};
pub use start::run;
