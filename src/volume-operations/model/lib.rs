//! The routes for volumes, and the destinations of imported data.

pub mod destination;
pub mod routes;
