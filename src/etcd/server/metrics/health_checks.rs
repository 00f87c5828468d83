//! Results of the checks behind `/livez` and `/readyz`.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use super::text::{Text, label};

/// Counters by endpoint (`livez` or `readyz`) and name of the check.
#[derive(Debug)]
pub struct HealthChecks(Mutex<BTreeMap<(&'static str, &'static str), Results>>);

#[derive(Clone, Copy, Debug, Default)]
struct Results {
    successes: u64,
    errors: u64,
    last_succeeded: bool,
}

impl HealthChecks {
    pub(super) const fn empty() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Records the outcome of one check.
    pub fn record<E>(&self, endpoint: &'static str, name: &'static str, outcome: &Result<(), E>) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let results = all.entry((endpoint, name)).or_default();
        results.last_succeeded = outcome.is_ok();
        *(if outcome.is_ok() { &mut results.successes } else { &mut results.errors }) += 1;
    }

    pub(super) fn render(&self, text: &mut Text) {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        text.begin("etcd_server_healthcheck", "gauge", "Whether a health check succeeded when it last ran.");
        for ((endpoint, name), results) in &all {
            let labels = format!("{},{}", label("name", name), label("type", endpoint));
            text.value(&labels, u8::from(results.last_succeeded));
        }
        text.begin("etcd_server_healthchecks_total", "counter", "Health checks by result.");
        for ((endpoint, name), results) in &all {
            for (status, count) in [("error", results.errors), ("success", results.successes)] {
                let labels = [label("name", name), label("status", status), label("type", endpoint)];
                text.value(&labels.join(","), count);
            }
        }
    }
}
