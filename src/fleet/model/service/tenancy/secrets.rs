//! The secrets of one project. In its Compose files, they take the place of the cluster's secrets of the same name.

use crate::service::catalog::Catalog;
use crate::service::certificates::{ACME_PREFIX, OWN_PREFIX};
use crate::service::container::MountSource;
use crate::service::login;
use crate::service::name::{BadName, Name};
use crate::service::records::LOGIN_PREFIX;
use crate::service::spec::{Spec, Workload};

/// Stands between a secret's name and its project, which has no dot.
const SEPARATOR: &str = "...";

/// The name under which a project's secret is stored.
///
/// # Errors
/// It is too long.
pub fn qualify(name: &Name, project: &str) -> Result<Name, BadName> {
    format!("{name}{SEPARATOR}{project}").parse()
}

/// The project of a secret or a registry login, unless it is the whole cluster's.
pub fn project_of(secret: &Name) -> Option<&str> {
    secret.as_str().rsplit_once(SEPARATOR).map(|it| it.1)
}

/// A secret's name as its users write it, with its project in parentheses.
pub fn describe(secret: &Name) -> String {
    let parts = secret.as_str().rsplit_once(SEPARATOR);
    parts.map_or_else(|| secret.to_string(), |(name, project)| format!("{name} ({project})"))
}

/// Makes a service use its project's own secrets.
pub fn prefer_own(catalog: &Catalog, stack: &Name, spec: &mut Spec) {
    let Workload::Container(container) = &mut spec.workload else { return };
    let choose = |name: &Name| {
        qualify(name, stack.as_str())
            .ok()
            .filter(|it| catalog.secrets.contains_key(it))
            .unwrap_or_else(|| name.clone())
    };
    spec.secrets = spec.secrets.iter().map(choose).collect();
    for mount in &mut container.mounts {
        if let MountSource::Secret(name, _) = &mut mount.source {
            *name = choose(name);
        }
    }
}

/// Checks that the value of a project's secret has no effect on other projects.
///
/// # Errors
/// The reason why it has.
pub fn check_value(secret: &Name, value: &[u8]) -> Result<(), &'static str> {
    if [OWN_PREFIX, ACME_PREFIX].iter().any(|it| secret.as_str().starts_with(it)) {
        return Err("a certificate serves all routes of its hosts, so only an operator can set one");
    }
    if !secret.as_str().starts_with(LOGIN_PREFIX) {
        return Ok(());
    }
    // Machines sort logins by their values, not by their names.
    let files = login::Files::of([value]);
    let is_own = files.hosts.is_empty() && files.scoped.keys().map(String::as_str).eq(project_of(secret));
    is_own.then_some(()).ok_or("expected a login for that project alone; use fleetctl -p PROJECT login")
}
