//! Services: a template, a replica count and a history of versions, which a planner turns into units.

pub mod container;
pub mod container_unit;
pub mod name;
pub mod network;
pub mod spec;

/// Whether a field can be left out of a record.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
