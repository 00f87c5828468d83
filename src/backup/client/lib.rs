//! The commands for backups, exports and imports.

pub mod commands;
pub mod export;
pub mod import;
pub mod inspect;
pub mod restore;
pub mod restore_cluster;
pub mod restore_images;
pub mod restore_volumes;
pub mod snapshots;
