//! What was asked for last is what runs: every order of commands, looks of the machine and ends of a slow
//! stop, through the transactions, the engine and the agent.

use proa_fleet_model::agent::{Action, ActiveState, Observed, plan, report};
use proa_fleet_model::api::{Existing, Put, Unit, is_dead, judge_put, judge_restart};
use proa_fleet_model::engine::{self, Memory, Policy, View, commit, wants};
use proa_fleet_model::registry::{LeaseId, Millis, Revision};
use proa_fleet_model::txn::{destroy_unit, report_states};

use crate::agent::perform;
use crate::store::{Store, machine, name, unit_file};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Start,
    Stop,
    Restart,
    Destroy,
    /// The engine decides, and the machine does what it can at that moment.
    Look,
    /// What was stopping has ended.
    End,
}

const STEPS: [Step; 6] = [Step::Start, Step::Stop, Step::Restart, Step::Destroy, Step::Look, Step::End];
/// Steps in one order.
const LENGTH: u32 = 6;

#[derive(Clone)]
struct World {
    store: Store,
    leader: Revision,
    observed: Observed,
    now: u32,
    /// When the process that runs, or still stops, was started.
    started: Option<u32>,
    /// Whether it should run, and since when at the earliest.
    wanted: Option<u32>,
}

impl World {
    fn new() -> Self {
        let mut store = Store::default();
        store.add_machine(1, &[]);
        let leader = store.elect();
        Self { store, leader, observed: Observed::new(), now: 0, started: None, wanted: None }
    }

    fn existing(&self) -> Existing {
        let unit = self.store.cluster.known_unit(&name("a"));
        let states = self.store.cluster.states().get(&name("a")).into_iter().flat_map(|on| on.values());
        let is_dead = unit.is_some_and(|unit| is_dead(&unit, states));
        Existing { unit, read_at: self.store.revision(), is_dead }
    }

    fn put(&mut self, desired: &str) {
        let body = Unit {
            options: unit_file("").options().to_vec(),
            desired_state: desired.to_owned(),
            ..Unit::default()
        };
        match judge_put("a.service", &body, self.existing()).unwrap() {
            Put::Created(txn) | Put::Changed(txn) => assert!(self.store.commit(&txn)),
            Put::Unchanged => {}
        }
    }

    fn step(&mut self, step: Step) {
        self.now += 1;
        let unit = self.existing().unit;
        match (step, unit) {
            (Step::Start, _) => {
                self.put("launched");
                self.wanted = self.wanted.or(Some(self.now));
            }
            (Step::Stop, Some(_)) => {
                self.put("loaded");
                self.wanted = None;
            }
            (Step::Restart, Some(_)) => {
                if let Ok(txn) = judge_restart(&name("a"), unit) {
                    assert!(self.store.commit(&txn));
                    self.wanted = Some(self.now);
                }
            }
            (Step::Destroy, Some(unit)) => {
                assert!(self.store.commit(&destroy_unit(&name("a"), unit)));
                self.wanted = None;
            }
            (Step::Stop | Step::Restart | Step::Destroy, None) => {}
            (Step::Look, _) => self.look(),
            (Step::End, _) => {
                for have in self.observed.values_mut().filter(|have| have.active == ActiveState::Busy) {
                    have.active = ActiveState::Inactive;
                    self.started = None;
                }
            }
        }
    }

    fn look(&mut self) {
        let cluster = &self.store.cluster;
        let decided = engine::plan(cluster, &Memory::default(), &Policy::default(), View::Fresh, Millis(0));
        for txn in commit(self.leader, &decided.decisions) {
            assert!(self.store.commit(&txn));
        }
        let desired = wants(&self.store.cluster, machine(1));
        for (action, _) in plan(&desired, &self.observed) {
            match &action {
                Action::Stop(unit) => self.observed.get_mut(unit).unwrap().active = ActiveState::Busy,
                Action::Start(..) => {
                    assert_eq!(self.started, None, "one runs while another starts");
                    self.started = Some(self.now);
                    perform(&action, &mut self.observed);
                }
                _ => perform(&action, &mut self.observed),
            }
        }
        let state = self.observed.get(&name("a")).and_then(|have| {
            let word = match have.active {
                ActiveState::Active => "active",
                ActiveState::Busy => "deactivating",
                _ => "inactive",
            };
            report(have, desired.get(&name("a")), "loaded", word, Millis(0), None)
        });
        for txn in
            report_states(machine(1), LeaseId(1), self.store.announced_at(1), [(&name("a"), state.as_ref())])
        {
            assert!(self.store.commit(&txn));
        }
    }

    fn is_right(&self) -> bool {
        match (self.wanted, self.started) {
            (None, None) => true,
            (Some(earliest), Some(started)) => started >= earliest,
            _ => false,
        }
    }
}

/// Goes on from `world` by every order of `left` more steps; how many there were.
fn walk(world: &World, taken: &mut Vec<Step>, left: u32) -> usize {
    if left == 0 {
        let mut world = world.clone();
        for _ in 0..6 {
            world.step(Step::End);
            world.step(Step::Look);
        }
        assert!(world.is_right(), "wanted {:?}, started {:?} after {taken:?}", world.wanted, world.started);
        return 1;
    }
    let last = taken.last().copied();
    STEPS
        .into_iter()
        // Nothing has changed since the same step before.
        .filter(|step| (*step, last) != (Step::End, Some(Step::End)))
        .map(|step| {
            let mut next = world.clone();
            next.step(step);
            taken.push(step);
            let count = walk(&next, taken, left - 1);
            taken.pop();
            count
        })
        .sum()
}

#[test]
fn what_was_asked_for_last_is_what_runs() {
    let count = walk(&World::new(), &mut Vec::new(), LENGTH);
    assert!(count > 30_000, "{count} orders");
}
