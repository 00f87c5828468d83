//! The resource usage of a unit's container.

use serde::{Deserialize, Serialize};

/// One sample. The counters start with the container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Usage {
    /// The unit.
    pub unit: String,
    /// The time of the sample.
    pub time_unix_us: u64,
    /// The CPU time used.
    pub cpu_us: u64,
    /// The memory in use, without the page cache that the kernel reclaims first.
    pub memory_bytes: u64,
    /// The memory limit.
    pub memory_limit_bytes: Option<u64>,
    /// The number of processes.
    pub processes: u64,
    /// The traffic that its network namespace has received.
    pub received_bytes: u64,
    /// The traffic that its network namespace has sent.
    pub sent_bytes: u64,
}

impl Usage {
    /// The CPU usage since an earlier sample, in thousandths of one CPU. `None` after a restart.
    pub fn cpu_millis_since(&self, earlier: &Self) -> Option<u64> {
        let elapsed_us = self.time_unix_us.checked_sub(earlier.time_unix_us)?;
        self.cpu_us.checked_sub(earlier.cpu_us)?.saturating_mul(1000).checked_div(elapsed_us)
    }
}
