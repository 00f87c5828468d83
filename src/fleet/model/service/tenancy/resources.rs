//! The shared resources that a service uses, and whether its project may.

use std::collections::BTreeSet;

use proa_volume_model::source;

use super::grants::{self, Host, Ports, Resource};
use super::names::{self, Kind, Owner};
use super::privileges::excerpt;
use super::{Refusal, secrets};
use crate::service::catalog::Catalog;
use crate::service::container::MountSource;
use crate::service::name::Name;
use crate::service::ports::DYNAMIC;
use crate::service::spec::{Spec, Workload};
use crate::service::{sidecars, stateful};

/// The templates of the operating system whose instances a service's replicas would replace, with their logs.
const SYSTEM_UNITS: [&str; 3] = ["fleet-exec", "serial-getty", "systemd-"];

/// The resources that one project may use.
pub(super) struct Project<'a> {
    catalog: &'a Catalog,
    stack: &'a Name,
    /// The grants, and what its services use already.
    available: BTreeSet<Resource>,
}

impl<'a> Project<'a> {
    pub fn of(catalog: &'a Catalog, stack: &'a Name) -> Self {
        let mut project =
            Self { catalog, stack, available: grants::of(catalog, stack.as_str()).cloned().collect() };
        for (_, spec) in names::current(catalog, stack) {
            project.available.extend(project.needs(spec).into_iter().map(|it| it.1));
            let has_chosen = spec.network.ports.iter().any(|it| DYNAMIC.contains(&it.published));
            project.available.extend(has_chosen.then(|| Resource::Port(Ports::of(0))));
        }
        project
    }

    pub fn has(&self, wanted: &Resource) -> bool {
        self.available.iter().any(|it| it.covers(wanted))
    }

    /// The problems of one service. `siblings` are the names that are deployed with it.
    pub fn check(&self, name: &Name, spec: &Spec, siblings: &BTreeSet<&Name>) -> Vec<Refusal> {
        let refuse = |key, reason| Refusal { key, reason, grant: None };
        let missing = self.needs(spec).into_iter().filter(|it| !self.has(&it.1));
        let mut all = Vec::from_iter(missing.map(|(key, it)| Refusal::of_grant(key, self.stack, it)));
        all.extend(self.check_name(name).err().map(|it| refuse("services", it)));
        let is_own = |other: &Name| {
            siblings.contains(other)
                || self.catalog.services.get(other).is_some_and(|it| it.stack == *self.stack)
        };
        let options = match &spec.workload {
            Workload::Container(it) => &it.options[..],
            Workload::Unit(_) => &[],
        };
        for owner in options.iter().filter_map(|it| it.strip_prefix(sidecars::OPTION)) {
            if !owner.parse().is_ok_and(|it| is_own(&it)) {
                all.push(refuse(
                    "network_mode",
                    format!("{} is not a service of this project", excerpt(owner)),
                ));
            }
        }
        for other in spec.depends_on.keys().filter(|it| !is_own(it) && self.check_name(it).is_err()) {
            all.push(refuse("depends_on", format!("{other} is not a service of this project")));
        }
        all.extend(self.check_nesting(spec).err().map(|it| refuse("volumes", it)));
        all
    }

    fn check_name(&self, name: &Name) -> Result<(), String> {
        let owner = names::of_service(self.catalog, name.as_str());
        let is_system = SYSTEM_UNITS
            .iter()
            .any(|it| name.as_str() == *it || (it.ends_with('-') && name.as_str().starts_with(it)));
        let has_history = owner.is_none() && self.catalog.versions_of(name).next().is_some();
        if !Kind::Service.has_prefix(name.as_str(), self.stack.as_str()) {
            Err(format!("expected a name that starts with {}-", self.stack))
        } else if owner.is_some_and(|it| it != self.stack) || has_history || is_system {
            Err(format!("the name {name} belongs to another project, or to the machines; rename the service"))
        } else {
            Ok(())
        }
    }

