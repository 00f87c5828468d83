//! Decides which job starts next.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::plan::Job;

/// Jobs by rank: those that need the whole host, then the longest.
pub struct Queue<'a> {
    jobs: Vec<&'a Job>,
    capacity_percent: u64,
    waiting: BTreeSet<usize>,
    running: BTreeSet<usize>,
}

impl<'a> Queue<'a> {
    pub fn new(mut jobs: Vec<&'a Job>, capacity_percent: u64) -> Self {
        jobs.sort_by_key(|job| Reverse((job.cpu_percent >= capacity_percent, job.expected_s)));
        Self { waiting: (0..jobs.len()).collect(), running: BTreeSet::new(), jobs, capacity_percent }
    }

    /// Starts the first job that fits, and returns it with its rank. Jobs that overtake the first waiting one leave
    /// enough capacity for it, so it cannot starve.
    pub fn start(&mut self) -> Option<(usize, &'a Job)> {
        let weight = |rank: &usize| self.jobs[*rank].cpu_percent.min(self.capacity_percent);
        let first = *self.waiting.first()?;
        let load: u64 = self.running.iter().map(weight).sum();
        let reserved = weight(&first) + self.running.range(first..).map(weight).sum::<u64>();
        let used = |rank: &usize| if *rank == first { load } else { load.max(reserved) };
        let rank = *self.waiting.iter().find(|rank| used(rank) + weight(rank) <= self.capacity_percent)?;
        self.waiting.remove(&rank);
        self.running.insert(rank);
        Some((rank, self.jobs[rank]))
    }

    pub fn finish(&mut self, rank: usize) {
        self.running.remove(&rank);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_jobs_fill_gaps_without_delaying_a_long_one() {
        let jobs = [(40, 1), (40, 2), (150, 8), (100, 9), (400, 3)].map(|(cpu_percent, expected_s)| Job {
            cpu_percent,
            expected_s,
            ..Job::new(crate::plan::Work::Script(String::new()))
        });
        let mut queue = Queue::new(jobs.iter().collect(), 200);
        for (rank, want) in [&[3][..], &[9, 2], &[8], &[1], &[]].into_iter().enumerate() {
            let started: Vec<_> =
                std::iter::from_fn(|| queue.start()).map(|(_, job)| job.expected_s).collect();
            assert_eq!(started, want);
            queue.finish(rank);
        }
    }
}
