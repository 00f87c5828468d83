//! Units that crash again and again, each time too briefly for another rule.

use std::collections::{BTreeMap, VecDeque};

use proa_machine_api::view::View;

use super::evaluator::WINDOW_S;
use crate::doctor::{Finding, Severity};

/// The kind of its findings.
pub(super) const CRASHES: &str = "repeated-crashes";
const MIN_CRASHES: usize = 3;
/// Replicas that exit together, as when their database restarts, count as one crash.
const MIN_INTERVAL_S: u64 = 15;

/// The recent automatic restarts, by a monotonic clock.
#[derive(Default)]
pub(super) struct Crashes {
    /// The counter of each unit, by its name and its machine.
    restarts: BTreeMap<(String, String), u32>,
    /// The times within the window, by service or plain unit.
    times: BTreeMap<String, VecDeque<u64>>,
}

impl Crashes {
    /// Takes the current counters. `is_excused` tells the subjects whose restarts do not count.
    pub fn observe(&mut self, view: &View, is_excused: impl Fn(&str) -> bool, now_s: u64) {
        let replicas =
            view.services.iter().flat_map(|it| it.replicas.iter().map(move |own| (own.unit.as_str(), it)));
        let (services, before) = (BTreeMap::from_iter(replicas), std::mem::take(&mut self.restarts));
        for unit in &view.units {
            let (key, service) =
                ((unit.name.clone(), unit.machine_id.clone()), services.get(unit.name.as_str()));
            let subject = service.map_or(unit.name.as_str(), |it| it.name.as_str());
            // A job is retried, and fails in the end.
            if before.get(&key).is_some_and(|it| *it < unit.restarts)
                && service.is_none_or(|it| !it.job)
                && !is_excused(subject)
            {
                let times = self.times.entry(subject.to_owned()).or_default();
                times.extend(times.back().is_none_or(|it| it + MIN_INTERVAL_S <= now_s).then_some(now_s));
            }
            self.restarts.insert(key, unit.restarts);
        }
        self.times.retain(|_, times| {
            times.retain(|it| it + WINDOW_S > now_s);
            !times.is_empty()
        });
    }

    /// The subjects that have crashed repeatedly, and recently.
    pub fn findings(&self, now_s: u64) -> impl Iterator<Item = Finding> {
        let is_crashing = move |times: &VecDeque<u64>| {
            times.len() >= MIN_CRASHES && times.back().is_some_and(|it| it + WINDOW_S / 2 > now_s)
        };
        self.times.iter().filter(move |it| is_crashing(it.1)).map(|(name, times)| Finding {
            severity: Severity::Error,
            kind: CRASHES,
            cause: format!("{name} has crashed {} times in {} minutes", times.len(), WINDOW_S / 60),
            remedy: format!("read fleetctl {} {name}", if name.contains('.') { "journal" } else { "logs" }),
            subjects: vec![name.clone()],
        })
    }
}
