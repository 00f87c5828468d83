//! Services: a template, a replica count and a history of versions, which a planner turns into units.

pub mod auto_update;
pub mod backup;
pub mod balance;
pub mod catalog;
pub mod certificates;
pub mod commands;
pub mod container;
pub mod container_unit;
mod difference;
pub mod features;
pub mod from_unit;
pub(crate) mod incremental;
pub mod lifecycle;
pub mod login;
mod memory;
pub mod name;
pub mod network;
pub mod observation;
pub mod one_off;
mod placement;
pub mod plan;
mod ports;
pub mod records;
pub mod release;
mod rollout;
pub mod route;
pub mod route_policy;
pub mod schedule;
pub(crate) mod sidecars;
pub mod spec;
pub mod start_order;
pub mod stateful;
pub mod status;
pub mod store_prefixes;
pub mod submit;
pub mod tags;
pub mod template;
pub mod tenancy;
pub mod unit_usage;
pub mod unsafe_defaults;
mod upkeep;
pub mod volumes;

/// Whether a field can be left out of a record.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
