//! The choice of a machine for a replica.

use std::collections::BTreeMap;

use proa_base::ids::MachineId;

use super::records::Phase;
use super::spec::{Attribute, Constraint, Placement, Resources};
use crate::cluster::Cluster;
use crate::glob::Glob;
use crate::registry::Host;

/// The reason why a machine cannot take a replica. Of several, the last variant is the one to report.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(super) enum Unfit {
    #[error("no machine runs a release that supports services")]
    Unsupported,
    #[error("no machine meets the constraint {0}")]
    Constraint(String),
    #[error("every eligible machine is cordoned or degraded")]
    Closed,
    #[error("every eligible machine already has the maximum of {0} per machine")]
    Crowded(u32),
    #[error("no eligible machine has {0} unreserved")]
    Resources(String),
    #[error("it has recently failed on every eligible machine, and will be tried again")]
    Failed,
}

/// The machines that can run replicas, with their load including this plan's decisions.
pub(super) struct Machines<'a> {
    cluster: &'a Cluster,
    all: BTreeMap<MachineId, Machine<'a>>,
}

struct Machine<'a> {
    host: &'a Host,
    metadata: BTreeMap<String, String>,
    reserved: Resources,
    units: usize,
}

/// A replica that needs a machine.
pub(super) struct Request<'a> {
    pub placement: &'a Placement,
    /// The constraints of services that share its volumes.
    pub shared: &'a [&'a Constraint],
    /// The only machine to consider. A cordon does not exclude it.
    pub only: Option<MachineId>,
    /// The number of the service's other slots on each machine.
    pub siblings: &'a BTreeMap<MachineId, u32>,
    /// The number of its replicas on each machine, including those that are stopping.
    pub present: &'a BTreeMap<MachineId, u32>,
    /// The machine of the replica that it replaces, which wins ties.
    pub home: Option<MachineId>,
    /// That replica's reservation, if it stops first.
    pub freed: Option<Resources>,
    pub avoided: &'a [MachineId],
}

impl<'a> Machines<'a> {
    pub fn of(cluster: &'a Cluster) -> Self {
        let catalog = cluster.catalog();
        let all = cluster.machines().iter().filter_map(|(&id, record)| {
            let host = record.as_ref()?.host.as_ref()?;
            let scheduled = cluster.schedule().get(&id).into_iter().flat_map(BTreeMap::keys);
            let units = scheduled.filter(|unit| catalog.replica(unit).is_none()).count();
            let metadata = cluster.machine_metadata(id)?;
            Some((id, Machine { host, metadata, reserved: Resources::default(), units }))
        });
        let mut machines = Self { cluster, all: all.collect() };
        for ((service, _), replica) in catalog.replicas.iter().filter(|(_, it)| it.phase != Phase::Completed)
        {
            let version = catalog.version(service, replica.version);
            machines.add(replica.machine, version.map(|it| it.spec.placement.reserve).unwrap_or_default());
        }
        machines
    }

    /// Accounts for one more replica.
    pub fn add(&mut self, id: MachineId, reserve: Resources) {
        if let Some(Machine { reserved, units, .. }) = self.all.get_mut(&id) {
            reserved.cpu_millis = reserved.cpu_millis.saturating_add(reserve.cpu_millis);
            reserved.memory_bytes = reserved.memory_bytes.saturating_add(reserve.memory_bytes);
            *units += 1;
        }
    }

    pub fn ids(&self) -> Vec<MachineId> {
        self.all.keys().copied().collect()
    }

    pub fn is_open(&self, id: MachineId) -> bool {
        !self.cluster.cordons().contains_key(&id) && self.cluster.degradation(id).is_none()
    }

