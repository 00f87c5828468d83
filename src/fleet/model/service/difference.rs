//! The names of the fields in which two versions differ. Values are never included.

use std::collections::{BTreeMap, BTreeSet};

use super::container::Confidential;
use super::records::Version;
use super::spec::Workload;

/// Variables, files or secrets that are named before the rest is counted.
const MAX_NAMED: usize = 5;

/// Empty exactly if the versions run the same replicas in the same way.
pub(super) fn fields(
    (old, before): (&Version, &Confidential),
    (new, after): (&Version, &Confidential),
) -> Vec<String> {
    let (a, b) = (&old.spec, &new.spec);
    let mut flags = match (&a.workload, &b.workload) {
        (Workload::Container(a), Workload::Container(b)) => vec![
            ("image", a.image != b.image),
            ("container options", a.options != b.options),
            ("mounts", a.mounts != b.mounts),
            ("restart policy", a.restart != b.restart),
            ("time limit", a.time_limit_ms != b.time_limit_ms),
        ],
        (a, b) => vec![("unit file", a != b)],
    };
    flags.extend([
        ("command", (&before.entrypoint, &before.command) != (&after.entrypoint, &after.command)),
        ("health check", before.health_check != after.health_check),
        ("readiness check", before.readiness != after.readiness),
        ("hooks", (&before.post_start, &before.pre_stop) != (&after.post_start, &after.pre_stop)),
        ("dump command", before.dump_command != after.dump_command),
        ("verify command", before.verify_command != after.verify_command),
        ("labels", before.labels != after.labels),
        ("ports", a.network.ports != b.network.ports),
        ("routes", a.network.routes != b.network.routes || before.routes != after.routes),
        ("networks", a.network.networks != b.network.networks),
        ("access", a.network.access != b.network.access),
        ("store quota", a.network.store_quota_bytes != b.network.store_quota_bytes),
        ("store prefixes", a.store_prefixes != b.store_prefixes),
        ("stateful", a.stateful != b.stateful),
        ("schedule", a.schedule != b.schedule),
        ("placement", a.placement != b.placement),
        (
            "update policy",
            (a.update, a.rollback, a.shares_volumes) != (b.update, b.rollback, b.shares_volumes),
        ),
        ("dependencies", a.depends_on != b.depends_on),
    ]);
    let mut fields: Vec<String> =
        flags.iter().filter(|(_, differs)| *differs).map(|(name, _)| (*name).into()).collect();
    fields.extend(keys("environment", &before.environment, &after.environment));
    fields.extend(keys("files", &before.files, &after.files));
    fields.extend(keys("secrets", &old.secrets, &new.secrets));
    if fields.is_empty() && (a != b || old.confidential != new.confidential) {
        fields.push("settings".to_owned());
    }
    fields
}

fn keys<K: Ord + ToString, V: PartialEq>(
    field: &str,
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
) -> Option<String> {
    let changed: BTreeSet<&K> =
        old.keys().chain(new.keys()).filter(|key| old.get(key) != new.get(key)).collect();
    let mut names: Vec<String> = changed.iter().take(MAX_NAMED).map(|key| (*key).to_string()).collect();
    names.extend((changed.len() > MAX_NAMED).then(|| format!("and {} more", changed.len() - MAX_NAMED)));
    (!names.is_empty()).then(|| format!("{field}: {}", names.join(" ")))
}
