//! What is measured, in which stores, and what ours is to reach.

use std::ops::Range;
use std::time::Duration;

use crate::load::Work;
use crate::table::Unit;

/// The numbers of keys among which each row is measured.
pub const SIZES: [u64; 3] = [1_000, 100_000, 5_000_000];
/// Memory and the restart are measured with so many keys, too, and have their bars from there on.
pub const MILLION: u64 = 1_000_000;

/// Members that several rows use, one after the other.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Store {
    /// One member.
    Single,
    /// Three members.
    Cluster,
    /// One member with keys of the v2 API.
    V2,
}

impl Store {
    /// In the order of the table.
    pub const ALL: [Self; 3] = [Self::Single, Self::Cluster, Self::V2];

    /// How many members it has.
    pub fn members(self) -> usize {
        if self == Self::Cluster { 3 } else { 1 }
    }

    /// How many of so many products take part: the v2 API is compared with the first peer's.
    pub fn products(self, all: usize) -> usize {
        if self == Self::V2 { all.min(2) } else { all }
    }

    /// How long a load lasts in a round. A large store merges files or collects garbage seldom and for
    /// long: a short round would lie between two such times, and its figure would lack their cost.
    pub fn round(self, keys: u64) -> Duration {
        Duration::from_secs(match self {
            Self::V2 if self.has_long_cycle(keys) => 45,
            Self::V2 | Self::Cluster => 20,
            Self::Single => 6,
        })
    }

    /// Whether a load leaves work for later that is longer than a turn. Among 5 000 000 v2 keys etcd collects
    /// garbage for 15 s of each 40 under load, and every two minutes without. Short turns would lack that
    /// work, and those of the other stores would have it. So such a store does a round in one turn, and is
    /// stopped in between.
    pub fn has_long_cycle(self, keys: u64) -> bool {
        self == Self::V2 && keys > MILLION
    }

    /// In which of a job's turns it takes part. A single one lies amid those of the others.
    pub fn turns(self, job: Job, keys: u64) -> Range<u32> {
        let middle = (job.turns() - 1) / 2;
        if self.has_long_cycle(keys) { middle..middle + 1 } else { 0..job.turns() }
    }

    /// Whether filling takes so long that all rounds use the same members.
    pub fn is_filled_once(self, keys: u64) -> bool {
        keys > if self == Self::V2 { 100_000 } else { MILLION }
    }

    /// How its keys come.
    pub fn fill(self, keys: u64) -> Work {
        match self {
            // One by one where memory is measured: etcd keeps its last requests there.
            Self::Single if !self.is_filled_once(keys) => Work::Fill,
            Self::Single | Self::Cluster => Work::FillFast,
            Self::V2 => Work::FillV2,
        }
    }

    /// The flags of its members. All history is kept, and may grow.
    pub fn words(self, keys: u64) -> Vec<String> {
        let all = ["--quota-backend-bytes=8589934592", "--auto-compaction-retention=0", "--enable-v2=true"];
        let mut words = all.map(str::to_owned).to_vec();
        if self == Self::V2 && keys > MILLION {
            // etcd's snapshot of the v2 tree takes 5 GiB of memory for a million keys.
            words.push(format!("--snapshot-count={}", 10 * keys));
        }
        words
    }

    /// About the memory that so many products need side by side.
    pub fn memory_bytes(self, keys: u64, products: usize) -> u64 {
        let key_bytes = if self == Self::V2 { 1_500 } else { 450 };
        keys * key_bytes * (self.members() * products) as u64
    }
}

/// How a row is measured.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Job {
    /// What the members take right after their keys came.
    Memory,
    /// So many clients do this.
    Load(usize, Work),
    /// So many clients watch one key.
    Watchers(usize),
    /// The only member is killed and started again.
    Restart,
    /// The leader is killed.
    LeaderLost,
}

impl Job {
    /// In how many turns each product does its part of a round. Short ones meet the machine in the
    /// same state, but many clients take a while to be all at work.
    pub fn turns(self) -> u32 {
        match self {
            Self::Load(1, _) => 8,
            Self::Load(..=64, _) => 4,
            Self::Load(..) | Self::Watchers(_) | Self::Memory | Self::Restart | Self::LeaderLost => 1,
        }
    }

