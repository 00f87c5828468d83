//! Stateful services, and the PostgreSQL example with Debian's Patroni.

mod namespaces;
pub mod postgres;
mod released;
mod replicas;
