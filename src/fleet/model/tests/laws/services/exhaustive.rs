//! The planner's invariants, for every small cluster, change and fault, with the fault after every step.

use std::{collections::BTreeSet, ops::RangeInclusive};

use proa_fleet_model::service::commands::{self, Volumes};
use proa_fleet_model::service::status::State;

use super::simulation::{Simulation, database, named, service, web};

/// Rounds that a fault lasts. A round is 2 s, so a long fault gets the machine declared dead.
const FAULT_ROUNDS: [usize; 2] = [1, 12];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    StartFirst(u32),
    StopFirst(u32),
    Database,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Change {
    Update(&'static str),
    Drain,
    Recreate,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    None,
    LeaderCrash,
    /// The agent hangs, so its reports are stale.
    AgentHang(u128),
    /// Starts and stops take long.
    Slow(u128),
    Partition(u128),
    PowerCut(u128),
}

#[derive(Clone)]
struct Run {
    world: Simulation,
    kind: Kind,
    change: Change,
    /// The index of the next step.
    step: usize,
    /// The fault, and the step at which it ends.
    fault: (Fault, usize),
    bad_replicas: BTreeSet<String>,
}

impl Run {
    fn begin(machines: u128, kind: Kind, change: Change) -> Self {
        let world = Simulation::new(machines);
        let mut run =
            Self { world, kind, change, step: 0, fault: (Fault::None, 0), bad_replicas: BTreeSet::new() };
        run.up("old");
        run.world.settle();
        match change {
            Change::Update(image) => run.up(image),
            Change::Drain => run.world.store.cordon(1, true),
            Change::Recreate => {
                run.world
                    .apply(commands::down(run.world.store.cluster.catalog(), &named("s"), Volumes::Keep))
                    .unwrap();
            }
        }
        run
    }

    fn up(&mut self, image: &str) {
        self.world.up(&[match self.kind {
            Kind::StartFirst(count) => web(image, count),
            Kind::StopFirst(count) => ("s-web", service(image, count, |spec| spec.update.stop_first = true)),
            Kind::Database => database(image),
        }]);
    }

    fn round_length(&self) -> usize {
        2 + 2 * self.world.machines.len()
    }

    fn inject(&mut self, fault: Fault, rounds: usize) {
        self.fault = (fault, self.step + rounds * self.round_length());
        match fault {
            Fault::LeaderCrash => self.world.crash_leader(),
            Fault::Partition(number) => self.world.partition(number),
            Fault::PowerCut(number) => {
                self.world.reboot(number);
                self.world.partition(number);
            }
            Fault::None | Fault::AgentHang(_) | Fault::Slow(_) => {}
        }
    }

    /// Takes one step and checks the invariants. Returns whether it changed anything.
    fn advance(&mut self) -> bool {
        let before = (self.world.store.revision(), self.world.busy());
        let (fault, end) = self.fault;
        if let (Fault::Partition(number) | Fault::PowerCut(number), true) = (fault, self.step == end) {
            self.world.store.add_machine(number, &[]);
        }
        if self.world.store.cluster.catalog().services.is_empty() {
            self.up("new");
        }
        let (index, active) =
            (self.step % self.round_length(), if self.step < end { fault } else { Fault::None });
        let number = index as u128 / 2;
        match index {
            0 => {
                self.world.pass_time(2000);
                self.world.plan();
            }
            1 => self.world.schedule(),
            _ if index % 2 == 0 && active != Fault::AgentHang(number) => self.world.agent(number),
            _ if index % 2 == 1 && active != Fault::Slow(number) => {
                // The newest first: an old replica is slow to stop.
                let busy = self.world.busy().into_iter().rfind(|(at, _)| *at == number);
                busy.inspect(|(_, unit)| self.world.complete(number, unit));
            }
            _ => {}
        }
        self.step += 1;
        self.check();
        before != (self.world.store.revision(), self.world.busy())
    }

    fn check(&mut self) {
        let running: Vec<_> = self.world.processes().filter(|(.., it)| it.is_running()).collect();
        let healthy = running.iter().filter(|(.., it)| it.is_healthy()).count() as u32;
        let loses_machine = matches!(self.fault.0, Fault::PowerCut(_) | Fault::Partition(_));
        let bad = running.iter().filter(|(.., it)| it.image.starts_with("crashes"));
        self.bad_replicas.extend(bad.map(|(_, unit, _)| unit.to_string()));
        // Nobody knows how the replica on a lost machine fared, so another one is tried.
        assert!(self.bad_replicas.len() <= 1 + usize::from(loses_machine), "bad version spread: {self}");
        // The replicas of a lost machine are gone, or are stopped when it returns.
        let lost = |count: u32| if loses_machine { count.div_ceil(self.usable_machines()) } else { 0 };
        match self.kind {
            Kind::StartFirst(count) => assert!(healthy + lost(count) >= count, "too few healthy: {self}"),
            Kind::StopFirst(count) => assert!(healthy + lost(count) + 1 >= count, "too few healthy: {self}"),
            Kind::Database => {
                assert!(running.len() <= 1, "two writers: {self}");
                assert!(running.iter().all(|(number, ..)| *number == 1), "started without its data: {self}");
            }
        }
    }

    fn usable_machines(&self) -> u32 {
        self.world.machines.len() as u32 - u32::from(self.change == Change::Drain)
    }

    /// Runs until nothing has changed for four rounds, and calls `branch` after each effective step.
    fn finish(mut self, mut branch: impl FnMut(&Self)) {
        let mut last_change = self.step;
        while self.step < last_change.max(self.fault.1) + 4 * self.round_length() {
            // Once everything is quiet, only a timer can cause another step.
            if self.step == last_change.max(self.fault.1) + 2 * self.round_length() {
                self.world.pass_time(10_000);
            }
            assert!(self.step < 5000, "no convergence: {self}");
            if self.advance() {
                last_change = self.step;
                branch(&self);
            }
        }
        let status = self.world.status(if self.kind == Kind::Database { "s-db" } else { "s-web" });
        let image =
            if matches!(self.change, Change::Update("new") | Change::Recreate) { "new@1" } else { "old@1" };
        assert_eq!(status.state, State::Running, "{self}");
        assert_eq!(self.world.processes().count() as u32, status.desired, "{self}");
        assert!(self.world.processes().all(|(.., it)| it.is_healthy() && it.image == image), "{self}");
        let most = self.world.machines.values().map(|units| units.len() as u32).max();
        assert_eq!(most, Some(status.desired.div_ceil(self.usable_machines())), "uneven: {self}");
        let is_drained = self.change == Change::Drain && self.kind != Kind::Database;
        assert!(!is_drained || self.world.machines[&1].is_empty(), "{self}");
    }
}

impl std::fmt::Display for Run {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { world, kind, change, step, fault, .. } = self;
        let catalog = world.store.cluster.catalog();
        write!(
            f,
            "{kind:?} {change:?} {fault:?} at step {step}\n{:?}\n{:?}\n{:?}",
            world.machines, catalog.services, catalog.replicas
        )
    }
}

