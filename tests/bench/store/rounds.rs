//! The rounds in one kind of store: the members of all products and sizes run side by side and take turns.
//!
//! The speed of a shared machine changes within minutes, so what is compared lies seconds apart.

use std::time::Duration;

use futures_util::future::join_all;

use crate::load::{self, Until, Work};
use crate::loss;
use crate::plan::{Job, MILLION, ROWS, Row, Store};
use crate::server::{Product, Servers};
use crate::table::{Line, Unit};

/// So many clients write to a member that is killed again and again: else it has no log to apply.
const CLIENTS_BETWEEN_KILLS: usize = 256;

/// What is to be measured in one kind of store.
pub struct Rounds<'a> {
    /// Where.
    pub store: Store,
    /// What is done in each round, and among how many keys.
    pub cells: Vec<(&'static Row, u64)>,
    /// By whom, ours first.
    pub products: &'a [Product],
    /// How many rounds there are.
    pub count: usize,
    /// How long a load lasts in a round; none for what the plan says.
    pub length: Option<Duration>,
}

/// The members of one product with their keys.
struct Filled {
    product: usize,
    keys: u64,
    servers: Servers,
    /// What they took when the last key had come.
    resident_mib: f64,
}

impl Rounds<'_> {
    /// A line for each unit of each cell.
    pub async fn measure(&self) -> Vec<Line> {
        let mut lines: Vec<Line> = self.cells.iter().flat_map(|cell| self.empty_lines(*cell)).collect();
        let stays = |keys| self.store.is_filled_once(keys);
        // A member that was killed has empty caches, so all its loads come before.
        let is_last = |row: &Row, keys| row.kills() && stays(keys);
        let mut all: Vec<Filled> = Vec::new();
        for round in 1..=self.count {
            // Small stores do not wait while large ones are filled.
            for (_, keys) in self.cells.iter().rev() {
                if all.iter().all(|filled| filled.keys != *keys) {
                    eprintln!("bench: round {round} of {}: writing {keys} keys", self.count);
                    all.extend(self.fill(*keys).await);
                }
            }
            all.sort_by_key(|filled| (filled.product, filled.keys));
            self.round(&mut all, &mut lines, |row, keys| !is_last(row, keys)).await;
            all.retain(|filled| stays(filled.keys));
        }
        for _ in 0..self.count {
            self.round(&mut all, &mut lines, is_last).await;
        }
        lines
    }

    fn empty_lines(&self, (row, keys): (&'static Row, u64)) -> impl Iterator<Item = Line> {
        row.units.iter().map(move |&(unit, wanted)| Line {
            work: row.name,
            keys,
            unit,
            wanted: wanted.filter(|_| !row.is_about_size() || keys >= MILLION),
            values: vec![Vec::new(); self.products.len()],
        })
    }

    async fn fill(&self, keys: u64) -> Vec<Filled> {
        let (words, root) = (self.store.words(keys), std::env::temp_dir());
        let start = |product| Servers::start(product, self.store.members(), &root, &words);
        let mut all = Vec::new();
        for (product, servers) in join_all(self.products.iter().map(start)).await.into_iter().enumerate() {
            load::fill(&servers.urls, self.store.fill(keys), keys).await;
            all.push(Filled { product, keys, resident_mib: servers.usage().resident_mib, servers });
        }
        rest(&all).await;
        all.iter().for_each(|filled| filled.servers.sync_files());
        if self.store.has_long_cycle(keys) {
            all.iter().for_each(|filled| filled.servers.stop());
        }
        all
    }

    /// Adds a value to the lines of each cell that `is_due`: the mean of its turns.
    async fn round(&self, all: &mut [Filled], lines: &mut [Line], is_due: impl Fn(&Row, u64) -> bool) {
        for row in ROWS {
            let is_of = |line: &Line, filled: &Filled| (line.work, line.keys) == (row.name, filled.keys);
            let takes_part =
                |filled: &Filled| is_due(row, filled.keys) && lines.iter().any(|line| is_of(line, filled));
            let mut found: Vec<_> =
                (0..all.len()).filter(|at| takes_part(&all[*at])).map(|at| (at, Vec::new())).collect();
            if row.job.reads_values() {
                found.iter().for_each(|(at, _)| all[*at].servers.read_files());
            }
            for turn in 0..row.job.turns() {
                for (at, found) in &mut found {
                    if self.store.turns(row.job, all[*at].keys).contains(&turn) {
                        found.extend(self.turn(row.job, all, *at).await);
                    }
                }
            }
            for (at, found) in found {
                for line in lines.iter_mut().filter(|line| is_of(line, &all[at])) {
                    let sum: f64 =
                        found.iter().filter(|(unit, _)| *unit == line.unit).map(|(_, value)| value).sum();
                    let turns = self.store.turns(row.job, line.keys).len();
                    line.values[all[at].product].push(sum / turns as f64);
                }
            }
        }
    }

    /// What one store does, while the others have nothing to do.
    async fn turn(&self, job: Job, all: &mut [Filled], at: usize) -> Vec<(Unit, f64)> {
        if !self.store.has_long_cycle(all[at].keys) {
            return self.work(job, all, at).await;
        }
        all[at].servers.go_on();
        // What fell due while it stood is no cost of this load.
        all[at].servers.rest().await;
        let found = self.work(job, all, at).await;
        all[at].servers.stop();
        found
    }

    /// The turn of a store that runs.
    async fn work(&self, job: Job, all: &mut [Filled], at: usize) -> Vec<(Unit, f64)> {
        let Filled { servers, resident_mib, keys, .. } = &mut all[at];
        let turns = self.store.turns(job, *keys).len() as u32;
        let length = self.length.unwrap_or(self.store.round(*keys)) / turns;
        let before_s = servers.usage().cpu_s;
        let (mut found, load) = match job {
            Job::Memory => return vec![(Unit::Memory, *resident_mib)],
            Job::Restart => {
                if self.store.is_filled_once(*keys) {
                    load::run(&servers.urls, CLIENTS_BETWEEN_KILLS, Work::Put, *keys, Until::Elapsed(length))
                        .await;
                }
                (vec![(Unit::Until, loss::restart_ms(servers).await)], None)
            }
            Job::LeaderLost => (vec![(Unit::Until, loss::new_leader_ms(servers).await)], None),
            Job::Watchers(count) => {
                let load = load::watched(&servers.urls, count, length).await;
                (vec![(Unit::Events, load.rate)], Some(load))
            }
            Job::Load(clients, work) => {
                let load = load::run(&servers.urls, clients, work, *keys, Until::Elapsed(length)).await;
                (vec![(Unit::Rate, load.rate), (Unit::P99, load.quantile_ms(0.99))], Some(load))
            }
        };
        // What a load leaves to do, such as merging files, is a part of its cost.
        let cpu_us = (rest(all).await[at] - before_s) * 1e6;
        found.extend(load.map(|load| (Unit::Processor, cpu_us / load.requests.max(1) as f64)));
        found
    }
}

/// Waits for all; the processor time that each had used when it came to rest, in seconds.
async fn rest(all: &[Filled]) -> Vec<f64> {
    let used = async |filled: &Filled| {
        filled.servers.rest().await;
        filled.servers.usage().cpu_s
    };
    join_all(all.iter().map(used)).await
}
