//! The rules for application data: named volumes, image volumes and directories, on any disk.
//!
//! Each copy has a [`marker`] on its machine, which decides whether a container may use it. Machines publish these
//! as [`disk`] reports. The store's pins only cache a [`location`], and are rebuilt from the reports after a restore.
//! Data changes its place only in an [`operation`], and ceases to exist only by leaving the [`trash`].

pub mod backup;
pub mod disk;
pub mod inventory;
pub mod location;
pub mod marker;
pub mod operation;
pub mod pass;
pub mod seed;
pub mod source;
pub mod trash;

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
