//! A cluster in virtual time. Each step of the leader, an agent or a process is a separate event.

use std::collections::BTreeMap;

use proa_fleet_model::agent::{self, Action, ActiveState, Have, LoadState};
use proa_fleet_model::api::ApiError;
use proa_fleet_model::engine::{self, Policy, View};
use proa_fleet_model::registry::{Key, Millis, Revision};
use proa_fleet_model::service::commands::{self, Outcome};
use proa_fleet_model::service::container::{Container, MountSource};
use proa_fleet_model::service::records::SecretRecord;
use proa_fleet_model::service::release::Request;
use proa_fleet_model::service::release::rollback::{Rollback, Target};
use proa_fleet_model::service::spec::{Definition, Spec, Stack, Volume, Workload};
use proa_fleet_model::service::status::{self, ServiceStatus};
use proa_fleet_model::service::submit::{self, Options, Report, Submission};
use proa_fleet_model::service::{container_unit, name::Name, observation::parse_status, plan, start_order};
use proa_fleet_model::txn::{Op, Txn};
use proa_fleet_model::unit_file::UnitFile;
use proa_fleet_model::unit_name::UnitName;

use crate::store::{Store, machine, machine_key};

/// A unit on a machine. Its image's name decides how it behaves.
#[derive(Clone, Debug)]
pub struct Process {
    have: Have,
    /// The subcommand of `fleet-container`.
    pub command: String,
    pub image: String,
    restarts: u32,
    is_job: bool,
    /// The data that it writes or removes.
    pub sources: Vec<String>,
    pub has_container: bool,
    /// The reason why its machine withholds that data.
    pub waiting: Option<String>,
}

impl Process {
    pub fn is_running(&self) -> bool {
        self.command == "run" && !matches!(self.have.active, ActiveState::Inactive | ActiveState::Failed)
    }

    pub fn is_healthy(&self) -> bool {
        self.have.sub == "running"
    }

    pub fn is_starting(&self) -> bool {
        self.have.sub == "start"
    }

    fn set(&mut self, active: ActiveState, sub: &str) {
        self.has_container = sub == "running" || (self.has_container && sub == "stop");
        (self.have.active, self.have.sub) = (active, sub.to_owned());
    }
}

#[derive(Clone)]
pub struct Simulation {
    pub store: Store,
    pub machines: BTreeMap<u128, BTreeMap<UnitName, Process>>,
    /// The machines on which every container crashes.
    pub faulty: Vec<u128>,
    /// The machine whose replicas pass a readiness check.
    pub primary: Option<u128>,
    /// The digest that tags resolve to; 0 if the registry is down.
    pub digest: u32,
    /// The digests with which the image `app` crashes, unless it is a job.
    pub broken: Vec<u32>,
    /// Whether all machines have Proa 0.3.
    pub has_releases: bool,
    pub term: Revision,
    pub engine: engine::Memory,
    pub planner: plan::Memory,
    pub now: Millis,
}

pub fn named(name: &str) -> Name {
    name.parse().unwrap()
}

pub fn service(image: &str, replicas: u32, edit: impl FnOnce(&mut Spec)) -> Definition {
    let container = Container { image: image.to_owned(), ..Container::default() };
    let mut spec = Spec { workload: Workload::Container(Box::new(container)), ..Spec::default() };
    edit(&mut spec);
    Definition {
        replicas: Some(replicas),
        spec,
        confidential: Default::default(),
        backup: Default::default(),
        auto_update: None,
    }
}

pub fn volume(source: &str) -> Volume {
    Volume { source: source.to_owned(), read_only: false, owned: true }
}

pub fn web(image: &str, replicas: u32) -> (&'static str, Definition) {
    ("s-web", service(image, replicas, |_| {}))
}

pub fn database(image: &str) -> (&'static str, Definition) {
    ("s-db", service(image, 1, |spec| spec.volumes = [volume("s_data")].into()))
}