    /// Checks the conditions that must hold for as long as a replica runs on a machine.
    pub fn check<'c>(
        &self,
        id: MachineId,
        constraints: impl IntoIterator<Item = &'c Constraint>,
    ) -> Result<(), Unfit> {
        let machine = self.all.get(&id).ok_or(Unfit::Unsupported)?;
        let matches = |attribute: &Attribute, value: &String| match attribute {
            Attribute::Id => id.to_string().starts_with(value),
            Attribute::Hostname => machine.host.name.eq_ignore_ascii_case(value),
            Attribute::Metadata(key) => machine.metadata.get(key) == Some(value),
            Attribute::Unit => Glob::new(value).is_ok_and(|glob| {
                let mut units = self.cluster.schedule().get(&id).into_iter().flat_map(BTreeMap::keys);
                units.any(|unit| glob.matches(unit.as_str()))
            }),
        };
        let is_violated =
            |it: &&Constraint| it.values.iter().any(|value| matches(&it.attribute, value)) == it.negated;
        constraints.into_iter().find(is_violated).map_or(Ok(()), |it| Err(Unfit::Constraint(describe(it))))
    }

    /// The number of siblings in each of a machine's failure domains, ending with the machine itself.
    pub fn crowding(
        &self,
        id: MachineId,
        spread: &[String],
        siblings: &BTreeMap<MachineId, u32>,
    ) -> Vec<u32> {
        let value =
            |id: &MachineId, key: &String| self.all.get(id).and_then(|machine| machine.metadata.get(key));
        let in_domain = |key| {
            siblings
                .iter()
                .filter(|(other, _)| value(other, key) == value(&id, key))
                .map(|(_, count)| count)
                .sum()
        };
        spread.iter().map(in_domain).chain([siblings.get(&id).copied().unwrap_or(0)]).collect()
    }

    /// The least crowded machine that fits, and of those the one with the fewest units.
    pub fn choose(&self, request: &Request) -> Result<MachineId, Unfit> {
        let mut nearest = Unfit::Unsupported;
        let candidates = match request.only {
            Some(only) => self.all.range(only..=only),
            None => self.all.range(..),
        };
        let fitting = candidates.filter(|(id, machine)| {
            self.fits(**id, machine, request).map_err(|unfit| nearest = nearest.clone().max(unfit)).is_ok()
        });
        let best = fitting.min_by_key(|(id, machine)| {
            let crowding = self.crowding(**id, &request.placement.spread, request.siblings);
            (crowding, request.home != Some(**id), machine.units)
        });
        best.map(|(id, _)| *id).ok_or(nearest)
    }

    fn fits(&self, id: MachineId, machine: &Machine, request: &Request) -> Result<(), Unfit> {
        let Placement { constraints, max_per_machine, reserve, .. } = request.placement;
        self.check(id, constraints.iter().chain(request.shared.iter().copied()))?;
        if self.cluster.degradation(id).is_some() || (request.only.is_none() && !self.is_open(id)) {
            return Err(Unfit::Closed);
        }
        let freed = request.freed.filter(|_| request.home == Some(id));
        let present = request.present.get(&id).copied().unwrap_or(0).saturating_sub(freed.is_some().into());
        if let Some(limit) = max_per_machine.filter(|limit| present >= *limit) {
            return Err(Unfit::Crowded(limit));
        }
        let lacks = |amount: fn(&Resources) -> u64| {
            let reserved = amount(&machine.reserved).saturating_sub(freed.as_ref().map_or(0, amount));
            amount(reserve) > amount(&machine.host.capacity).saturating_sub(reserved)
        };
        if lacks(|it| it.memory_bytes) {
            return Err(Unfit::Resources(format!(
                "{} MiB of memory",
                reserve.memory_bytes.div_ceil(1 << 20)
            )));
        }
        if lacks(|it| it.cpu_millis) {
            return Err(Unfit::Resources(format!("{} CPUs", reserve.cpu_millis as f64 / 1000.0)));
        }
        if request.avoided.contains(&id) { Err(Unfit::Failed) } else { Ok(()) }
    }
}

fn describe(constraint: &Constraint) -> String {
    let attribute = match &constraint.attribute {
        Attribute::Id => "ID".to_owned(),
        Attribute::Hostname => "hostname".to_owned(),
        Attribute::Metadata(key) => format!("metadata {key}"),
        Attribute::Unit => "scheduled unit".to_owned(),
    };
    format!("{attribute} {} {}", if constraint.negated { "!=" } else { "==" }, constraint.values.join(" or "))
}
