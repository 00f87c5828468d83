//! Decides whether a write fits the quota of its stack.
//!
//! Measuring a stack reads all of its keys. Between measurements, everything that it writes counts as growth, so a
//! stack is measured only when that upper bound reaches its quota.

use std::time::{Duration, Instant};

use proa_etcd_store::usage::Cost;

/// Longest wait for measurements and other writes; less than the 5 s that clients wait.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause after a measurement, in multiples of its duration. A stack at its quota gets a fifth of a core.
const PAUSE_FACTOR: u32 = 4;
/// A stack that writes more than its quota in this time is a heavy writer.
const WRITE_PERIOD: Duration = Duration::from_secs(3600);

/// A stack's figures in one state of the store.
#[derive(Clone, Copy, Debug)]
pub struct Measurement {
    pub used_bytes: u64,
    pub written_bytes: u64,
    pub started: Instant,
    pub ended: Instant,
}

/// One member's knowledge of one stack.
#[derive(Clone, Copy, Debug, Default)]
pub struct Meter {
    pub measurement: Option<Measurement>,
    pub is_measuring: bool,
    /// The writes that this member has admitted and not yet applied.
    pub in_flight: Cost,
    /// The stack's written bytes in the whole cluster, and when they were read.
    written: Option<(u64, Instant)>,
    /// A leaky bucket of those bytes, which loses one quota per [`WRITE_PERIOD`].
    recent_bytes: u64,
}

/// The next action for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Admit,
    Measure,
    Wait,
    /// It does not fit.
    Refuse,
    /// The stack's other writes have kept it from being decided.
    TimeOut,
}

impl Meter {
    /// Takes the current value of the stack's written bytes.
    pub fn observe(&mut self, written_bytes: u64, quota_bytes: u64, now: Instant) {
        let (before, then) = self.written.replace((written_bytes, now)).unwrap_or((written_bytes, now));
        let leaked = u128::from(quota_bytes) * (now - then).as_micros() / WRITE_PERIOD.as_micros();
        let recent = self.recent_bytes + written_bytes.saturating_sub(before);
        self.recent_bytes =
            recent.saturating_sub(leaked.try_into().unwrap_or(u64::MAX)).min(quota_bytes.saturating_mul(2));
    }

    /// Whether the stack has recently written more than its quota, including the writes in flight.
    pub fn is_heavy_writer(&self, quota_bytes: u64) -> bool {
        self.recent_bytes + self.in_flight.written_bytes > quota_bytes
    }

    /// An upper bound of the bytes that the stack uses.
    pub fn most_used_bytes(&self) -> u64 {
        let written = self.written.map_or(0, |(bytes, _)| bytes);
        // A snapshot from another member can set the counter back.
        let since = |it: Measurement| Some(it.used_bytes + written.checked_sub(it.written_bytes)?);
        self.measurement.and_then(since).unwrap_or(written)
    }

    /// Plans for a write that has waited since `arrived`. One that needs no more space is admitted even above the quota.
    pub fn step(&self, growth_bytes: u64, quota_bytes: u64, arrived: Instant, now: Instant) -> Step {
        let fits = |used_bytes: u64| used_bytes + growth_bytes <= quota_bytes;
        if growth_bytes == 0 || fits(self.most_used_bytes() + self.in_flight.used_bytes) {
            return Step::Admit;
        }
        let is_late = now >= arrived + ADMISSION_TIMEOUT;
        match self.measurement {
            // An earlier measurement may include keys that the client has deleted since.
            Some(last) if !fits(last.used_bytes) && (last.started >= arrived || is_late) => Step::Refuse,
            Some(_) | None if is_late => Step::TimeOut,
            Some(_) | None if self.is_measuring => Step::Wait,
            Some(last) if now < last.ended + PAUSE_FACTOR * (last.ended - last.started) => Step::Wait,
            Some(_) | None => Step::Measure,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_refused_only_by_a_measurement() {
        let origin = Instant::now();
        let at = |ms: u64| origin + Duration::from_millis(ms);
        #[rustfmt::skip]
        let rows = [
            // The last measurement's used and written bytes and its start; written, in flight, growth; the time.
            ("little was written",      None,                    900,   0, 100, 1000, Step::Admit),
            ("much was written",        None,                    901,   0, 100, 1000, Step::Measure),
            ("most of it is gone",      Some((100, 5000, 0)),   5800,   0, 100, 1000, Step::Admit),
            ("others are in flight",    Some((100, 5000, 0)),   5000, 900, 100, 1000, Step::Measure),
            ("they stay in flight",     Some((100, 5000, 0)),   5000, 900, 100, 4000, Step::TimeOut),
            ("it was full",             Some((950, 5000, 0)),   5000,   0, 100, 1000, Step::Measure),
            ("it was just measured",    Some((950, 5000, 990)), 5000,   0, 100, 1000, Step::Wait),
            ("it is full",              Some((950, 5000, 1000)), 5000,  0, 100, 1010, Step::Refuse),
            ("an overwrite when full",  Some((2000, 5000, 1000)), 5000, 0,   0, 1010, Step::Admit),
            ("the counter went back",   Some((100, 5000, 0)),   2000,   0, 100, 1000, Step::Measure),
        ];
        for (name, last, written, used_bytes, growth_bytes, now, want) in rows {
            let measurement = last.map(|(used_bytes, written_bytes, ms)| Measurement {
                used_bytes,
                written_bytes,
                started: at(ms),
                ended: at(ms + 10),
            });
            let mut meter =
                Meter { measurement, in_flight: Cost { used_bytes, written_bytes: 0 }, ..Meter::default() };
            meter.observe(written, 1000, at(now));
            assert_eq!(meter.step(growth_bytes, 1000, at(1000), at(now)), want, "{name}");
        }
    }

    #[test]
    fn a_heavy_writer_has_written_more_than_its_quota_per_hour() {
        let (origin, mut meter) = (Instant::now(), Meter::default());
        #[rustfmt::skip]
        let steps = [
            ("earlier writes are unknown", 0,    50_000, false),
            ("just below the rate",        600,  59_000, false),
            ("a burst",                    600,  99_000, true),
            ("half an hour later",         630,  99_000, true),
            ("an hour later",              660,  99_000, false),
        ];
        for (name, minute, written_bytes, want) in steps {
            meter.observe(written_bytes, 1000, origin + Duration::from_secs(60 * minute));
            assert_eq!(meter.is_heavy_writer(1000), want, "{name}");
        }
    }
}
