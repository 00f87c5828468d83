//! Restore drills: the copy of a project that runs on restored data.
//!
//! Each container gets a network namespace whose only neighbours are the other copies, scratch directories in place of
//! its volumes, and only the options that are known to stay inside it. A service that needs more would fail for that
//! reason alone, so its data is restored without starting it, unless it asks for that with `x-proa.backup.verify`.

use std::collections::{BTreeMap, BTreeSet};

use proa_fleet_model::cluster::Cluster;
use proa_fleet_model::runtime::arguments::mount_option;
use proa_fleet_model::service::container::{Instance, Mount, MountSource, Restart, RestartCondition};
use proa_fleet_model::service::network::{Network, Protocol};
use proa_fleet_model::service::spec::Workload;
use proa_fleet_model::service::{name::Name, records::Version, template};
use proa_volume_model::source;

use crate::plan::{Group, Item, mounted};

/// The options of `podman run` that a copy keeps.
const KEPT: &str = "add-host annotation blkio-weight cap-drop cpu-period cpu-quota cpu-shares cpus expose group-add \
                    hostname init interactive memory memory-reservation memory-swap pids-limit platform read-only \
                    shm-size stop-signal sysctl tmpfs tty ulimit user userns workdir";
/// The options without which it still works.
const DISPENSABLE: &str = "cpuset-cpus dns dns-option dns-search oom-score-adj security-opt";
/// The capabilities that reach nothing outside a container.
const CAPABILITIES: &str = "CHOWN DAC_OVERRIDE FOWNER IPC_LOCK NET_BIND_SERVICE SETGID SETUID SYS_NICE";
/// Even a read-only mount of these gives access to sockets and devices.
const INTERFACES: [&str; 5] = ["/dev", "/proc", "/run", "/sys", "/var/run"];
/// The addresses of the copies are in TEST-NET-1, which has no other use.
const SUBNET: &str = "192.0.2";
const MAX_SERVICES: usize = 250;

/// The work of one drill.
#[derive(Debug, Default)]
pub struct Plan<'a> {
    /// The volumes to restore: those of the group, and then those of its dependencies.
    pub items: Vec<&'a Item>,
    /// The services to start, each after its dependencies.
    pub services: Vec<Service<'a>>,
}

/// A service in a drill.
#[derive(Debug)]
pub struct Service<'a> {
    /// Its version, which names its secrets.
    pub version: &'a Version,
    /// Its replica in the cluster.
    pub original: Instance,
}

fn has_word(list: &str, word: &str) -> bool {
    list.split_whitespace().any(|it| it == word)
}

fn is_kept(option: &str) -> bool {
    match option.trim_start_matches('-').split_once('=').unwrap_or((option.trim_start_matches('-'), "")) {
        ("cap-add", name) => has_word(CAPABILITIES, name.to_uppercase().trim_start_matches("CAP_")),
        // An anonymous volume.
        ("volume", target) => !target.contains(':'),
        (name, _) => has_word(KEPT, name),
    }
}

fn is_read_only(mount: &Mount) -> bool {
    mount.options.iter().any(|option| option == "ro")
}

fn is_interface(mount: &Mount) -> bool {
    mounted(mount).is_some_and(|path| INTERFACES.iter().any(|it| source::overlap(it, path)))
}

impl Service<'_> {
    /// Whether it needs nothing but its volumes and the services that it depends on.
    fn is_self_contained(&self) -> bool {
        let (spec, container) = (&self.version.spec, &self.original.container);
        let is_dispensable = |option: &str| {
            option == "--network=none"
                || has_word(DISPENSABLE, option.trim_start_matches('-').split('=').next().unwrap_or_default())
        };
        !spec.stateful
            && spec.store_prefixes.is_empty()
            && container.options.iter().all(|option| is_kept(option) || is_dispensable(option))
            && !container.mounts.iter().any(is_interface)
    }
}

/// Adds a service after its dependencies. Returns whether all of them can run in a drill.
fn add<'a>(
    cluster: &'a Cluster,
    (name, slot): (&Name, u32),
    seen: &mut BTreeMap<Name, bool>,
    plan: &mut Plan<'a>,
) -> bool {
    if let Some(can_run) = seen.get(name) {
        return *can_run;
    }
    seen.insert(name.clone(), true);
    let catalog = cluster.catalog();
    let record = catalog.services.get(name);
    let version = record.and_then(|it| catalog.version(name, it.stable.unwrap_or(it.target)));
    // The work of a job, such as a migration, is already in the data.
    let Some((record, version)) = record.zip(version).filter(|(_, version)| !version.spec.job) else {
        return true;
    };
    let service = Service { version, original: template::instance(&record.stack, name, version, slot) };
    let is_container = matches!(version.spec.workload, Workload::Container(_));
    let may_run = is_container && record.backup.verify.unwrap_or_else(|| service.is_self_contained());
    let mut can_run = may_run && plan.services.len() < MAX_SERVICES;
    for dependency in version.spec.depends_on.keys().filter(|_| may_run) {
        can_run &= add(cluster, (dependency, 1), seen, plan) || record.backup.verify == Some(true);
    }
    plan.services.extend(can_run.then_some(service));
    seen.insert(name.clone(), can_run);
    can_run
}

