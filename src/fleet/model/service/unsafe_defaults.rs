//! The unsafe defaults that a service keeps from version 0.2 until it is deployed again.

use serde::{Deserialize, Serialize};

use super::{container::Mount, container::MountSource, spec::Spec, spec::Workload};

/// Something that `fleetctl up` no longer allows without a line in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UnsafeDefault {
    /// It reaches all protected destinations.
    FullAccess,
    /// A published port bypasses the access control of a route.
    BypassedRoute,
    /// It can write to a shipped file, which is discarded when its container stops.
    WritableCopy,
}

/// Those of one version.
pub fn of(spec: &Spec) -> Vec<UnsafeDefault> {
    let network = &spec.network;
    let is_on_host = matches!(&spec.workload, Workload::Container(it) if it.options.iter().any(|it| it == "--network=host"));
    let has_full_access = network.access.is_none() && (is_on_host || !network.networks.is_empty());
    let mut guarded = network.routes.iter().filter(|it| it.policy.restricts_access());
    let is_bypassed = guarded
        .any(|route| network.ports.iter().any(|it| it.address.is_none() && Some(it.target) == route.port));
    let is_writable_copy =
        |it: &Mount| matches!(it.source, MountSource::Shipped(_)) && !it.options.iter().any(|it| it == "ro");
    let all = [
        (UnsafeDefault::FullAccess, has_full_access),
        (UnsafeDefault::BypassedRoute, has_full_access && is_bypassed),
        (UnsafeDefault::WritableCopy, spec.mounts().iter().any(is_writable_copy)),
    ];
    all.into_iter().filter_map(|(kind, applies)| applies.then_some(kind)).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::UnsafeDefault::{FullAccess, WritableCopy};
    use super::*;
    use crate::service::container::Container;

    #[test]
    fn only_a_version_without_the_safe_defaults_has_any() {
        let check = |access: Value, options: Value| {
            let mounts =
                from_value(json!([{"source": {"shipped": "a"}, "target": "/a", "options": options}]))
                    .unwrap();
            let workload = Workload::Container(Box::new(Container { mounts, ..Container::default() }));
            let network = from_value(json!({"networks": {"a": {}}, "access": access})).unwrap();
            of(&Spec { workload, network, ..Spec::default() })
        };
        assert_eq!(check(Value::Null, json!([])), [FullAccess, WritableCopy]);
        assert_eq!(check(json!([]), json!(["ro"])), []);
    }
}
