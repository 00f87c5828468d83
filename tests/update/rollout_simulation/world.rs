//! One OS rollout in virtual time, from the release's publication until the last machine is healthy.
//!
//! The decisions of omahad and locksmithd and all polling intervals are the production code. The store, fleet
//! and the machines are models. A write follows its read after a delay, so compare-and-swaps can fail.

#[path = "scheduler.rs"]
mod scheduler;

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{DefaultHasher, Hasher as _};
use std::time::Duration;

use proa_update_model::omaha::{self, AppRequest, EventResult, EventType, UpdateCheck};
use proa_update_model::poll;
use proa_update_model::reboot::concurrency::Progress;
use proa_update_model::reboot::gate::{self, Drain, Limits, Sight, Step, Why};
use proa_update_model::reboot::lease::Record;
use proa_update_model::reboot::pacing::{self, Pacing};
use proa_update_model::reboot::{lease::Phase, quorum::Voter, semaphore::Semaphore, window};
use proa_update_model::rollout::{self, Group, Records, Target, Visit};
use scheduler::Scheduler;

const DOWNLOAD: Duration = Duration::from_secs(30);
const REBOOT: Duration = Duration::from_secs(90);
/// The default of `update.good-after`.
const HEALTH_CHECK: Duration = Duration::from_secs(45);
const WRITE_DELAY: Duration = Duration::from_millis(100);
const SCHEDULER_INTERVAL: Duration = Duration::from_secs(2);
/// The simulation ends when no machine has rebooted for this long.
const STALL_MS: u64 = 3_600_000;
/// The defaults of locksmithd.
const LIMITS: Limits = Limits { drain_s: 600, is_drain_explicit: false, held_s: 3600, foreign_s: 86_400 };
/// The first machines are the store's members, with IDs from 1.
const MEMBERS: usize = 3;
const OLD: &str = "1.0.0";
const NEW: &str = "2.0.0";

pub struct Scenario {
    pub machines: usize,
    /// The lock's maximum; 1 is the default, which scales.
    pub max: usize,
    /// Whether all machines wait for the lock from the start, as when a reboot window opens.
    pub is_staged: bool,
    /// Whether machines come back from their reboot.
    pub boots: bool,
}

impl Scenario {
    /// A good release and the default settings.
    pub fn new(machines: usize) -> Self {
        Self { machines, max: 1, is_staged: false, boots: true }
    }
}

#[derive(Default)]
pub struct Report {
    pub duration_s: u64,
    pub rebooted: usize,
    pub max_holders: usize,
    /// The rounds of all locksmithd, including those of machines with nothing to do.
    rounds: u64,
    update_requests: u64,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (minutes, holders) = (self.duration_s.div_ceil(60), self.max_holders);
        let [rounds, requests] =
            [self.rounds, self.update_requests].map(|it| it as f64 / self.duration_s as f64);
        write!(
            f,
            "{minutes} min, up to {holders} at once, {rounds:.0} lock polls/s, {requests:.1} update requests/s"
        )
    }
}

#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Stage {
    Old,
    Staged,
    Booted,
    Healthy,
}

/// The revisions that guard writes.
#[derive(Clone, Copy, Default)]
struct Revisions {
    lock: u64,
    turn: u64,
}

enum Event {
    Schedule,
    Poll,
    Reach(Stage),
    Round,
    Write(Box<Step>, Revisions),
}

/// An event's time in milliseconds, and its serial number.
type Due = (u64, u64);

struct Machine {
    stage: Stage,
    pacing: Pacing,
    next_round: Due,
    drained_at_ms: u64,
}

struct World<'a> {
    scenario: &'a Scenario,
    now_ms: u64,
    serial: u64,
    queue: BTreeMap<Due, (usize, Event)>,
    machines: Vec<Machine>,
    fleet: Scheduler,
    omaha: Records,
    lock: Semaphore,
    records: BTreeMap<String, Record>,
    progress: Progress,
    revisions: Revisions,
    leader: u64,
    report: Report,
}

