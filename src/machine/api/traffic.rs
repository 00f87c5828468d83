//! The requests of a route, as the proxy counts them.

use std::collections::BTreeMap;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

/// The time that [`crate::status::Status::routes`] covers.
pub const WINDOW_S: u64 = 300;
/// The bounds of the latency histogram. `haproxy.cfg` has them too.
pub const BOUNDS_MS: [u64; 7] = [5, 25, 100, 250, 1000, 2500, 10_000];
/// The command for the proxy's socket whose output [`parse`] reads.
pub const COMMAND: &str = "show table traffic";

/// The responses of one route. A latency lasts until the response's headers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Traffic {
    /// Their numbers, from 1xx to 5xx.
    pub by_class: [u64; 5],
    /// The number of those that took longer than each of [`BOUNDS_MS`].
    pub slower: [u64; 7],
    /// The sum of their latencies.
    pub total_ms: u64,
}

impl Traffic {
    /// The number of responses.
    pub fn requests(&self) -> u64 {
        self.by_class.iter().sum()
    }

    /// The number of server errors.
    pub fn errors(&self) -> u64 {
        self.by_class[4]
    }

    fn counters(&mut self) -> impl Iterator<Item = &mut u64> {
        self.by_class.iter_mut().chain(&mut self.slower).chain([&mut self.total_ms])
    }

    /// The increase since an earlier reading. The proxy's counters have 32 bits, and start again with it.
    #[must_use]
    pub fn since(self, mut earlier: Self) -> Self {
        let mut increase = self;
        increase
            .counters()
            .zip(earlier.counters())
            .for_each(|(now, then)| *now = now.wrapping_sub(*then) & 0xffff_ffff);
        if increase.by_class.iter().any(|it| *it > i32::MAX as u64) { self } else { increase }
    }
}

impl AddAssign for Traffic {
    fn add_assign(&mut self, mut other: Self) {
        self.counters().zip(other.counters()).for_each(|(own, other)| *own = own.saturating_add(*other));
    }
}

impl<'a> std::iter::Sum<&'a Self> for Traffic {
    fn sum<I: Iterator<Item = &'a Self>>(all: I) -> Self {
        all.fold(Self::default(), |mut sum, it| {
            sum += *it;
            sum
        })
    }
}

/// The counters of each route's URL in the output of [`COMMAND`].
pub fn parse(text: &str) -> BTreeMap<String, Traffic> {
    let row = |line: &str| {
        // HAProxy puts a backslash before an equals sign. A route's URL has no other character that it escapes.
        let url = line.split(' ').find_map(|it| it.strip_prefix("key="))?.replace("\\=", "=");
        let (mut traffic, mut values) =
            (Traffic::default(), line.split(' ').filter_map(|it| it.strip_prefix("gpc")));
        for counter in traffic.counters() {
            *counter = values.next()?.split_once('=')?.1.parse::<u32>().ok()?.into();
        }
        Some((url, traffic))
    };
    text.lines().filter_map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "# table: traffic, type: string, size:16384, used:1\n0x7f1: key=http://a.test/b\\=c use=0 exp=86399000 shard=0 \
        gpc0=0 gpc1=7 gpc2=0 gpc3=1 gpc4=2 gpc5=3 gpc6=1 gpc7=0 gpc8=0 gpc9=0 gpc10=0 gpc11=0 gpc12=4294967290\n";

    #[test]
    fn an_increase_survives_a_wrap_and_a_restart() {
        let before = parse(TABLE)["http://a.test/b=c"];
        assert_eq!((before.requests(), before.errors(), before.slower[1]), (10, 2, 1));
        let wrapped = Traffic { by_class: [0, 8, 0, 1, 2], total_ms: 4, ..before }.since(before);
        assert_eq!((wrapped.requests(), wrapped.total_ms), (1, 10));
        let restarted = Traffic { by_class: [0, 3, 0, 0, 0], ..Traffic::default() };
        assert_eq!(restarted.since(before), restarted);
    }

    #[test]
    fn damaged_tables_cause_no_panic() {
        proa_test_mutation::check_text(2000, &[TABLE], |text| {
            parse(text).values().any(|it| it.since(Traffic::default()).requests() > 0)
        });
    }
}