impl Simulation {
    pub fn new(count: u128) -> Self {
        let mut store = Store::default();
        (1..=count).for_each(|number| store.add_machine(number, &[]));
        let machines = (1..=count).map(|number| (number, BTreeMap::new())).collect();
        let (term, (engine, planner, now)) = (store.elect(), Default::default());
        Self {
            store,
            machines,
            faulty: Vec::new(),
            primary: None,
            digest: 1,
            broken: Vec::new(),
            has_releases: true,
            term,
            engine,
            planner,
            now,
        }
    }

    pub fn apply(&mut self, outcome: Outcome) -> Result<Report, ApiError> {
        let (txns, report) = outcome?;
        txns.iter().for_each(|txn| assert!(self.store.commit(txn)));
        Ok(report)
    }

    pub fn request(&self) -> Request {
        Request {
            read_at: self.store.revision(),
            now_unix_s: self.now.0 / 1000,
            user: "ci".into(),
            is_recorded: self.has_releases,
        }
    }

    pub fn rollback(&self, target: Target<'_>) -> Outcome {
        Rollback::choose(self.store.cluster.catalog(), target)?.plan(&self.request(), &BTreeMap::new())
    }

    /// The default rollback of one service.
    pub fn rollback_of(&self, service: &str) -> Outcome {
        self.rollback(Target::Service(&named(service), None))
    }

    pub fn set_secret(&mut self, id: &str) {
        let envelope = Op::Put { key: format!("/proa/fleet/envelopes/{id}"), value: Vec::new(), lease: None };
        let record = SecretRecord { id: named(id), updated_unix_s: 0, certificate: None };
        self.apply(Ok(commands::set_secret(&self.store.cluster, &named("token"), &record, envelope)))
            .unwrap();
    }

    pub fn submit(&mut self, services: &[(&str, Definition)], options: Options) -> Result<Report, ApiError> {
        let name = named(services[0].0.split('-').next().unwrap());
        let services = services.iter().map(|(name, definition)| (named(name), definition.clone())).collect();
        let submission = Submission { stack: Stack { name, services }, options };
        submit::validate(&submission.stack)?;
        self.apply(submit::submit(
            self.store.cluster.catalog(),
            &self.request(),
            &submission,
            &BTreeMap::new(),
        ))
    }

    pub fn up(&mut self, services: &[(&str, Definition)]) {
        self.submit(services, Options::default()).unwrap();
    }

    pub fn deploy(&mut self, services: &[(&str, Definition)]) {
        self.up(services);
        self.settle();
    }

    pub fn status(&self, name: &str) -> ServiceStatus {
        status::services(&self.store.cluster, 0).into_iter().find(|it| it.name.as_str() == name).unwrap()
    }

    pub fn processes(&self) -> impl Iterator<Item = (u128, &UnitName, &Process)> {
        self.machines
            .iter()
            .flat_map(|(number, units)| units.iter().map(move |(unit, it)| (*number, unit, it)))
    }

    /// `1:a 2:a`: the machine and image of each healthy process.
    pub fn healthy(&self) -> String {
        let healthy = self.processes().filter(|(.., process)| process.is_healthy());
        let words =
            healthy.map(|(number, _, it)| format!("{number}:{}", it.image.split('@').next().unwrap()));
        words.collect::<Vec<_>>().join(" ")
    }

    pub fn is_connected(&self, number: u128) -> bool {
        self.store.cluster.machines().contains_key(&machine(number))
    }

    /// The machine's lease expires. Its processes keep running.
    pub fn partition(&mut self, number: u128) {
        self.store.delete(&machine_key(number));
        for unit in self.store.cluster.states().keys().cloned().collect::<Vec<_>>() {
            self.store.delete(&Key::State(unit, machine(number)).to_string());
        }
    }

    /// Its processes and unit files are lost. Its reported states are not.
    pub fn reboot(&mut self, number: u128) {
        self.machines.insert(number, BTreeMap::new());
    }