/// Runs a rollout until it is complete or stalls.
///
/// # Panics
/// The store loses its quorum, a service loses its last replica, or a good release stalls.
pub fn run(scenario: &Scenario) -> Report {
    let mut world = World::new(scenario);
    world.after(Duration::ZERO, 0, Event::Schedule);
    for machine in 0..scenario.machines {
        let (period, event) = match scenario.is_staged {
            true => (Duration::from_secs(30), Event::Reach(Stage::Staged)),
            false => (poll::next(poll::USUAL, None, world.random()), Event::Poll),
        };
        world.next_round(machine, Duration::from_millis(world.random() % 30_000));
        world.after(Duration::from_millis(world.random() % period.as_millis() as u64), machine, event);
    }
    while world.report.rebooted < scenario.machines || !world.records.is_empty() {
        let ((now_ms, _), (machine, event)) = world.queue.pop_first().expect("the scheduler always runs");
        if now_ms > world.report.duration_s * 1000 + STALL_MS {
            assert!(!scenario.boots, "the rollout has stalled: {:?}", world.records);
            break;
        }
        world.now_ms = now_ms;
        world.handle(machine, event);
    }
    world.report
}

impl<'a> World<'a> {
    fn new(scenario: &'a Scenario) -> Self {
        let machine = |_| Machine {
            stage: Stage::Old,
            pacing: Pacing::new(None),
            next_round: (0, 0),
            drained_at_ms: 0,
        };
        let (group, target) =
            (Group::following("stable"), Some(Target { version: NEW.into(), ..Target::default() }));
        Self {
            scenario,
            now_ms: 0,
            serial: 0,
            queue: BTreeMap::new(),
            machines: (0..scenario.machines).map(machine).collect(),
            fleet: Scheduler::new(scenario.machines),
            omaha: Records { group, target, machines: scenario.machines, ..Records::default() },
            lock: Semaphore::default().set_max(scenario.max as i64).expect("a valid maximum"),
            records: BTreeMap::new(),
            progress: Progress::default(),
            revisions: Revisions::default(),
            leader: 1,
            report: Report::default(),
        }
    }

    /// A number that changes with each new event, and is the same in every run.
    fn random(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        hasher.write_u64(self.serial);
        hasher.finish()
    }

    fn after(&mut self, delay: Duration, machine: usize, event: Event) -> Due {
        self.serial += 1;
        let due = (self.now_ms + delay.as_millis() as u64, self.serial);
        self.queue.insert(due, (machine, event));
        due
    }

    fn next_round(&mut self, machine: usize, delay: Duration) {
        self.queue.remove(&self.machines[machine].next_round);
        self.machines[machine].next_round = self.after(delay, machine, Event::Round);
    }

    fn handle(&mut self, machine: usize, event: Event) {
        match event {
            Event::Schedule => {
                self.fleet.step(self.now_ms);
                self.after(SCHEDULER_INTERVAL, 0, Event::Schedule);
            }
            Event::Poll => self.poll(machine),
            Event::Reach(stage) => self.reach(machine, stage),
            Event::Round => match self.decide(machine) {
                Step::Rest(why) => {
                    let (me, random) = (machine.to_string(), self.random());
                    let pause = self.machines[machine].pacing.pause(&why, &me, self.lock.holders(), random);
                    self.next_round(machine, pause);
                }
                step => _ = self.after(WRITE_DELAY, machine, Event::Write(step.into(), self.revisions)),
            },
            Event::Write(step, _) if *step == Step::Reboot => self.reboot(machine),
            Event::Write(step, read) => self.write(machine, *step, read),
        }
    }

    fn visit(&mut self, machine: usize, app: &AppRequest) -> Option<Result<(), rollout::Refusal>> {
        let visit = Visit { app, address: "", now_unix_s: self.now_ms / 1000 };
        let outcome = rollout::visit(&self.omaha, &visit, &machine.to_string());
        self.omaha.rollout = outcome.rollout;
        self.report.update_requests += 1;
        outcome.offer
    }

    fn poll(&mut self, machine: usize) {
        let update_check = Some(UpdateCheck { target_version_prefix: String::new(), is_staged: false });
        let request = AppRequest { version: OLD.into(), update_check, ..AppRequest::default() };
        match self.visit(machine, &request).expect("the request has a check") {
            Ok(()) => self.after(DOWNLOAD, machine, Event::Reach(Stage::Staged)),
            Err(refusal) => {
                let hint =
                    rollout::retry_after_s(&self.omaha, &refusal).map(|it| Duration::from_secs(it.into()));
                self.after(poll::next(poll::USUAL, hint, self.random()), machine, Event::Poll)
            }
        };
    }