impl<'a> Plan<'a> {
    /// The drill for one of all `groups`.
    pub fn of(cluster: &'a Cluster, groups: &'a [Group], group: &'a Group) -> Self {
        let (mut plan, mut seen) =
            (Self { items: Vec::from_iter(&group.items), ..Self::default() }, BTreeMap::new());
        for volume in group.items.iter().map(|item| &item.volume) {
            for name in volume.users.iter().filter_map(|user| user.parse().ok()) {
                add(cluster, (&name, volume.slot.unwrap_or(1)), &mut seen, &mut plan);
            }
        }
        for service in &plan.services {
            for path in service.original.container.mounts.iter().filter_map(mounted) {
                let has_path = |item: &&Item| source::contains(&item.volume.source, path);
                let is_used =
                    |item: &&Item| item.volume.users.iter().any(|it| it == service.original.service.as_str());
                if !plan.items.iter().any(has_path) {
                    plan.items.extend(groups.iter().flat_map(|it| &it.items).filter(is_used).find(has_path));
                }
            }
        }
        plan
    }

    /// Whether the drill starts a service on a volume.
    pub fn starts_user_of(&self, item: &Item) -> bool {
        self.services
            .iter()
            .any(|it| item.volume.users.iter().any(|user| user == it.original.service.as_str()))
    }

    /// The address of the service at a position.
    pub fn address(index: usize) -> String {
        format!("{SUBNET}.{}", index + 1)
    }

    /// The copy of the service at a position, in the network `namespace`. `restored` gives the scratch path for a
    /// relative path in the item at a position.
    ///
    /// # Errors
    /// Those of `restored`.
    pub fn instance<E>(
        &self,
        index: usize,
        namespace: &str,
        restored: impl Fn(usize, &str) -> Result<String, E>,
    ) -> Result<Instance, E> {
        let Instance { service, slot, container, network, .. } = &self.services[index].original;
        let mut options = vec![format!("--hostname={}-{slot}", service.as_str().replace(['.', '_'], "-"))];
        options.extend(container.options.iter().filter(|option| is_kept(option)).cloned());
        options.push(format!("--network=ns:{namespace}"));
        let tcp = network.ports.iter().filter(|port| port.protocol == Protocol::Tcp).map(|port| port.target);
        options.extend(
            tcp.chain(network.routes.iter().filter_map(|it| it.port)).map(|it| format!("--expose={it}")),
        );
        for (position, Service { original, .. }) in self.services.iter().enumerate() {
            let names = BTreeSet::from_iter(original.network.networks.values().flat_map(|it| &it.names));
            options.extend(names.iter().map(|name| format!("--add-host={name}:{}", Self::address(position))));
        }
        let (data, mounts): (Vec<Mount>, _) =
            container.mounts.iter().cloned().partition(|it| mounted(it).is_some());
        for mount in data.iter().filter(|mount| !is_interface(mount)) {
            let subpath = mount.options.iter().find_map(|it| it.strip_prefix("subpath=")).unwrap_or_default();
            let path = mounted(mount).expect("it was selected by this");
            let item = self.items.iter().position(|item| source::contains(&item.volume.source, path));
            let scratch = match (item, &mount.source) {
                (Some(item), _) => {
                    let rest = format!("{}/{subpath}", &path[self.items[item].volume.source.len()..]);
                    restored(item, rest.trim_matches('/'))?
                }
                (None, MountSource::Host { path, .. }) if is_read_only(mount) && source::is_system(path) => {
                    path.clone()
                }
                (None, _) => {
                    options.push(format!("--volume={}", mount.target));
                    continue;
                }
            };
            let access = Vec::from_iter(is_read_only(mount).then(|| "ro".to_owned()));
            options.push(mount_option(&scratch, &Mount { options: access, ..mount.clone() }));
        }
        let mut copy = Instance {
            after: Vec::new(),
            network: Network::default(),
            ..self.services[index].original.clone()
        };
        (copy.container.options, copy.container.mounts) = (options, mounts);
        copy.container.restart = Restart { condition: RestartCondition::Never, ..Restart::default() };
        (copy.container.has_pre_stop, copy.container.has_readiness_check) = (false, false);
        Ok(copy)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_copy_reaches_neither_live_data_nor_the_machine() {
        let host = |path: &str, options: &[&str]| json!({"source": {"host": {"path": path, "create": true}}, "target": path, "options": options});
        let original = json!({
            "stack": "shop", "service": "shop-db", "slot": 1, "image": "db",
            "options": ["--privileged", "--pid=host", "--network=host", "--cap-add=SYS_ADMIN", "--cap-add=chown", "--user=7"],
            "mounts": [host("/srv/db/wal", &["rshared"]), host("/srv/other", &["ro"]), host("/var/run/docker.sock", &["ro"])],
            "network": {"networks": {"shop_default": {"names": ["db"]}}},
        });
        let volume = json!({
            "name": "/srv/db", "source": "/srv/db", "machine": "1".repeat(32), "available": true, "deleting": false, "users": [],
        });
        let (group, version) =
            (crate::plan::group(&[from_value(volume).unwrap()], &[]).unwrap(), Version::default());
        let service = Service { version: &version, original: from_value(original).unwrap() };
        assert!(!service.is_self_contained());
        let plan = Plan { items: Vec::from_iter(&group.items), services: vec![service] };
        let copy =
            plan.instance(0, "/ns", |item, rest| Ok::<_, ()>(format!("/scratch/{item}/{rest}"))).unwrap();
        assert_eq!(
            copy.container.options.join(" "),
            "--hostname=shop-db-1 --cap-add=chown --user=7 --network=ns:/ns --add-host=db:192.0.2.1 \
             --volume=/scratch/0/wal:/srv/db/wal --volume=/srv/other"
        );
        assert!(copy.container.mounts.is_empty() && !copy.network.needs_netd());
    }
}
