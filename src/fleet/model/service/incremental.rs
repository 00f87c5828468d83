//! The incremental service planner. It plans a service only if one of its inputs has changed.
//!
//! Every service depends on its own records, units and machines. After each plan, it subscribes to the other
//! inputs that it has used.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use proa_base::ids::MachineId;

use super::name::Name;
use super::placement::{MachineIndex, Machines};
use super::plan::{Context, Inputs, Memory, Step, guarded};
use super::records::{CatalogKey, replica_key, unit_name};
use super::spec::{Attribute, Spec};
use super::{balance, is_default, upkeep, volumes};
use crate::cluster::{Cluster, remove_member};
use crate::glob::Glob;
use crate::registry::{Key, Millis, Revision};
use crate::unit_name::UnitName;
use crate::world::Search;

/// An input that several services may share. The variants with a value are queried by range.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    Time(Millis),
    EveryPlan,
    Machines,
    Services,
    Secrets,
    Volumes,
    /// The placement of the units that match.
    Units(Glob),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Services {
    memory: Memory,
    index: MachineIndex,
    dirty: BTreeSet<Name>,
    dirty_machines: BTreeSet<MachineId>,
    subscribers: BTreeMap<Topic, BTreeSet<Name>>,
    subscriptions: BTreeMap<Name, Vec<Topic>>,
    balanced_at: Millis,
    is_upkeep_due: bool,
    /// Whether the last upkeep found a volume that is being deleted.
    is_deleting: bool,
    /// Whether the last upkeep found a volume operation in progress.
    has_operation: bool,
    /// Whether the last upkeep found unreadable records.
    had_garbage: bool,
}

impl Services {
    /// Forgets everything but the timers.
    pub fn reset(&mut self, cluster: &Cluster) {
        let memory = take(&mut self.memory);
        let (dirty, dirty_machines) = (memory.services(cluster), memory.machines(cluster));
        *self = Self { memory, dirty, dirty_machines, is_upkeep_due: true, ..Self::default() };
    }

    pub fn has_work(&self) -> bool {
        !self.dirty.is_empty() || !self.dirty_machines.is_empty() || self.is_upkeep_due
    }

    pub fn wake_at(&self) -> Option<Millis> {
        if let Some(Topic::Time(at)) = self.subscribers.keys().next() { Some(*at) } else { None }
    }

    pub fn invalidate_upkeep(&mut self) {
        self.is_upkeep_due = true;
    }

    /// Marks everything that depends on a key. Call it before and after the key changes.
    pub fn invalidate(&mut self, cluster: &Cluster, key: &Key) {
        self.is_upkeep_due |= self.has_operation;
        match key {
            Key::Unit(unit) | Key::State(unit, _) => {
                self.dirty.extend(
                    replica_key(unit)
                        .map(|key| key.0)
                        .filter(|name| cluster.catalog().services.contains_key(name)),
                );
                self.is_upkeep_due |= upkeep::concerns(cluster, unit);
                if self.subscribers.contains_key(&Topic::EveryPlan) && !cluster.units().contains_key(unit) {
                    self.notify(&Topic::EveryPlan);
                }
            }
            Key::Schedule(machine, unit) => {
                self.index.stale.insert(*machine);
                self.is_upkeep_due |= upkeep::concerns(cluster, unit);
                self.notify_matching(unit);
            }
            Key::Machine(id) | Key::Metadata(id) | Key::Cordon(id) => {
                for id in cluster.judged_by(*id).chain([*id]) {
                    self.dirty_machines.insert(id);
                    let replicas = cluster.catalog().replicas_on.get(&id).into_iter().flatten();
                    self.dirty.extend(replicas.map(|key| key.0.clone()));
                }
                self.notify(&Topic::Machines);
            }
            Key::Catalog(key) => self.invalidate_catalog(cluster, key),
            Key::Body(_) | Key::Pending(_) | Key::Leader => {}
        }
    }

    fn invalidate_catalog(&mut self, cluster: &Cluster, key: &CatalogKey) {
        let catalog = cluster.catalog();
        match key {
            CatalogKey::Service(name) => {
                self.dirty.insert(name.clone());
                self.is_upkeep_due |= catalog
                    .versions_of(name)
                    .any(|(_, it)| volumes::has_data(&it.spec) || !it.spec.store_prefixes.is_empty());
                self.is_upkeep_due |= catalog.services.get(name).is_some_and(|it| {
                    let is_open = catalog.latest_release(&it.stack).is_some_and(|it| it.1.state.is_open());
                    it.removing || (is_open && (!it.is_deploying() || it.failure.is_some()))
                });
                // It may have become readable, or have ceased to be.
                self.is_upkeep_due |= catalog.unreadable.contains(key);
            }
            CatalogKey::Disk(id) => {
                self.dirty.extend(catalog.replicas_on.get(id).into_iter().flatten().map(|key| key.0.clone()));
            }
            CatalogKey::Replica(name, number) => {
                self.dirty.insert(name.clone());
                self.index.stale.extend(catalog.replicas.get(&(name.clone(), *number)).map(|it| it.machine));
                self.index.stale.extend(cluster.machines_of(&unit_name(name, *number)));
            }
            CatalogKey::Version(name, _) => {
                self.dirty.insert(name.clone());
                self.index.stale.extend(catalog.replicas_of(name).map(|(_, it)| it.machine));
            }
            CatalogKey::Release(stack, _) => {
                self.dirty.extend(catalog.services_of(stack).map(|it| it.0.clone()))
            }
            CatalogKey::Volume(_) | CatalogKey::Operation(_) => self.notify(&Topic::Volumes),
            CatalogKey::Secret(_) => self.notify(&Topic::Secrets),
            CatalogKey::Envelope(_)
            | CatalogKey::Timer(_)
            | CatalogKey::Survey
            | CatalogKey::StorePrefixes => {}
            CatalogKey::Grant(_)
            | CatalogKey::Name(..)
            | CatalogKey::Order(_)
            | CatalogKey::Lock(_)
            | CatalogKey::Submissions => return,
        }
        self.is_upkeep_due |=
            self.is_deleting || !matches!(key, CatalogKey::Service(_) | CatalogKey::Replica(..));
    }