    fn reach(&mut self, machine: usize, stage: Stage) {
        self.machines[machine].stage = stage;
        match stage {
            Stage::Old | Stage::Staged => self.next_round(machine, Duration::ZERO),
            Stage::Booted => {
                self.fleet.down.remove(&machine);
                self.next_round(machine, Duration::ZERO);
                self.after(HEALTH_CHECK, machine, Event::Reach(Stage::Healthy));
            }
            Stage::Healthy => {
                let (kind, result) = (EventType::UPDATE_COMPLETE, EventResult::SUCCESS_REBOOT);
                let events =
                    vec![omaha::Event { kind, result, previous_version: OLD.into(), ..Default::default() }];
                self.visit(machine, &AppRequest { version: NEW.into(), events, ..AppRequest::default() });
                self.report.duration_s = self.now_ms / 1000;
            }
        }
    }

    fn decide(&mut self, machine: usize) -> Step {
        self.report.rounds += 1;
        let Machine { stage, drained_at_ms, .. } = self.machines[machine];
        let running = if stage >= Stage::Booted { NEW } else { OLD };
        let (drain, disruption) =
            if running == OLD { self.fleet.report(machine) } else { (Drain::Absent, Default::default()) };
        let phase = |other: usize| Some(self.records.get(&other.to_string())?.intent.as_ref()?.phase);
        let voters: [Voter; MEMBERS] = std::array::from_fn(|other| Voter {
            id: other as u64 + 1,
            is_healthy: !self.fleet.down.contains(&other),
            is_leaving: other != machine && phase(other) == Some(Phase::Rebooting),
        });
        gate::next(&Sight {
            me: &machine.to_string(),
            by: "locksmithd",
            boot: running,
            running,
            pending: (stage == Stage::Staged).then_some(NEW),
            good: if stage == Stage::Booted { Err(String::new()) } else { Ok(()) },
            window: window::State::Open,
            group: "",
            semaphore: &self.lock,
            concurrency: self.progress.concurrency("", &self.lock, NEW),
            records: &self.records,
            verdicts: &BTreeMap::new(),
            suspects: &[],
            foreign_s: &BTreeMap::new(),
            is_cordoned_by_us: self.fleet.cordoned.contains(&machine),
            drain,
            disruption: &disruption,
            draining_s: (self.now_ms - drained_at_ms) / 1000,
            voters: &voters,
            member: Ok(voters.get(machine).map(|voter| voter.id)),
            leader: Some(self.leader),
            now_unix_s: self.now_ms / 1000,
            limits: LIMITS,
        })
    }

    fn write(&mut self, machine: usize, step: Step, read: Revisions) {
        let me = machine.to_string();
        self.next_round(machine, pacing::STEP);
        match step {
            Step::TakeLock if read.lock != self.revisions.lock => {}
            Step::LetGo(_) if read.lock != self.revisions.lock && self.lock.is_held_by(&me) => {}
            Step::Commit(_) if read.turn != self.revisions.turn => {}
            Step::Claim(intent) | Step::Commit(intent) => {
                self.revisions.turn += u64::from(intent.phase == Phase::Rebooting);
                self.records.insert(me, Record { is_alive: true, intent: Some(intent) });
            }
            Step::TakeLock => self.set_lock(self.lock.join(&me).expect("a new holder")),
            Step::Drain => {
                self.fleet.cordoned.insert(machine);
                self.machines[machine].drained_at_ms = self.now_ms;
            }
            Step::HandOver(to) => self.leader = to,
            Step::LetGo(why) => {
                if let Ok(lock) = self.lock.unlock(&me) {
                    self.set_lock(lock);
                }
                let intent = self.records.remove(&me).and_then(|it| it.intent).filter(|_| why == Why::Back);
                if let Some(progress) = intent.and_then(|intent| self.progress.after_reboot(&intent, NEW)) {
                    self.progress = progress;
                }
                self.fleet.cordoned.remove(&machine);
                self.next_round(machine, Duration::from_secs(30));
            }
            other => panic!("machine {machine}: unexpected {other:?}"),
        }
    }

    fn set_lock(&mut self, lock: Semaphore) {
        self.report.max_holders = self.report.max_holders.max(lock.holders().len());
        self.revisions.lock += 1;
        self.lock = lock;
    }

    fn reboot(&mut self, machine: usize) {
        self.fleet.shut_down(machine);
        assert!(self.fleet.down.range(..MEMBERS).count() <= MEMBERS / 2, "machine {machine} took the quorum");
        self.report.rebooted += 1;
        if self.scenario.boots {
            self.after(REBOOT, machine, Event::Reach(Stage::Booted));
        }
    }
}
