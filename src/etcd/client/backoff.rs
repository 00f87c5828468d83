//! The pace of the connection attempts to a member that has been down for long.
//!
//! Without it, every client of a cluster connects to every member at the moment that the store returns. Their
//! handshakes then take longer than their timeouts, and are repeated without end.

use std::io;
use std::time::{Duration, Instant};

/// A shorter failure, such as a restart, delays no attempt.
const GRACE: Duration = Duration::from_secs(10);
/// The mean time between a client's attempts is this fraction of the failure so far.
const FAILURE_DIVISOR: u32 = 20;
const MAX_INTERVAL: Duration = Duration::from_secs(2);
/// Failures that are further apart are unrelated.
const MEMORY: Duration = Duration::from_secs(30);

struct Failure {
    since: Instant,
    at: Instant,
    next_attempt: Instant,
    kind: io::ErrorKind,
    text: String,
}

/// The state of one member in one client.
pub(crate) struct Backoff {
    /// The members that share the client's attempts.
    members: u32,
    failure: Option<Failure>,
}

impl Backoff {
    pub fn new(members: usize) -> Self {
        Self { members: members as u32, failure: None }
    }

    /// The timeout of an attempt, or the last error if none is due.
    pub fn permit(&self, now: Instant, timeout: Duration) -> io::Result<Duration> {
        match self.failure.as_ref().filter(|it| now - it.at < MEMORY && it.at - it.since >= GRACE) {
            Some(it) if now < it.next_attempt => Err(io::Error::new(it.kind, it.text.clone())),
            // Its machine is up, and it will be busy with all its clients once it starts.
            Some(it) if it.kind == io::ErrorKind::ConnectionRefused => Ok(timeout * 2),
            Some(_) | None => Ok(timeout),
        }
    }

    /// Records the end of an attempt. `random` is any number.
    pub fn record(&mut self, now: Instant, error: Option<&io::Error>, random: u8) {
        let since = self.failure.take().filter(|it| now - it.at < MEMORY).map_or(now, |it| it.since);
        let interval = (((now - since) / FAILURE_DIVISOR).min(MAX_INTERVAL) * self.members).min(MEMORY / 2);
        let next_attempt = now + interval * (128 + u32::from(random)) / 256;
        self.failure =
            error.map(|it| Failure { since, at: now, next_attempt, kind: it.kind(), text: it.to_string() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(2);

    #[test]
    fn only_a_long_failure_spaces_the_attempts_and_a_success_ends_that() {
        let (mut backoff, start, mut attempts) = (Backoff::new(3), Instant::now(), Vec::new());
        let refused = io::Error::from(io::ErrorKind::ConnectionRefused);
        for second in 0..100 {
            let now = start + Duration::from_secs(second);
            match backoff.permit(now, TIMEOUT) {
                Ok(timeout) => {
                    assert_eq!(timeout, if second > 10 { TIMEOUT * 2 } else { TIMEOUT });
                    attempts.push(second);
                    backoff.record(now, Some(&refused), 128);
                }
                Err(error) => assert_eq!(error.to_string(), refused.to_string()),
            }
        }
        let gaps = Vec::from_iter(attempts.windows(2).map(|it| it[1] - it[0]));
        assert_eq!((&gaps[..10], gaps.iter().max(), gaps.last()), (&[1; 10][..], Some(&6), Some(&6)));
        let now = start + Duration::from_secs(100);
        backoff.record(now, None, 0);
        backoff.record(now, Some(&refused), 255);
        assert_eq!(backoff.permit(now, TIMEOUT).ok(), Some(TIMEOUT));
    }
}