    fn notify(&mut self, topic: &Topic) {
        self.dirty.extend(self.subscribers.remove(topic).into_iter().flatten());
    }

    fn notify_matching(&mut self, unit: &UnitName) {
        let topics = self.subscribers.range(Topic::Volumes..).map(|(topic, _)| topic);
        let matching: Vec<Topic> = topics
            .filter(|topic| matches!(topic, Topic::Units(glob) if glob.matches(unit.as_str())))
            .cloned()
            .collect();
        matching.iter().for_each(|topic| self.notify(topic));
    }

    /// Returns the steps, and the number of services that were examined.
    pub fn plan(
        &mut self,
        cluster: &Cluster,
        is_lost: &dyn Fn(MachineId) -> bool,
        term: Revision,
        now: Millis,
    ) -> (Vec<Step>, usize) {
        for id in take(&mut self.dirty_machines) {
            self.memory.observe_machine(cluster, id, now);
            self.index.stale.insert(id);
        }
        while let Some(at) = self.wake_at().filter(|at| *at <= now) {
            self.notify(&Topic::Time(at));
        }
        self.notify(&Topic::EveryPlan);
        let mut steps = self.upkeep(cluster);
        if self.dirty.is_empty() {
            return (guarded(steps, term), 0);
        }
        self.notify(&Topic::Services);
        let machines = Machines::new(cluster, &mut self.index, Search::Pruned);
        let mut context =
            Context { cluster, machines, memory: &mut self.memory, is_lost, now, inputs: Inputs::default() };
        let names = take(&mut self.dirty);
        for name in &names {
            for topic in self.subscriptions.remove(name).unwrap_or_default() {
                remove_member(&mut self.subscribers, &topic, name);
            }
            context.inputs = Inputs::default();
            if let Some(step) = context.plan(name) {
                // The transaction may fail.
                self.dirty.insert(name.clone());
                steps.push(step);
            } else if let Some(topics) = topics(&context, name) {
                for topic in &topics {
                    self.subscribers.entry(topic.clone()).or_default().insert(name.clone());
                }
                self.subscriptions.insert(name.clone(), topics);
            }
        }
        (guarded(steps, term), names.len())
    }

    /// The steps that even out the load, if they are due.
    pub fn balance(&mut self, cluster: &Cluster, term: Revision, now: Millis) -> Vec<Step> {
        if now.0 < self.balanced_at.0 + balance::INTERVAL_MS {
            return Vec::new();
        }
        self.balanced_at = now;
        guarded(balance::steps(cluster, &mut self.memory, now), term)
    }

    fn upkeep(&mut self, cluster: &Cluster) -> Vec<Step> {
        let has_garbage = !cluster.garbage().is_empty();
        if !self.is_upkeep_due && self.had_garbage == has_garbage {
            return Vec::new();
        }
        let steps = upkeep::steps(cluster);
        self.is_upkeep_due = !steps.is_empty();
        self.is_deleting = cluster.catalog().volumes.values().any(|volume| volume.deleting);
        self.has_operation = cluster.catalog().operations.values().any(|it| it.is_active());
        self.had_garbage = has_garbage;
        steps
    }
}

/// The shared inputs of the plan that was just made for a service; `None` if the service does not exist.
fn topics(context: &Context, name: &Name) -> Option<Vec<Topic>> {
    let catalog = context.cluster.catalog();
    let record = catalog.services.get(name)?;
    let specs = || catalog.versions_of(name).map(|(_, version)| &version.spec);
    let any = |has: fn(&Spec) -> bool| specs().any(has);
    let (has_searched, has_volumes) = (context.inputs.has_searched.get(), any(volumes::has_data));
    // Services that share a volume share their constraints too.
    let is_polling = context.inputs.is_polling.get()
        || context.memory.is_backing_off(name, context.now)
        || (has_searched && has_volumes);
    let awaits_volume = has_volumes && record.waiting.is_some();
    let awaits_capacity = has_searched && any(|it| !is_default(&it.placement.reserve));
    let awaits_dependency = record.is_deploying() && any(|it| !it.depends_on.is_empty());
    let conditions = [
        (Topic::EveryPlan, is_polling),
        (Topic::Machines, has_searched || awaits_volume || any(|it| it.global)),
        (Topic::Services, awaits_volume || awaits_capacity || awaits_dependency),
        (Topic::Secrets, any(|it| !it.secrets.is_empty())),
        (Topic::Volumes, has_volumes),
    ];
    let constraints =
        specs().flat_map(|it| &it.placement.constraints).filter(|it| it.attribute == Attribute::Unit);
    let patterns = constraints.flat_map(|it| &it.values).flat_map(|value| Glob::new(value)).map(Topic::Units);
    let topics = conditions.into_iter().filter_map(|(topic, applies)| applies.then_some(topic));
    Some(topics.chain(patterns).chain(context.inputs.wake_at.get().map(Topic::Time)).collect())
}
