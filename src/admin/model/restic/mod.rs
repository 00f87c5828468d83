//! Scheduled backups to a target outside the volumes' own disks, in restic repositories.
//!
//! | path at the target | content of a snapshot | passwords |
//! |---|---|---|
//! | `cluster` | `store.db`, `catalog.json`, `machines/ID.json`, `images/DIGEST` | the cluster key, and the one in `password` |
//! | `volumes/NAME` | `data`, `volume.json` | the one in `password` of any `cluster` snapshot |
//!
//! A repository for each volume bounds restic's memory, and has one writer. A key rotation changes only `cluster`.

pub mod api;
pub mod destination;
pub mod history;
pub mod plan;
pub mod records;
pub mod target;
pub mod time;

#[cfg(test)]
mod tests;

/// The repository of the store and the machines' settings.
pub const CLUSTER: &str = "cluster";
/// The error of a command that needs a target.
pub const NO_TARGET: &str = "the cluster has no backup target; set one with proactl backup target set";
/// The version of the files in a snapshot.
pub const FORMAT: u32 = 1;
/// The store, in a snapshot of [`CLUSTER`].
pub const STORE_FILE: &str = "store.db";
/// The [`records::Catalog`], in a snapshot of [`CLUSTER`].
pub const CATALOG_FILE: &str = "catalog.json";
/// The directory with the blobs of the cluster's own images, in a snapshot of [`CLUSTER`].
pub const IMAGES_DIRECTORY: &str = "images";
/// The password of all repositories, in a snapshot of [`CLUSTER`].
pub const PASSWORD_FILE: &str = "password";
/// The [`records::Description`], in a volume's snapshot.
pub const VOLUME_FILE: &str = "volume.json";

/// A machine's settings as a [`crate::config::Change`], in a snapshot of [`CLUSTER`].
pub fn settings_file(machine_id: &str) -> String {
    format!("machines/{machine_id}.json")
}
