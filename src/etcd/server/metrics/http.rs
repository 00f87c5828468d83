//! Requests for keys of the v2 API, but for those that wait for a change.
//!
//! Source: etcd 3.4, `v2http/metrics.go`: names, labels and bounds.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use proa_etcd_member::metrics::Histogram;

use super::text::{Text, label};

/// What is counted of one method.
#[derive(Debug)]
struct Counts {
    received: u64,
    /// By HTTP status.
    failed: BTreeMap<u16, u64>,
    took: Histogram,
}

/// By method.
#[derive(Debug)]
pub struct HttpCalls(Mutex<BTreeMap<&'static str, Counts>>);

impl HttpCalls {
    /// Nothing yet.
    pub const fn empty() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// A request was understood, and its sender may make it.
    pub fn received(&self, method: &'static str) {
        self.note(method, |counts| counts.received += 1);
    }

    /// It was answered; a refusal has a status.
    pub fn answered(&self, method: &'static str, took: Duration, refused: Option<u16>) {
        self.note(method, |counts| match refused {
            None => counts.took.observe(took),
            Some(status) => *counts.failed.entry(status).or_default() += 1,
        });
    }

    fn note(&self, method: &'static str, change: impl FnOnce(&mut Counts)) {
        let none = || Counts { received: 0, failed: BTreeMap::new(), took: Histogram::from(500, 13) };
        // Each change is one number.
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        change(all.entry(method).or_insert_with(none));
    }

    /// Writes all of it; before the first request there is nothing.
    pub fn render(&self, text: &mut Text) {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if all.is_empty() {
            return;
        }
        text.begin("etcd_http_received_total", "counter", "Number of v2 key requests received.");
        for (method, counts) in &*all {
            text.value(&label("method", method), counts.received);
        }
        text.begin("etcd_http_failed_total", "counter", "Number of failed v2 key requests, by status code.");
        for (method, counts) in &*all {
            for (status, count) in &counts.failed {
                text.value(
                    &format!("{},{}", label("code", &status.to_string()), label("method", method)),
                    count,
                );
            }
        }
        let help = "Latency of successful v2 key requests in seconds.";
        text.begin("etcd_http_successful_duration_seconds", "histogram", help);
        for (method, counts) in &*all {
            text.buckets(&label("method", method), &counts.took);
        }
    }
}