    /// A container with a directory can replace anything in it with a link, while a backup or a restore is working on
    /// that path. They work only on outermost directories, so those must stay outermost.
    fn check_nesting(&self, spec: &Spec) -> Result<(), String> {
        let reported = self.catalog.disks.values().flat_map(|it| it.copies.keys());
        let operations =
            self.catalog.operations.values().filter(|it| it.is_active()).flat_map(|it| &it.items);
        let existing = self
            .catalog
            .volumes
            .values()
            .map(|it| &it.source)
            .chain(reported)
            .chain(operations.map(|it| &it.source));
        let existing = BTreeSet::from_iter(
            existing.filter(|it| names::of_volume(self.catalog, it) == Owner::Project(self.stack.as_str())),
        );
        let written =
            spec.slots(stateful::MAX_REPLICAS).flat_map(|it| spec.volumes_of(it)).filter(|it| !it.read_only);
        for path in
            written.map(|it| it.source).filter(|path| !existing.iter().any(|it| source::contains(it, path)))
        {
            if let Some(inner) = existing.iter().find(|it| source::contains(&path, it)) {
                return Err(format!(
                    "{} would contain {inner}, which has data; mount it separately",
                    excerpt(&path)
                ));
            }
        }
        Ok(())
    }

    /// The resources that are not the project's own, with their Compose keys.
    fn needs(&self, spec: &Spec) -> Vec<(&'static str, Resource)> {
        let (network, mut all) = (&spec.network, Vec::new());
        all.extend(network.routes.iter().map(|it| ("x-proa.routes", Resource::Host(Host::of(&it.location)))));
        all.extend(network.ports.iter().map(|it| ("ports", Resource::Port(Ports::of(it.published)))));
        all.extend(network.access.iter().flatten().map(|it| ("x-proa.access", Resource::Access(*it))));
        all.extend(
            spec.store_prefixes.iter().map(|it| ("x-proa.store_prefixes", Resource::StorePrefix(it.clone()))),
        );
        let shared = spec.secrets.iter().filter(|it| secrets::project_of(it) != Some(self.stack.as_str()));
        all.extend(shared.map(|it| ("secrets", Resource::Secret(it.clone()))));
        for name in names::named_volumes(spec) {
            if !names::in_all_slots(spec, name).iter().all(|it| self.owns_volume(spec, name, it)) {
                all.push(("volumes", Resource::Volume(name.to_owned())));
            }
        }
        for (name, attachment) in network.networks.iter().filter(|it| !self.owns_network(it.0)) {
            all.push(("networks", Resource::Network(name.clone())));
            let replicas = network.replica_names.iter().map(|it| format!("{it}-{}", stateful::SLOT));
            let own = attachment
                .names
                .iter()
                .cloned()
                .chain(replicas)
                .chain(hostname(spec))
                .map(|it| it.to_lowercase());
            let foreign = BTreeSet::from_iter(own.filter(|it| !self.owns_dns_name(name, it)));
            all.extend(foreign.into_iter().map(|it| ("networks", Resource::DnsName(it))));
        }
        all
    }

    fn owns_volume(&self, spec: &Spec, declared: &str, name: &str) -> bool {
        let is_external = |source: &MountSource| matches!(source, MountSource::Volume { name, create: None } if name == declared);
        match names::of_volume(self.catalog, name) {
            Owner::Project(project) => project == self.stack.as_str(),
            Owner::Machine => false,
            // An external one may exist on a machine that has not reported it.
            Owner::Nobody => {
                Kind::Volume.has_prefix(declared, self.stack.as_str())
                    && !spec.mounts().iter().any(|it| is_external(&it.source))
            }
        }
    }

    fn owns_network(&self, name: &str) -> bool {
        let is_used = || self.catalog.services.values().any(|it| it.network.networks.contains_key(name));
        let is_valid = name.parse::<Name>().is_ok() && Kind::Network.has_prefix(name, self.stack.as_str());
        is_valid && names::of_network(self.catalog, name).map_or_else(|| !is_used(), |it| it == self.stack)
    }

    /// On a shared network, a name such as `db` or `api.example.com` would get the traffic of other projects.
    fn owns_dns_name(&self, network: &str, name: &str) -> bool {
        let others = self.catalog.services.values().filter(|it| it.stack != *self.stack);
        let is_taken =
            others.filter_map(|it| it.network.networks.get(network)).any(|it| it.names.contains(name));
        let is_qualified =
            [Kind::Service, Kind::Network].iter().any(|it| it.has_prefix(name, self.stack.as_str()));
        is_qualified && !name.replace(stateful::SLOT.to_lowercase().as_str(), "").contains('.') && !is_taken
    }
}

/// A container's host name resolves too.
fn hostname(spec: &Spec) -> Option<String> {
    let Workload::Container(container) = &spec.workload else { return None };
    container.options.iter().rev().find_map(|it| Some(it.strip_prefix("--hostname=")?.to_owned()))
}
