//! The container of `fleetctl run`.
//!
//! It is a job of its own, so it gets its machine, volumes, secrets and network as any service does. Its replica
//! starts the container only for a client that attaches, so neither a reboot nor a failover repeats the command.

use super::container::{Confidential, Restart, RestartCondition};
use super::spec::{Definition, Spec, Workload};

/// The one-off job for a service: without ports, routes, DNS names, checks and hooks.
///
/// # Errors
/// The reason why the service has none.
pub fn derive(service: &Definition) -> Result<Definition, &'static str> {
    let mut spec = Spec {
        job: true,
        one_off: true,
        global: false,
        at_most_once: false,
        schedule: None,
        shares_volumes: false,
        ..service.spec.clone()
    };
    let Workload::Container(container) = &mut spec.workload else { return Err("it is not a container") };
    if spec.stateful {
        return Err("each of its replicas has its own data; use fleetctl exec");
    }
    container.restart = Restart { condition: RestartCondition::Never, ..Restart::default() };
    (container.has_readiness_check, container.has_pre_stop, container.time_limit_ms) = (false, false, None);
    container.options.retain(|it| !["--tty", "--interactive"].contains(&it.as_str()));
    spec.network.ports.clear();
    spec.network.routes.clear();
    spec.network.networks.values_mut().for_each(|it| it.names.clear());
    let Confidential { environment, labels, entrypoint, command, files, .. } = service.confidential.clone();
    let confidential =
        Confidential { environment, labels, entrypoint, command, files, ..Confidential::default() };
    Ok(Definition {
        replicas: Some(1),
        spec,
        confidential,
        backup: service.backup.clone(),
        auto_update: None,
    })
}