    /// Whether it matters that the files of a store are in the page cache.
    pub fn reads_values(self) -> bool {
        matches!(self, Self::Load(_, Work::Get | Work::Txn | Work::GetV2 | Work::SetV2))
    }
}

/// One kind of work.
pub struct Row {
    /// As it stands in the table.
    pub name: &'static str,
    /// Where it is done.
    pub store: Store,
    /// What is done.
    pub job: Job,
    /// What is counted, and what ours is to be of the best peer's.
    pub units: &'static [(Unit, Option<f64>)],
}

impl Row {
    /// Whether it is about what many keys take: see [`MILLION`].
    pub fn is_about_size(&self) -> bool {
        matches!(self.job, Job::Memory | Job::Restart)
    }

    /// Whether a member is killed for it.
    pub fn kills(&self) -> bool {
        matches!(self.job, Job::Restart | Job::LeaderLost)
    }
}

/// The table.
#[rustfmt::skip]
pub const ROWS: &[Row] = &[
    Row { name: "memory, 1 member",               store: Store::Single,  job: Job::Memory,                units: &[(Unit::Memory, Some(0.4))] },
    Row { name: "put, 1 client, 1 member",        store: Store::Single,  job: Job::Load(1, Work::Put),    units: SINGLE_PUTS },
    Row { name: "get, 1000 clients, 1 member",    store: Store::Single,  job: Job::Load(1000, Work::Get), units: RATE },
    Row { name: "watch, 1000 watchers, 1 member", store: Store::Single,  job: Job::Watchers(1000),        units: &[(Unit::Events, Some(1.5)), (Unit::Processor, None)] },
    Row { name: "put, 256 clients, 1 member",     store: Store::Single,  job: Job::Load(256, Work::Put),  units: PUTS },
    Row { name: "put, 1000 clients, 1 member",    store: Store::Single,  job: Job::Load(1000, Work::Put), units: MANY_PUTS },
    Row { name: "txn, 256 clients, 1 member",     store: Store::Single,  job: Job::Load(256, Work::Txn),  units: RATE },
    Row { name: "restart, 1 member",              store: Store::Single,  job: Job::Restart,               units: &[(Unit::Until, Some(0.8))] },
    Row { name: "put, 256 clients, 3 members",    store: Store::Cluster, job: Job::Load(256, Work::Put),  units: PUTS },
    Row { name: "put, 1000 clients, 3 members",   store: Store::Cluster, job: Job::Load(1000, Work::Put), units: MANY_PUTS },
    Row { name: "leader killed, 3 members",       store: Store::Cluster, job: Job::LeaderLost,            units: &[(Unit::Until, Some(1.0))] },
    Row { name: "v2 get, 64 clients",             store: Store::V2,      job: Job::Load(64, Work::GetV2), units: V2 },
    Row { name: "v2 set, 64 clients",             store: Store::V2,      job: Job::Load(64, Work::SetV2), units: V2 },
];
const PUTS: &[(Unit, Option<f64>)] =
    &[(Unit::Rate, Some(1.4)), (Unit::Processor, Some(0.6)), (Unit::P99, None)];
const SINGLE_PUTS: &[(Unit, Option<f64>)] = &[(Unit::Rate, Some(1.2)), (Unit::Processor, None), PUTS[2]];
const MANY_PUTS: &[(Unit, Option<f64>)] = &[PUTS[0], PUTS[1], (Unit::P99, Some(0.8))];
const RATE: &[(Unit, Option<f64>)] = &[(Unit::Rate, Some(1.4)), (Unit::Processor, None)];
const V2: &[(Unit, Option<f64>)] = &[(Unit::Rate, Some(1.5)), (Unit::Processor, None)];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_v2_tree_does_its_round_in_one_turn() {
        let (set, put) = (Job::Load(64, Work::SetV2), Job::Load(1, Work::Put));
        assert_eq!(SIZES.map(|keys| Store::V2.turns(set, keys)), [0..4, 0..4, 1..2]);
        assert_eq!(SIZES.map(|keys| Store::Single.turns(put, keys)), [0..8, 0..8, 0..8]);
    }
}