    pub fn crash_leader(&mut self) {
        (self.engine, self.planner) = Default::default();
    }

    pub fn pass_time(&mut self, ms: u64) {
        self.now.0 += ms;
    }

    pub fn schedule(&mut self) {
        let plan = engine::plan(&self.store.cluster, &self.engine, &Policy::default(), View::Fresh, self.now);
        self.engine = plan.memory;
        engine::commit(self.term, &plan.decisions).iter().for_each(|txn| assert!(self.store.commit(txn)));
    }

    pub fn steps(&mut self) -> Vec<plan::Step> {
        let cluster = &self.store.cluster;
        let is_lost = |id| self.engine.lost_since(id).is_some() && !cluster.machines().contains_key(&id);
        plan::plan(cluster, &mut self.planner, &is_lost, self.term, self.now).steps
    }

    pub fn plan(&mut self) {
        for step in self.steps() {
            self.store.commit(&step.txn);
        }
    }

    /// One pass of an agent: it reports what it sees, and then acts.
    pub fn agent(&mut self, number: u128) {
        if !self.is_connected(number) {
            return;
        }
        let desired = engine::wants(&self.store.cluster, machine(number));
        self.report(number, &desired);
        let units = self.machines.get_mut(&number).unwrap();
        let observed = units.iter().map(|(unit, process)| (unit.clone(), process.have.clone())).collect();
        for (action, _) in agent::plan(&desired, &observed) {
            match (&action, action.unit().and_then(|unit| units.get_mut(unit))) {
                (Action::Write(unit, hash), _) => {
                    units.insert(unit.clone(), installed(self.store.cluster.body(*hash).unwrap()));
                }
                (Action::Remove(unit), _) => drop(units.remove(unit)),
                (Action::Stop(_), Some(process)) => process.set(ActiveState::Busy, "stop"),
                (Action::Forget(_), Some(process)) => process.have.launched = None,
                (Action::Start(_, launched), _)
                    if self
                        .store
                        .cluster
                        .body(launched.hash)
                        .is_some_and(|it| start_order::awaits_orphan(it, &desired, &observed)) => {}
                (Action::Start(_, launched), Some(process)) => {
                    process.have.launched = Some(*launched);
                    process.set(ActiveState::Activating, "start");
                }
                (Action::Adopt(_, launched), Some(process)) => process.have.launched = Some(*launched),
                (Action::Reload | Action::ResetFailed(_), _) => {}
                (other, _) => panic!("unexpected {other:?}"),
            }
        }
    }

