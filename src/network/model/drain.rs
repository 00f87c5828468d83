//! Decides from TCP statistics whether a replica that is out of rotation still has requests in progress.
//!
//! Waiting for all connections to close would let every connection pool delay every deploy by the full
//! timeout. The direction and age of the last data distinguish a request from an idle connection.

use std::{cmp::Ordering, collections::BTreeMap, time::Duration};

/// The longest drain.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The silence after which a response counts as complete.
const QUIET: Duration = Duration::from_secs(2);
/// The longest wait for a gap between the requests on connections that clients keep using.
const REUSE_TIMEOUT: Duration = Duration::from_secs(3);

/// A TCP connection that a client has opened to the replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Connection {
    /// The kernel's socket cookie.
    pub id: u64,
    /// Bytes received.
    pub received_bytes: u64,
    /// Bytes sent and acknowledged.
    pub sent_bytes: u64,
    /// Bytes that the client has not acknowledged yet.
    pub queued_bytes: u32,
    /// The time since the last data from the client, or since the handshake.
    pub since_received: Duration,
    /// The time since the last data to the client, or since the handshake.
    pub since_sent: Duration,
}

/// The observations of one drain.
#[derive(Debug, Default)]
pub struct Drain {
    /// The bytes that each connection had received when it was first seen with a response.
    responded: BTreeMap<u64, u64>,
}

impl Drain {
    /// Whether the replica should keep running, `elapsed` after it left rotation.
    pub fn is_busy(&mut self, connections: &[Connection], elapsed: Duration) -> bool {
        connections.iter().filter(|connection| self.observe(connection, elapsed)).count() > 0
    }

    fn observe(&mut self, connection: &Connection, elapsed: Duration) -> bool {
        let Connection { id, received_bytes, sent_bytes, queued_bytes, since_received, since_sent } =
            *connection;
        let awaits_response = match since_received.cmp(&since_sent) {
            Ordering::Less => true,
            // The kernel measures in timer ticks.
            Ordering::Equal => received_bytes > 0 && sent_bytes == 0,
            Ordering::Greater => false,
        };
        if sent_bytes > 0 {
            self.responded.entry(id).or_insert(received_bytes);
        }
        // Recent data in both directions, of which the client's is new: a series of short requests.
        let is_reused = self.responded.get(&id).is_some_and(|before| received_bytes > *before)
            && since_received.max(since_sent) < QUIET;
        if is_reused {
            elapsed < REUSE_TIMEOUT
        } else if awaits_response {
            since_received < DRAIN_TIMEOUT
        } else {
            since_sent < if queued_bytes > 0 { DRAIN_TIMEOUT } else { QUIET }
        }
    }
}
