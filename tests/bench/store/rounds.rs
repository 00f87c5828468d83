//! The rounds in one kind of store: the members of all products run side by side and take turns.
//!
//! The speed of a shared machine changes within minutes, so what is compared lies seconds apart.

use std::time::Duration;

use futures_util::future::join_all;

use crate::load::{self, Until};
use crate::loss;
use crate::plan::{Job, MILLION, Row, Store};
use crate::server::{Product, Servers};
use crate::table::{Line, Unit};

/// What is to be measured among one number of keys.
pub struct Rounds<'a> {
    /// Where.
    pub store: Store,
    /// Among so many keys.
    pub keys: u64,
    /// What is done in each round.
    pub rows: Vec<&'static Row>,
    /// By whom, ours first.
    pub products: &'a [Product],
    /// How many rounds there are.
    pub count: usize,
    /// How long a load lasts in a round.
    pub length: Duration,
}

/// The members of one product with their keys.
struct Filled {
    servers: Servers,
    /// What they took when the last key had come.
    resident_mib: f64,
}

impl Rounds<'_> {
    /// A line for each unit of each row.
    pub async fn measure(&self) -> Vec<Line> {
        let mut lines: Vec<Line> = self.rows.iter().flat_map(|row| self.empty_lines(row)).collect();
        let is_once = self.store.is_filled_once(self.keys);
        let (fills, rounds) = if is_once { (1, self.count) } else { (self.count, 1) };
        let mut rows = self.rows.repeat(rounds);
        // A member that was killed has empty caches, so all loads come before.
        rows.sort_by_key(|row| row.kills());
        for _ in 0..fills {
            let mut all = self.fill().await;
            rest(&all).await;
            all.iter().for_each(|filled| filled.servers.settle_files());
            for row in &rows {
                let found = self.round(row.job, &mut all).await;
                for line in lines.iter_mut().filter(|line| line.work == row.name) {
                    for (values, found) in line.values.iter_mut().zip(&found) {
                        let of_unit = || found.iter().filter(|(unit, _)| *unit == line.unit);
                        values
                            .push(of_unit().map(|(_, value)| value).sum::<f64>() / of_unit().count() as f64);
                    }
                }
            }
        }
        lines
    }

    fn empty_lines(&self, row: &'static Row) -> impl Iterator<Item = Line> {
        row.units.iter().map(|&(unit, wanted)| Line {
            work: row.name,
            keys: self.keys,
            unit,
            wanted: wanted.filter(|_| !row.is_about_size() || self.keys >= MILLION),
            values: vec![Vec::new(); self.products.len()],
        })
    }

    async fn fill(&self) -> Vec<Filled> {
        let (words, root) = (self.store.words(self.keys), std::env::temp_dir());
        let start = |product| Servers::start(product, self.store.members(), &root, &words);
        let mut all = Vec::new();
        for servers in join_all(self.products.iter().map(start)).await {
            load::fill(&servers.urls, self.store.fill(self.keys), self.keys).await;
            all.push(Filled { resident_mib: servers.usage().resident_mib, servers });
        }
        all
    }

    /// What was found of each product in its turns of one round.
    async fn round(&self, job: Job, all: &mut [Filled]) -> Vec<Vec<(Unit, f64)>> {
        if job.reads_values() {
            all.iter().for_each(|filled| filled.servers.settle_files());
        }
        let mut found = vec![Vec::new(); all.len()];
        for _ in 0..job.turns() {
            for (product, found) in found.iter_mut().enumerate() {
                found.extend(self.turn(job, all, product).await);
            }
        }
        found
    }

    /// What one product does, while the others have nothing to do.
    async fn turn(&self, job: Job, all: &mut [Filled], product: usize) -> Vec<(Unit, f64)> {
        let Filled { servers, resident_mib } = &mut all[product];
        let length = self.length / job.turns();
        let before_s = servers.usage().cpu_s;
        let (mut found, load) = match job {
            Job::Memory => return vec![(Unit::Memory, *resident_mib)],
            Job::Restart => (vec![(Unit::Until, loss::restart_ms(servers).await)], None),
            Job::LeaderLost => (vec![(Unit::Until, loss::new_leader_ms(servers).await)], None),
            Job::Watchers(count) => {
                let load = load::watched(&servers.urls, count, length).await;
                (vec![(Unit::Events, load.rate)], Some(load))
            }
            Job::Load(clients, work) => {
                let load = load::run(&servers.urls, clients, work, self.keys, Until::Elapsed(length)).await;
                (vec![(Unit::Rate, load.rate), (Unit::P99, load.quantile_ms(0.99))], Some(load))
            }
        };
        // What a load leaves to do, such as merging files, is a part of its cost.
        let cpu_us = (rest(all).await[product] - before_s) * 1e6;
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
