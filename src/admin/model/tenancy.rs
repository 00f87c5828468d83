//! The part of the cluster's state and audit log that a caller with only some projects may see.

use std::collections::BTreeSet;

use proa_base::projects::Projects;
use proa_fleet_model::service::certificates::ACME_PREFIX;
use proa_fleet_model::service::tenancy::{names, project_of, secrets, shows_service, shows_unit};
use proa_fleet_model::service::{catalog::Catalog, name::Name};
use proa_machine_api::view::View;

use crate::logs::AuditEntry;

/// Removes other projects and plain units from a view.
pub fn limit_view(view: &mut View, catalog: &Catalog, projects: &Projects) {
    let View {
        services,
        units,
        unschedulable,
        volumes,
        certificates,
        pending_certificates,
        encrypted_values,
        store_quotas,
        expiring_identities,
        feed,
        // The machines and their updates affect every project.
        revision: _,
        machines: _,
        locks: _,
        blocked_versions: _,
        rollouts: _,
    } = view;
    services.retain(|it| projects.contains(it.stack.as_str()));
    units.retain(|it| shows_unit(catalog, &it.name, projects));
    volumes.retain(|it| {
        let stack = catalog.volumes.get(&it.id).and_then(|it| it.stack.as_ref());
        stack.is_some_and(|it| projects.contains(it.as_str()))
    });
    volumes.iter_mut().for_each(|it| it.users.retain(|it| shows_service(catalog, it, projects)));
    let own = catalog.services.values().filter(|it| projects.contains(it.stack.as_str()));
    let hosts = BTreeSet::from_iter(own.flat_map(|it| &it.network.routes).filter_map(|it| it.tls_host()));
    certificates.retain(|name, _| name.strip_prefix(ACME_PREFIX).is_some_and(|it| hosts.contains(it)));
    pending_certificates.retain(|host, _| hosts.contains(host.as_str()));
    store_quotas.retain(|stack, _| projects.contains(stack));
    (*unschedulable, *encrypted_values, *expiring_identities, *feed) = Default::default();
}

impl AuditEntry {
    /// The value of a quoted field, with its escapes.
    fn field(&self, name: &str) -> Option<&str> {
        // A quote in a value is escaped, so no value has this sequence.
        let rest = match name {
            "user" => self.text.strip_prefix("user=\"")?,
            _ => self.text.split_once(&format!(" {name}=\""))?.1,
        };
        rest.split('"').next()
    }

    /// Whether it is the caller's own, or about one of its projects.
    pub fn concerns(&self, user: &str, catalog: &Catalog, projects: &Projects) -> bool {
        let (operation, object) =
            (self.field("op").unwrap_or_default(), self.field("object").unwrap_or_default());
        let word = object.split(' ').next().unwrap_or_default();
        let name: Option<Name> = word.parse().ok();
        let is_own = |project: Option<&str>| project.is_some_and(|it| projects.contains(it));
        self.field("user") == Some(user)
            || match operation.rsplit(' ').next().unwrap_or_default() {
                "stack" | "volumes" | "release" if operation != "verify release" && operation != "list volumes" => {
                    // `fleetctl down` also takes a service.
                    let removed = names::of_service(catalog, word).filter(|_| operation.starts_with("remove"));
                    is_own(removed.or(name.as_ref().map(|it| project_of(catalog, it))).map(Name::as_str))
                }
                "service" => shows_service(catalog, word, projects),
                "secret" => is_own(name.as_ref().and_then(secrets::project_of)),
                "unit" | "exec" => shows_unit(catalog, word, projects),
                "volume" => object.split(' ').all(|it| matches!(names::of_volume(catalog, it), names::Owner::Project(it) if projects.contains(it))),
                _ => false,
            }
    }
}
