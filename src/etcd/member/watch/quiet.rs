//! The spans of history that are known to have no event for an interest.
//!
//! After an outage, each machine of a cluster resumes the same watches from an old revision. One of them reads the
//! history since then, and the others skip it.

use std::collections::VecDeque;
use std::ops::Range;

use super::groups::Interest;

const MAX_SPANS: usize = 64;

/// The most recently extended spans, the latest one last.
#[derive(Default)]
pub(super) struct QuietSpans(VecDeque<(Interest, Range<i64>)>);

impl QuietSpans {
    /// The first revision from `next` on that may have an event.
    pub fn skip(&self, interest: &Interest, next: i64) -> i64 {
        let span = self.0.iter().find(|(known, span)| span.contains(&next) && known == interest);
        span.map_or(next, |(_, span)| span.end)
    }

    /// Records revisions without an event.
    pub fn insert(&mut self, interest: &Interest, mut span: Range<i64>) {
        self.0.retain(|(known, other)| {
            let is_joined = other.start <= span.end && span.start <= other.end && known == interest;
            if is_joined {
                span = span.start.min(other.start)..span.end.max(other.end);
            }
            !is_joined
        });
        self.0.push_back((interest.clone(), span));
        self.0.drain(..self.0.len().saturating_sub(MAX_SPANS));
    }
}
