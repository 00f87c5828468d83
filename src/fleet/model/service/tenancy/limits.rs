//! The limits on the CPU, memory and replicas of projects.

use proa_base::projects::Pattern;
use proa_volume_model::inventory::size;

use crate::cluster::Cluster;
use crate::service::name::Name;
use crate::service::spec::{Spec, Workload};

/// One of the limited quantities.
#[derive(Clone, Copy)]
enum Quantity {
    Cpu,
    Memory,
    Replicas,
}

impl Quantity {
    /// The amount that one replica may use or has reserved; `None` if it has no limit.
    fn of(self, spec: &Spec) -> Option<u64> {
        let option = |name| match &spec.workload {
            Workload::Container(it) => it.options.iter().rev().find_map(|it| it.strip_prefix(name)),
            Workload::Unit(_) => None,
        };
        let (limit, reserved) = match self {
            Self::Cpu => {
                let cpus: f64 = option("--cpus=")?.parse().ok()?;
                // podman rounds a smaller number to zero, which means no limit.
                ((cpus * 1000.0) as u64, spec.placement.reserve.cpu_millis)
            }
            Self::Memory => (option("--memory=")?.parse().ok()?, spec.placement.reserve.memory_bytes),
            Self::Replicas => (1, 0),
        };
        (limit > 0).then_some(limit.max(reserved))
    }

    /// Its Compose key, and its flag of `proactl project limit`.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Cpu => ("deploy.resources.limits.cpus", "--cpus"),
            Self::Memory => ("deploy.resources.limits.memory", "--memory"),
            Self::Replicas => ("deploy.replicas", "--replicas"),
        }
    }

    /// The value of its flag.
    fn argument(self, amount: u64) -> String {
        match self {
            Self::Cpu => (amount as f64 / 1000.0).to_string(),
            Self::Memory => format!("{}m", amount.div_ceil(1 << 20)),
            Self::Replicas => amount.to_string(),
        }
    }

    fn describe(self, amount: u64) -> String {
        match self {
            Self::Cpu => format!("{} CPUs", amount as f64 / 1000.0),
            Self::Memory => size(Some(amount)),
            Self::Replicas => format!("{amount} replicas"),
        }
    }
}

/// The replicas that a service should have, with its version.
fn demand<'a>(cluster: &'a Cluster, name: &Name) -> Option<(u64, &'a Spec)> {
    let catalog = cluster.catalog();
    let (record, spec) = (catalog.services.get(name).filter(|it| !it.removing)?, &catalog.target(name)?.spec);
    let is_global = spec.global && record.stopped.is_none();
    Some((if is_global { cluster.machines().len().max(1) as u64 } else { record.replicas.into() }, spec))
}

fn total(cluster: &Cluster, pattern: &Pattern, quantity: Quantity) -> u64 {
    let services = cluster.catalog().services.iter().filter(|(_, it)| pattern.matches(it.stack.as_str()));
    let amounts = services.filter_map(|(name, _)| demand(cluster, name));
    amounts.fold(0, |sum, (count, spec)| {
        sum.saturating_add(count.saturating_mul(quantity.of(spec).unwrap_or(0)))
    })
}

/// Checks a change to a project. One that is above a limit already may stay there, or use less.
pub(super) fn check(before: &Cluster, after: &Cluster, stack: &Name) -> Result<(), String> {
    for (pattern, grant) in before.catalog().grants.iter().filter(|it| it.0.matches(stack.as_str())) {
        let all = [
            (Quantity::Cpu, grant.limits.cpu_millis),
            (Quantity::Memory, grant.limits.memory_bytes),
            (Quantity::Replicas, grant.limits.replicas),
        ];
        for (quantity, limit) in all.into_iter().filter_map(|(quantity, limit)| Some((quantity, limit?))) {
            let ((key, flag), allowed) = (quantity.names(), quantity.describe(limit));
            let unlimited = |cluster, name| {
                demand(cluster, name).filter(|it| quantity.of(it.1).is_none()).map_or(0, |it| it.0)
            };
            let mut services = after.catalog().services_of(stack).map(|it| it.0);
            if let Some(name) = services.find(|it| unlimited(after, it) > unlimited(before, it)) {
                return Err(format!(
                    "service {name}: {key}: it must be set, because {pattern} is limited to {allowed}"
                ));
            }
            let wanted = total(after, pattern, quantity);
            if wanted > limit.max(total(before, pattern, quantity)) {
                return Err(format!(
                    "{key}: {pattern} would have {}, but is limited to {allowed}; an operator can raise that with \
                     proactl project limit '{pattern}' {flag} {}",
                    quantity.describe(wanted),
                    quantity.argument(wanted)
                ));
            }
        }
    }
    Ok(())
}
