//! Each peer's recent record of lost probes and failures, and the [`Standing`] that follows from it.
//!
//! Rotation, the floating IP and the scheduler all use that one verdict. Loss counts only in comparison with the
//! other peers, so loss that all machines share, or that is this machine's own, is held against none of them. A
//! machine therefore learns of its own fault from the others.
//!
//! One probe per round cannot tell bad luck from a bad link in a few seconds. While probes get lost, each monitored
//! machine gets several.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proa_fleet_model::suspicion::Standing;

use crate::{range::Subnet, state::State};

/// The rounds over which loss is counted, 12.8 s.
const WINDOW_ROUNDS: usize = 32;
/// The probes for each monitored machine in a round while some are lost.
const BURST_PROBES: usize = 8;
/// Bursts begin once a machine has lost two probes, and one in this many.
const BURST_ONE_IN: u32 = 25;
/// The lost probes that make a machine lossy: about a tenth of a window of bursts, or half of them for 2.4 s.
const MIN_LOST: u32 = 24;
/// Each probe that the median of the other machines has lost adds this many. Equal links are then five standard
/// deviations from a verdict.
const LOSS_RATIO: u32 = 4;
const ROUNDS_PER_MINUTE: u64 = 150;
/// The time for which a machine stays unreliable after its last fault.
const UNRELIABLE_ROUNDS: u64 = ROUNDS_PER_MINUTE;
/// The time for which it is recovering.
const RECOVERY_ROUNDS: u64 = 3 * ROUNDS_PER_MINUTE;
/// A machine that fails twice within this time is flapping, until it has lasted as long.
const FLAPPING_ROUNDS: u64 = 30 * ROUNDS_PER_MINUTE;
/// The time after a machine's goodbye in which its failure is a planned shutdown.
const SHUTDOWN_ROUNDS: u64 = 2 * ROUNDS_PER_MINUTE;
/// The time for which another machine's verdict counts, 10 s.
const VERDICT_ROUNDS: u64 = 25;
/// The interval at which a monitor in a large cluster tells all machines its verdicts, 4 s.
const BROADCAST_ROUNDS: u64 = 10;

/// The probes of one round.
#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    sent: u32,
    responses: u32,
}

/// The past of one peer. Times are in rounds.
#[derive(Clone, Debug, Default)]
struct Record {
    /// The completed rounds in which it was monitored, oldest first.
    samples: VecDeque<Sample>,
    current: Sample,
    lossy_at: Option<u64>,
    /// The start of its last two failures, the later one first.
    failures: [Option<u64>; 2],
    /// The last round of its last failure.
    down_at: Option<u64>,
    goodbye_at: Option<u64>,
}

impl Record {
    fn lost(&self, counts: impl Fn(&Sample) -> bool) -> u32 {
        self.samples.iter().filter(|it| counts(it)).map(|it| it.sent.saturating_sub(it.responses)).sum()
    }

    fn needs_bursts(&self) -> bool {
        let (lost, sent) = (self.lost(|_| true), self.samples.iter().map(|it| it.sent).sum());
        self.samples.back().is_some_and(|it| it.responses > 0) && lost >= 2 && lost * BURST_ONE_IN >= sent
    }

    fn standing(&self, now: u64) -> Standing {
        let is_within = |time: Option<u64>, rounds| time.is_some_and(|it| now - it < rounds);
        let [last, previous] = self.failures;
        let is_flapping = is_within(last, FLAPPING_ROUNDS)
            && last.zip(previous).is_some_and(|(last, previous)| last - previous < FLAPPING_ROUNDS);
        if is_within(self.lossy_at.max(self.down_at.filter(|_| is_flapping)), UNRELIABLE_ROUNDS) {
            Standing::Unreliable
        } else if is_flapping || is_within(self.lossy_at.max(self.down_at), RECOVERY_ROUNDS) {
            Standing::Recovering
        } else {
            Standing::Stable
        }
    }
}

/// The records of all peers, and the verdicts of other machines.
#[derive(Clone, Debug, Default)]
pub struct Reliability {
    round: u64,
    /// Of the peers that are monitored, or have failed.
    records: BTreeMap<Subnet, Record>,
    /// For each machine, the others that have recently found it unreliable, and when.
    verdicts: BTreeMap<Subnet, BTreeMap<Subnet, u64>>,
}

