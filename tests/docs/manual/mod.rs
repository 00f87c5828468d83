//! What the pages of the manual say, and what the code says of the same.

pub mod commands;
pub mod settings;
pub mod statuses;

pub use proa_test_support::page;
