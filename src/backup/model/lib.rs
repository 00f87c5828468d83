//! Scheduled backups to a target outside the volumes' own disks, in restic repositories.
//!
//! | path at the target | content of a snapshot | passwords |
//! |---|---|---|
//! | `cluster` | `store.db`, `catalog.json`, `machines/ID.json`, `images/DIGEST` | the cluster key, and the one in `password` |
//! | `volumes/NAME` | `data`, `volume.json` | the one in `password` of any `cluster` snapshot |
//! | `keys/KEY/cluster`, `keys/KEY/volumes/NAME` | the same, for a later cluster key | likewise, with a new password |
//! | `owner` | only tags: the [`owner::Owner`] | the first password |
//!
//! A backup reads a local copy, made by the passes of a move: ext4 has no snapshots, and freezing `/var` would stop
//! the store. A restore is an import whose target downloads the data itself. A dump is a file in the restored volume,
//! because loading it into a running database could not be undone, and clients would see the partial state.
//!
//! Each volume has its own repository, which bounds restic's memory and leaves one writer.
//!
//! Whoever has opened a repository once knows its master key for good. So a new cluster key starts a new
//! [`target::Generation`] of repositories, whose catalog has the passwords of all earlier ones. History and retention
//! span the generations.

pub mod api;
pub mod contents;
pub mod destination;
pub mod drill;
pub mod dump;
pub mod history;
pub mod manifest;
pub mod owner;
pub mod plan;
pub mod records;
pub mod restic;
pub mod routes;
pub mod schedule;
pub mod snapshots;
pub mod successors;
pub mod suspicion;
pub mod target;
pub mod tenancy;
pub mod time;

#[cfg(test)]
mod tests;

use proa_base::cluster_version::{ClusterVersion, Feature};

/// The first version with owners, generations, drills and restores of a path.
pub const SINCE: ClusterVersion = ClusterVersion(0, 3);
/// A second [`target::Generation`]. An older machine would write to the first one, and restore its outdated backups.
pub const GENERATIONS: Feature = Feature { name: "a new cluster key for the backup target", needs: SINCE };
/// The repository of the store and the machines' settings.
pub const CLUSTER: &str = "cluster";
/// The repository that names the cluster which may write to the target.
pub const OWNER: &str = "owner";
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
/// The password of its generation's repositories, in a snapshot of [`CLUSTER`].
pub const PASSWORD_FILE: &str = "password";
/// The [`records::Description`], in a volume's snapshot.
pub const VOLUME_FILE: &str = "volume.json";

/// A machine's settings as a configuration change, in a snapshot of [`CLUSTER`].
pub fn settings_file(machine_id: &str) -> String {
    format!("machines/{machine_id}.json")
}