impl Reliability {
    /// Begins a round in which each of the `monitored` machines gets a probe. Returns the further probes.
    /// `failed` are the machines whose failure is noticed in this round.
    pub fn advance(&mut self, state: &State, monitored: &[Subnet], failed: &[Subnet]) -> Vec<Subnet> {
        self.round += 1;
        let now = self.round;
        self.verdicts.retain(|_, from| {
            from.retain(|_, at| now - *at < VERDICT_ROUNDS);
            !from.is_empty()
        });
        for subnet in failed {
            let record = self.records.entry(*subnet).or_default();
            if record.goodbye_at.take().is_none_or(|at| now - at >= SHUTDOWN_ROUNDS) {
                (record.failures, record.down_at) = ([Some(now), record.failures[0]], Some(now));
            }
        }
        monitored.iter().for_each(|subnet| _ = self.records.entry(*subnet).or_default());
        self.records.retain(|subnet, record| {
            if record.down_at == Some(now - 1) && state.unreachable.contains(subnet) {
                record.down_at = Some(now);
            }
            match std::mem::take(&mut record.current) {
                Sample { sent: 0, .. } => record.samples.clear(),
                sample => record.samples.push_back(sample),
            }
            record.samples.drain(..record.samples.len().saturating_sub(WINDOW_ROUNDS));
            let is_recent = |time: Option<u64>| time.is_some_and(|it| now - it < FLAPPING_ROUNDS);
            let is_known = is_recent(record.lossy_at.max(record.down_at).max(record.goodbye_at));
            state.peers.contains_key(subnet) && (is_known || monitored.contains(subnet))
        });
        self.judge_loss();
        let has_loss = self.records.values().any(Record::needs_bursts);
        let mut further = Vec::new();
        for (subnet, record) in self.records.iter_mut().filter(|(it, _)| monitored.contains(it)) {
            let is_bursting = has_loss && !state.unreachable.contains(subnet);
            let count = if is_bursting { BURST_PROBES } else { 1 };
            record.current.sent = count as u32;
            further.extend(std::iter::repeat_n(*subnet, count - 1));
        }
        further
    }

    fn judge_loss(&mut self) {
        // A round without any response is a failure, not loss. But it does not prove a good link either.
        let suspects = self.records.iter().map(|(subnet, it)| (*subnet, it.lost(|it| it.responses > 0)));
        for (subnet, lost) in Vec::from_iter(suspects.filter(|it| it.1 >= MIN_LOST)) {
            let rounds = self.records[&subnet].samples.len();
            let others =
                self.records.iter().filter(|(other, it)| **other != subnet && it.samples.len() >= rounds);
            let weigh = |it: &Sample| {
                if it.responses == 0 { BURST_PROBES as u32 } else { it.sent.saturating_sub(it.responses) }
            };
            let mut others = Vec::from_iter(others.map(|(_, it)| it.samples.iter().map(weigh).sum::<u32>()));
            others.sort_unstable();
            if others
                .get(others.len().saturating_sub(1) / 2)
                .is_some_and(|median| MIN_LOST + median * LOSS_RATIO <= lost)
            {
                self.records.entry(subnet).or_default().lossy_at = Some(self.round);
            }
        }
    }

    /// The number of times to send each packet of the floating IP's election, so that loss does not look like a
    /// vacancy.
    pub fn copies(&self) -> usize {
        if self.records.values().any(Record::needs_bursts) { BURST_PROBES / 2 } else { 1 }
    }

    /// Records a response to a probe.
    pub fn responded(&mut self, subnet: Subnet) {
        self.records.entry(subnet).and_modify(|it| it.current.responses += 1);
    }

    /// Records that a machine's netd has stopped in an orderly way, as it does at a shutdown.
    pub fn said_goodbye(&mut self, subnet: Subnet) {
        self.records.entry(subnet).or_default().goodbye_at = Some(self.round);
    }

    /// Records the machines that another one finds unreliable.
    pub fn heard(&mut self, sender: Subnet, unreliable: &[Subnet]) {
        for subnet in unreliable {
            self.verdicts.entry(*subnet).or_default().insert(sender, self.round);
        }
    }

    /// This machine's verdicts on the machines that are not stable.
    pub fn standings(&self) -> impl Iterator<Item = (Subnet, Standing)> {
        let all = self.records.iter().map(|(subnet, it)| (*subnet, it.standing(self.round)));
        all.filter(|it| it.1 != Standing::Stable)
    }

    fn found_unreliable(&self) -> impl Iterator<Item = Subnet> {
        self.standings().filter(|it| it.1 == Standing::Unreliable).map(|it| it.0)
    }

    /// The reachable monitored machines that this one finds unreliable, and whether all machines are told in this
    /// round of a large cluster.
    pub fn to_report(&self, state: &State) -> (Vec<Subnet>, bool) {
        let is_watched = |it: &Subnet| self.records[it].current.sent > 0 && !state.unreachable.contains(it);
        (self.found_unreliable().filter(is_watched).collect(), self.round.is_multiple_of(BROADCAST_ROUNDS))
    }

    /// The peers whose replicas get traffic only if a service has no others: those that this machine finds
    /// unreliable, or two others do.
    pub fn avoided(&self, state: &State) -> BTreeSet<Subnet> {
        let reported =
            self.verdicts.iter().filter(|(subnet, from)| from.len() > 1 && **subnet != state.subnet);
        self.found_unreliable().chain(reported.map(|it| *it.0)).collect()
    }

    /// Whether another machine finds this one unreliable.
    pub fn is_blamed(&self, state: &State) -> bool {
        self.verdicts.contains_key(&state.subnet)
    }
}