fn explore(sizes: RangeInclusive<u128>, kinds: &[Kind]) {
    let mut runs = 0;
    for machines in sizes {
        let of_machines = (1..=machines).flat_map(|number| {
            [Fault::AgentHang(number), Fault::Slow(number), Fault::Partition(number), Fault::PowerCut(number)]
        });
        let faults: Vec<_> = of_machines
            .flat_map(|it| FAULT_ROUNDS.map(|rounds| (it, rounds)))
            .chain([(Fault::LeaderCrash, 0)])
            .collect();
        let cases = kinds.iter().flat_map(|kind| changes(*kind).map(move |change| (*kind, change)));
        for (kind, change) in cases.filter(|(_, change)| machines > 1 || *change != Change::Drain) {
            Run::begin(machines, kind, change).finish(|run| {
                for (fault, rounds) in &faults {
                    let mut faulty = run.clone();
                    faulty.inject(*fault, *rounds);
                    faulty.finish(|_| {});
                    runs += 1;
                }
            });
        }
    }
    assert!(runs > 500, "only {runs} runs");
}

fn changes(kind: Kind) -> impl Iterator<Item = Change> {
    let updates = ["new", "crashes", "missing"].map(Change::Update).into_iter();
    updates.chain([Change::Drain]).chain((kind == Kind::Database).then_some(Change::Recreate))
}

#[test]
fn start_first_never_has_fewer_healthy_replicas_and_converges() {
    explore(2..=2, &[Kind::StartFirst(2)]);
}

#[test]
fn stop_first_lacks_at_most_one_replica_and_converges() {
    explore(2..=2, &[Kind::StopFirst(2)]);
}

#[test]
fn a_volume_never_has_two_writers_and_its_service_converges() {
    explore(2..=2, &[Kind::Database]);
}

#[test]
#[ignore = "takes several minutes"]
fn the_invariants_hold_for_up_to_three_machines_and_three_replicas() {
    let stateless = (1..=3).flat_map(|count| [Kind::StartFirst(count), Kind::StopFirst(count)]);
    explore(1..=3, &stateless.chain([Kind::Database]).collect::<Vec<_>>());
}
