//! Whether a machine can still respond to a pending request.
//!
//! TCP keepalive cannot tell: a tunnel or QEMU's port forwarding keeps the client's
//! connection open after the machine behind it has lost power.

use std::fmt::{self, Display};

/// The pause before each probe. Most requests finish before the first one.
pub const PROBE_INTERVAL_S: u64 = 10;
/// The longest outage that a request survives, as with TCP keepalive.
const OUTAGE_TIMEOUT_S: u64 = 120;

/// The result of probing the machines that a request passes through.
#[derive(Clone, Copy, Debug)]
pub enum Probe {
    /// One of them did not respond.
    Unreachable,
    /// All of them are up.
    Reachable {
        /// Their shortest uptime, if any reported one.
        uptime_s: Option<u64>,
    },
}

/// The reason why no response will arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// A machine has booted since the request was sent.
    Reboot,
    /// A machine has been unreachable for too long.
    Outage,
}

impl Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reboot => write!(f, "the machine or its endpoint rebooted before it responded"),
            Self::Outage => write!(f, "the machine has been unreachable for {OUTAGE_TIMEOUT_S} s"),
        }
    }
}

/// The state of one request.
#[derive(Debug, Default)]
pub struct Liveness {
    last_contact_s: u64,
}

impl Liveness {
    /// Records a probe that began `elapsed_s` after the request.
    pub fn record(&mut self, elapsed_s: u64, probe: Probe) -> Option<Loss> {
        match probe {
            Probe::Unreachable => {
                (elapsed_s >= self.last_contact_s + OUTAGE_TIMEOUT_S).then_some(Loss::Outage)
            }
            Probe::Reachable { uptime_s } => {
                self.last_contact_s = elapsed_s;
                uptime_s.is_some_and(|uptime_s| uptime_s < elapsed_s).then_some(Loss::Reboot)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_boot_after_the_request_is_a_reboot() {
        for (uptime_s, loss) in [(Some(3599), Some(Loss::Reboot)), (Some(3600), None), (None, None)] {
            assert_eq!(Liveness::default().record(3600, Probe::Reachable { uptime_s }), loss);
        }
    }

    #[test]
    fn an_outage_counts_from_the_last_contact() {
        let mut liveness = Liveness::default();
        assert_eq!(liveness.record(110, Probe::Unreachable), None);
        assert_eq!(liveness.record(130, Probe::Reachable { uptime_s: None }), None);
        assert_eq!(liveness.record(249, Probe::Unreachable), None);
        assert_eq!(liveness.record(250, Probe::Unreachable), Some(Loss::Outage));
    }
}
