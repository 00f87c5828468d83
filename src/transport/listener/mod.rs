//! The one accept loop of all daemons, with its timeouts, connection limits and graceful shutdown.
//!
//! A [`Server`] accepts every connection at once, so that nobody waits in the kernel's queue behind
//! a flood. Its handler passes the socket through its [`Ticket`]: first the handshake, limited by
//! source address, then admission, limited by identity. `limits` decides who gives way. None of
//! this runs for a request on an established connection.
//!
//! Eviction aborts the connection's task. A client identified only by its address has old connections evicted
//! instead of new ones refused, because several programs may share that address.
//!
//! A stopping server drains its backlog before it closes the port. The kernel would reset those connections, and
//! their clients could not tell whether a write was applied.

mod bind;
mod first_request;
pub mod http;
mod limits;
mod server;
#[cfg(test)]
mod tests;

pub use bind::{Listen, Listener};
pub use first_request::{Activity, FirstRequestTimeout};
pub use limits::{Client, Limits, Tier};
pub use server::{Server, Ticket};