    fn report(&mut self, number: u128, desired: &agent::Desired) {
        let (id, units) = (machine(number), &self.machines[&number]);
        for unit in self.store.cluster.states().keys().chain(units.keys()).cloned().collect::<Vec<_>>() {
            let state = units.get(&unit).and_then(|process| {
                let active = format!("{:?}", process.have.active).to_lowercase();
                let mut state =
                    agent::report(&process.have, desired.get(&unit), "loaded", &active, Millis(0), None)?;
                state.detail.restarts = process.restarts;
                state.detail.readiness = self.primary.map(|it| it == number);
                if process.command == "pull" && process.image != "unreported" {
                    let volumes =
                        if process.image.starts_with("volume") { r#" with volumes ["/var/db"]"# } else { "" };
                    let pulled = parse_status(
                        &format!("pulled {}@{}{volumes}", process.image, self.digest).replace("@0", ""),
                    );
                    (state.detail.status, state.detail.image_volumes) = (pulled.status, pulled.image_volumes);
                } else if let Some(reason) = &process.waiting {
                    state.detail.status = format!("waiting: {reason}");
                } else if process.image.starts_with("unhealthy") {
                    state.detail.status = "unhealthy".to_owned();
                }
                Some(state)
            });
            if state.as_ref() != self.store.cluster.states().get(&unit).and_then(|on| on.get(&id)) {
                let key = Key::State(unit, id).to_string();
                self.store.commit(&Txn::default());
                match state {
                    Some(state) => self.store.put(&key, &serde_json::to_vec(&state).unwrap()),
                    None => self.store.delete(&key),
                }
            }
        }
    }

    /// The processes that are starting or stopping.
    pub fn busy(&self) -> Vec<(u128, UnitName)> {
        let busy = self.processes().filter(|(.., it)| matches!(it.have.sub.as_str(), "start" | "stop"));
        busy.map(|(number, unit, _)| (number, unit.clone())).collect()
    }

    /// Completes a start or a stop.
    pub fn complete(&mut self, number: u128, unit: &UnitName) {
        let is_member =
            |it: &Process| it.image.starts_with("quorum") && (it.is_healthy() || it.is_starting());
        let members = self.processes().filter(|(.., it)| it.is_running() && is_member(it)).count();
        let process = self.machines.get_mut(&number).unwrap().get_mut(unit).unwrap();
        let is_broken = self.broken.iter().any(|it| process.image == format!("app@{it}"));
        match (process.command.as_str(), process.image.split('@').next().unwrap()) {
            _ if process.have.sub == "stop" => process.set(ActiveState::Inactive, "dead"),
            (_, "missing") => process.set(ActiveState::Failed, "failed"),
            ("pull" | "remove-volume", _) | (_, "exits") => process.set(ActiveState::Active, "exited"),
            (_, "app") if process.is_job => process.set(ActiveState::Active, "exited"),
            (_, "hangs" | "unhealthy") => {}
            (_, image) if image == "crashes" || is_broken || self.faulty.contains(&number) => {
                process.restarts = 5;
                process.set(ActiveState::Activating, "auto-restart");
            }
            (_, image) if image.starts_with("quorum") && members < 2 => {}
            _ => process.set(ActiveState::Active, "running"),
        }
    }

    /// One second in which everybody takes a step.
    pub fn tick(&mut self) {
        self.pass_time(1000);
        self.schedule();
        self.plan();
        self.busy().into_iter().for_each(|(number, unit)| self.complete(number, &unit));
        (1..=self.machines.len() as u128).for_each(|number| self.agent(number));
    }

    /// Runs until nothing has been written for 12 s, and calls `check` after each second.
    pub fn settle_checking(&mut self, mut check: impl FnMut(&Self)) {
        let mut quiet = 0;
        for _ in 0..2000 {
            let before = self.store.revision();
            self.tick();
            check(self);
            quiet = if self.store.revision() == before { quiet + 1 } else { 0 };
            if quiet == 12 {
                return;
            }
        }
        panic!("no convergence: {:#?}", status::services(&self.store.cluster, 0));
    }

    pub fn settle(&mut self) {
        self.settle_checking(|_| {});
    }
}

fn installed(file: &UnitFile) -> Process {
    let command =
        file.values("Service", "ExecStart").next().unwrap().split(' ').nth(1).unwrap_or("run").to_owned();
    let instance = container_unit::instance(file).ok();
    let (is_job, container) = (instance.as_ref().is_some_and(|it| it.job), instance.map(|it| it.container));
    let mounts = container.iter().flat_map(|it| &it.mounts).filter(|it| it.options.is_empty());
    let sources = mounts.filter_map(|it| match &it.source {
        MountSource::Volume { name: source, .. } | MountSource::Host { path: source, .. } => {
            Some(source.clone())
        }
        MountSource::Shipped(_) | MountSource::Secret(..) => None,
    });
    let sources = if command == "remove-volume" {
        vec![container_unit::volume(file).unwrap()]
    } else {
        sources.collect()
    };
    let image = container.map_or("unit".to_owned(), |it| it.image);
    let (hash, load, active) = (Some(file.hash()), LoadState::Loaded, ActiveState::Inactive);
    let have = Have { hash, load, active, sub: "dead".to_owned(), stale: false, launched: None };
    Process { have, command, image, restarts: 0, is_job, sources, has_container: false, waiting: None }
}
