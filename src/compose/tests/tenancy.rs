//! What a deployer may do with each key of the schema.

use std::collections::{BTreeMap, BTreeSet};

use proa_fleet_model::cluster::Cluster;
use proa_fleet_model::registry::{Entry, Revision};
use proa_fleet_model::service::spec::Workload;
use proa_fleet_model::service::tenancy::{self, grants};
use proa_fleet_model::txn::Op;
use proa_image_model::{job, tenancy::Confinement};

use super::{Fixture, project, service};
use crate::schema::{self, Kind};
use Verdict::*;

#[derive(Clone, Copy, Debug)]
enum Verdict {
    /// A deployer can use it, or it has no effect.
    Allowed,
    /// It needs these flags of `proactl project grant`.
    Grant(&'static str),
    /// Only an operator can use it. The refusal names this key.
    Operator(&'static str),
    /// Proa refuses it whoever asks.
    Nobody,
}

/// The parent's path, its space-separated keys, a sample with `K` for each of them, and the verdict.
type Row = (&'static str, &'static str, &'static str, Verdict);

/// The samples are keys of a service, as for [`service`].
#[rustfmt::skip]
const SERVICE: &[Row] = &[
    ("", "cgroup_parent container_name domainname hostname isolation mac_address user", "K: a", Allowed),
    ("", "image", "\n\n  b: {K: 'quay.io/a/b:1'}", Allowed),
    ("", "image", "\n\n  b: {K: 'oci-archive:/var/lib/proa/key'}", Nobody),
    ("", "pull_policy", "K: always", Allowed),
    ("", "pull_policy", "K: never", Operator("pull_policy")),
    ("", "pull_refresh_after stop_grace_period", "K: 7s", Allowed),
    ("", "stop_grace_period", "K: 2h", Operator("stop_grace_period")),
    ("", "platform", "K: linux/amd64", Allowed),
    ("", "restart", "K: always", Allowed),
    ("", "runtime", "K: runc", Allowed),
    ("", "runtime", "K: /bin/sh", Nobody),
    ("", "stop_signal", "K: SIGINT", Allowed),
    ("", "working_dir tmpfs", "K: /a", Allowed),
    ("", "cpuset", "K: '0'", Allowed),
    ("", "cgroup ipc uts", "K: private", Allowed),
    ("", "cgroup", "K: host", Operator("cgroup")),
    ("", "ipc", "K: host", Operator("ipc")),
    ("", "pid", "K: host", Operator("pid")),
    ("", "uts", "K: host", Operator("uts")),
    ("", "ipc pid network_mode", "K: 'container:blog-web'", Nobody),
    ("", "userns_mode", "K: host", Allowed),
    ("", "userns_mode", "K: 'ns:/proc/1/ns/user'", Operator("userns_mode")),
    ("", "network_mode", "K: none", Allowed),
    ("", "network_mode", "K: 'service:b'\n\n  b: {image: b}", Allowed),
    ("", "network_mode", "K: host", Operator("network_mode")),
    ("", "oom_kill_disable read_only stdin_open tty attach init", "K: true", Allowed),
    ("", "privileged", "K: true", Operator("privileged")),
    ("", "use_api_socket", "K: true", Nobody),
    ("", "cpu_count cpu_rt_period cpu_rt_runtime cpu_shares oom_score_adj pids_limit scale cpus cpu_percent mem_swappiness", "K: 7", Allowed),
    ("", "cpu_period cpu_quota", "K: 50000", Allowed),
    ("", "oom_score_adj", "K: -1000", Operator("oom_score_adj")),
    ("", "mem_limit mem_reservation shm_size", "K: 64m", Allowed),
    ("", "memswap_limit", "K: 1g\nmem_limit: 64m", Allowed),
    ("", "command entrypoint cap_drop dns_opt dns_search external_links group_add", "K: [ALL]", Allowed),
    ("", "group_add", "K: [keep-groups]", Operator("group_add")),
    ("", "cap_add", "K: [NET_BIND_SERVICE, cap_chown]", Allowed),
    ("", "cap_add", "K: [SYS_ADMIN]", Operator("cap_add")),
    ("", "cap_add", "K: ['CHOWN,SYS_ADMIN']", Operator("cap_add")),
    ("", "device_cgroup_rules", "K: ['b 8:* rw']", Operator("device_cgroup_rules")),
    ("", "links volumes_from", "K: [b]\n\n  b: {image: b, volumes: [/data]}", Allowed),
    ("", "volumes_from", "K: ['container:blog-web']", Nobody),
    ("", "profiles", "\n\n  b: {image: b, K: [a]}", Allowed),
    ("", "security_opt", "K: ['no-new-privileges:true']", Allowed),
    ("", "security_opt", "K: ['seccomp:unconfined']", Operator("security_opt")),
    ("", "expose", "K: [80]", Allowed),
    ("", "dns", "K: 192.0.2.1", Allowed),
    ("", "labels environment storage_opt", "K: {a: b}", Allowed),
    ("", "labels", "K: {traefik.http.routers.a.rule: 'Host(`a.test`)'}\nexpose: [80]", Grant("--host a.test")),
    ("", "annotations", "K: {run.oci.hooks.stdout: /etc/passwd}", Operator("annotations")),
    ("", "sysctls", "K: {net.core.somaxconn: 1024}", Allowed),
    ("", "sysctls", "K: {kernel.core_pattern: a}", Operator("sysctls")),
    ("", "label_file", "K: a.env", Allowed),
    ("", "extra_hosts", "K: ['a:192.0.2.1']", Allowed),
    ("env_file", "path format required", "env_file: [{path: a.env, format: raw, required: true}]", Allowed),
    ("ulimits", "soft hard", "ulimits: {nofile: {soft: 9, hard: 9}}", Allowed),
    ("ulimits", "single", "ulimits: {rtprio: 99}", Operator("ulimits")),
    ("configs", "source target uid gid mode", "configs: [{source: a, target: /a, uid: '1', gid: '1', mode: 0o400}]\n\nconfigs: {a: {file: a.env}}", Allowed),
    ("secrets", "source target uid gid mode", "secrets: [{source: a, target: /a, uid: '1', gid: '1', mode: 0o400}]\n\nsecrets: {a: {file: a.env}}", Allowed),
    ("ports", "name host_ip protocol app_protocol target published",
        "ports: [{name: a, host_ip: 0.0.0.0, protocol: udp, app_protocol: a, target: 1, published: 53}]", Grant("--port 53")),
    ("ports", "mode", "ports: [{K: host, target: 1, published: 22}]", Grant("--port 22")),
    ("ports", "target", "ports: [80]", Grant("--port 30000-32767")),
    ("volumes", "type source target read_only consistency", "volumes: [{type: bind, source: ./site, target: /a, read_only: true, consistency: cached}]", Allowed),
    ("volumes", "source", "volumes: ['./site:/a', './data:/b', '../up:/c', './a.env:/d', '/etc/localtime:/etc/localtime:ro']", Allowed),
    ("volumes", "source", "volumes: ['/:/a:ro']", Operator("volumes")),
    ("volumes", "source", "volumes: ['/etc/localtime:/a']", Operator("volumes")),
    ("volumes", "source", "volumes: ['/var/run/docker.sock:/a']", Operator("volumes")),
    ("volumes", "source", "volumes: ['/var/lib/proa/stacks/shop-a/data:/a']", Operator("volumes")),
    ("volumes", "source", "volumes: ['/var/lib/proa/stacks/shop/../blog:/a']", Operator("volumes")),
    ("volumes.bind", "create_host_path selinux", "volumes: [{type: bind, source: ./data, target: /a, bind: {create_host_path: true, selinux: z}}]", Allowed),
    ("volumes.bind", "recursive", "volumes: [{type: bind, source: ./data, target: /a, bind: {K: disabled}}]", Allowed),
    ("volumes.bind", "propagation", "volumes: [{type: bind, source: ./data, target: /a, bind: {K: rshared}}]", Operator("volumes")),
    ("volumes.volume", "labels nocopy subpath", "volumes: [{type: volume, source: a, target: /a, volume: {labels: {a: b}, nocopy: true, subpath: a}}]\n\nvolumes: {a: }", Allowed),
    ("volumes.volume", "subpath", "volumes: [{type: volume, source: a, target: /a, volume: {K: ../../blog_data}}]\n\nvolumes: {a: }", Operator("volumes")),
    ("volumes.tmpfs", "size mode", "volumes: [{type: tmpfs, target: /a, tmpfs: {K: 448}}]", Allowed),
    ("volumes.image", "subpath", "volumes: [{type: image, source: a, target: /a, image: {K: a}}]", Nobody),
    ("devices", "source target permissions", "devices: [{source: /dev/vda, target: /dev/a, permissions: r}]", Operator("devices")),
    ("networks", "aliases", "networks: {default: {K: [db]}}", Allowed),
    ("networks", "aliases", "networks: {a: {K: [db]}}\n\nnetworks: {a: {external: true}}", Grant("--dns-name db --dns-name web --network a")),
    ("networks", "link_local_ips", "networks: {default: {K: [169.254.1.1]}}", Allowed),
    ("networks", "interface_name ipv4_address ipv6_address mac_address priority gw_priority", "networks: {default: {K: '7'}}", Allowed),
    ("networks", "driver_opts", "networks: {default: {K: {a: b}}}", Allowed),
    ("depends_on", "condition restart required", "depends_on: {b: {condition: service_started, restart: true, required: true}}\n\n  b: {image: b}", Allowed),
    ("healthcheck", "test", "healthcheck: {K: a}", Allowed),
    ("healthcheck", "interval timeout start_period start_interval", "healthcheck: {K: 7s}", Allowed),
    ("healthcheck", "retries disable", "healthcheck: {retries: 7, disable: true}", Allowed),
    ("logging", "driver options", "logging: {driver: json-file, options: {path: /etc/a}}", Allowed),
    ("extends", "service file", "extends: {service: a, file: base.yaml}", Operator("privileged")),
    ("build", "context additional_contexts dockerfile", "build: {context: site, dockerfile: a, additional_contexts: {a: site}}", Allowed),
    ("build", "dockerfile_inline isolation target provenance sbom no_cache_filter", "build: {context: ., K: a}", Allowed),
    ("build", "no_cache pull", "build: {context: ., K: true}", Allowed),
    ("build", "cache_from cache_to tags", "build: {context: ., K: [a]}", Allowed),
    ("build", "args labels", "build: {context: ., K: {a: b}}", Allowed),
    ("build", "platforms shm_size extra_hosts", "build: {context: ., platforms: [linux/amd64], shm_size: 1m, extra_hosts: ['a:192.0.2.1']}", Allowed),
    ("build", "network", "build: {context: ., K: none}", Allowed),
    ("build", "network", "build: {context: ., K: host}", Operator("build.network")),
    ("build", "privileged", "build: {context: ., K: true}", Nobody),
    ("build", "entitlements ssh", "build: {context: ., K: [default]}", Nobody),
    ("build.secrets", "source target uid gid mode", "build: {context: ., secrets: [{source: a, target: b, uid: '1', gid: '1', mode: 0o400}]}\n\nsecrets: {a: {file: a.env}}", Allowed),
    ("build.ulimits", "soft hard single", "build: {context: ., ulimits: {nofile: {soft: 1, hard: 1}, rtprio: 99}}", Allowed),
    ("deploy", "mode", "deploy: {K: global}", Allowed),
    ("deploy", "endpoint_mode replicas", "deploy: {endpoint_mode: dnsrr, replicas: 2}", Allowed),
    ("deploy", "labels", "deploy: {K: {traefik.http.routers.a.rule: 'Host(`a.test`)'}}\nexpose: [80]", Grant("--host a.test")),
    ("deploy.update_config", "parallelism delay monitor failure_action max_failure_ratio order",
        "deploy: {update_config: {parallelism: 2, delay: 1s, monitor: 1s, failure_action: pause, max_failure_ratio: 1, order: stop-first}}", Allowed),
    ("deploy.rollback_config", "parallelism delay monitor failure_action max_failure_ratio order",
        "deploy: {rollback_config: {parallelism: 2, delay: 1s, monitor: 1s, failure_action: pause, max_failure_ratio: 1, order: stop-first}}", Allowed),
    ("deploy.resources.limits", "cpus memory pids", "deploy: {resources: {limits: {cpus: 1, memory: 64m, pids: 7}}}", Allowed),
    ("deploy.resources.reservations", "cpus memory", "deploy: {resources: {reservations: {K: 7}}}", Allowed),
    ("deploy.resources.reservations.devices", "capabilities device_ids count driver options", "deploy: {resources: {reservations: {devices: [{capabilities: [gpu]}]}}}", Nobody),
    ("deploy.resources.reservations.generic_resources.discrete_resource_spec", "kind value",
        "deploy: {resources: {reservations: {generic_resources: [{discrete_resource_spec: {K: '7'}}]}}}", Nobody),
    ("deploy.restart_policy", "condition delay window max_attempts", "deploy: {restart_policy: {condition: any, delay: 1s, window: 1s, max_attempts: 1}}", Allowed),
    ("deploy.placement", "constraints max_replicas_per_node", "deploy: {placement: {constraints: [node.labels.a == b], max_replicas_per_node: 1}}", Allowed),
    ("deploy.placement.preferences", "spread", "deploy: {placement: {preferences: [{K: node.labels.a}]}}", Allowed),
    ("develop.watch", "path action target ignore include initial_sync", "develop: {watch: [{path: ., action: sync, target: /a, ignore: a, include: a, initial_sync: true}]}", Allowed),
    ("develop.watch.exec", "command image user working_dir privileged per_replica environment",
        "develop: {watch: [{path: ., action: sync+exec, target: /a, exec: {command: a, privileged: true}}]}", Allowed),
    ("blkio_config", "weight", "blkio_config: {K: 70}", Allowed),
    ("blkio_config.weight_device", "path weight", "blkio_config: {weight_device: [{path: /dev/vda, weight: 70}]}", Allowed),
    ("blkio_config.device_read_bps", "path rate", "blkio_config: {device_read_bps: [{path: /dev/vda, rate: 70}]}", Allowed),
    ("blkio_config.device_read_iops", "path rate", "blkio_config: {device_read_iops: [{path: /dev/vda, rate: 70}]}", Allowed),
    ("blkio_config.device_write_bps", "path rate", "blkio_config: {device_write_bps: [{path: /dev/vda, rate: 70}]}", Allowed),
    ("blkio_config.device_write_iops", "path rate", "blkio_config: {device_write_iops: [{path: /dev/vda, rate: 70}]}", Allowed),
    ("gpus", "capabilities device_ids count driver options", "gpus: all", Nobody),
    ("pre_start", "command image user working_dir privileged per_replica environment", "pre_start: [{command: a}]", Nobody),
    ("post_start", "command user working_dir environment", "post_start: [{command: a, user: root, working_dir: /, environment: [A=1]}]", Allowed),
    ("pre_stop", "command user working_dir environment", "pre_stop: [{command: a, user: root, working_dir: /, environment: [A=1]}]", Allowed),
    ("post_start", "image per_replica", "post_start: [{command: a, K: 'true'}]", Nobody),
    ("pre_stop", "image per_replica", "pre_stop: [{command: a, K: 'true'}]", Nobody),
    ("post_start", "privileged", "post_start: [{command: a, K: true}]", Operator("post_start")),
    ("pre_stop", "privileged", "pre_stop: [{command: a, K: true}]", Operator("pre_stop")),
    ("credential_spec", "config file registry", "credential_spec: {K: a}", Allowed),
    ("provider", "type options", "provider: {type: a, options: {a: b}}", Nobody),
    ("models", "endpoint_var model_var", "models: {a: {K: A}}\n\nmodels: {a: {model: a}}", Nobody),
    ("x-proa", "access", "x-proa: {K: [cluster, link-local]}", Grant("--access cluster --access link-local")),
    ("x-proa", "store_prefixes", "x-proa: {K: /a/}", Grant("--access store --store-prefix /a/")),
    ("x-proa", "store_quota", "x-proa: {access: store, K: 1g}", Operator("x-proa.store_quota")),
    ("x-proa", "at_most_once stateful", "x-proa: {K: true}", Allowed),
    ("x-proa", "schedule timezone timeout", "x-proa: {schedule: '@daily', timezone: UTC, timeout: 1m}", Allowed),
    ("x-proa", "failover_delay", "x-proa: {K: 2m}", Allowed),
    ("x-proa", "auto_update", "x-proa: {K: '@daily'}", Allowed),
    ("x-proa.readiness", "test interval timeout retries", "x-proa: {readiness: {test: a, interval: 1s, timeout: 1s, retries: 1}}", Allowed),
    ("x-proa.backup", "enabled every max_pause exclude", "volumes: ['./data:/a']\nx-proa: {backup: {enabled: true, every: 1h, max_pause: 1s, exclude: /a/b}}", Allowed),
    ("x-proa.backup", "live", "volumes: ['./data:/a']\nx-proa: {backup: {K: true}}", Allowed),
    ("x-proa.backup.dump", "command file replaces", "volumes: ['./data:/a', './db:/b']\nx-proa: {backup: {dump: {command: a, file: /a/dump, replaces: /b}}}", Allowed),
    ("x-proa.backup.verify", "enabled command", "volumes: ['./data:/a']\nx-proa: {backup: {verify: {enabled: true, command: a}}}", Allowed),
    ("x-proa.routes", "url", "x-proa: {routes: [{K: 'http://*', port: 80}]}", Grant("--host '*'")),
    ("x-proa.routes", "port protocol strip_prefix compress sticky access_log allow request_headers response_headers",
        "x-proa: {routes: [{url: a.test/b, port: 80, protocol: h2c, strip_prefix: true, compress: true, sticky: true, access_log: true, \
         allow: 192.0.2.0/24, request_headers: {A: b}, response_headers: {A: b}}]}", Grant("--host a.test")),
    ("x-proa.routes.basic_auth", "users realm user_header",
        "x-proa: {routes: [{url: a.test, port: 80, basic_auth: {users: 'a:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=', realm: a, user_header: A}}]}", Grant("--host a.test")),
    ("x-proa.routes.rate_limit", "requests period burst", "x-proa: {routes: [{url: a.test, port: 80, rate_limit: {requests: 1, period: 1s, burst: 1}}]}", Grant("--host a.test")),
    ("x-proa.routes.redirect", "to temporary", "x-proa: {routes: [{url: a.test, redirect: {to: 'https://b.test', temporary: true}}]}", Grant("--host a.test")),
];

/// The samples are top-level keys. The service uses the resource `a` of their section.
#[rustfmt::skip]
const PROJECT: &[Row] = &[
    ("", "name version", "K: shop", Allowed),
    ("include", "path env_file project_directory", "include: [{path: base.yaml, env_file: a.env, project_directory: .}]", Operator("privileged")),
    ("models", "name model context_size runtime_flags", "models: {a: {name: a, model: a, context_size: 1, runtime_flags: [a]}}", Allowed),
    ("networks", "name", "networks: {a: {K: shop_back}}", Allowed),
    ("networks", "name", "networks: {a: {K: blog_default}}", Grant("--dns-name web --network blog_default")),
    ("networks", "external", "networks: {a: {K: true}}", Grant("--dns-name web --network a")),
    ("networks", "external", "networks: {a: {K: true, name: host}}", Operator("network_mode")),
    ("networks", "driver", "networks: {a: {K: overlay}}", Allowed),
    ("networks", "driver", "networks: {a: {K: macvlan}}", Nobody),
    ("networks", "driver_opts labels", "networks: {a: {K: {a: b}}}", Allowed),
    ("networks", "internal attachable enable_ipv4 enable_ipv6", "networks: {a: {K: true}}", Allowed),
    ("networks.ipam", "driver options", "networks: {a: {ipam: {driver: a, options: {a: b}}}}", Allowed),
    ("networks.ipam.config", "subnet ip_range gateway aux_addresses",
        "networks: {a: {ipam: {config: [{subnet: 10.0.0.0/8, ip_range: 10.0.0.0/9, gateway: 10.0.0.1, aux_addresses: {a: 10.0.0.2}}]}}}", Allowed),
    ("volumes", "name", "volumes: {a: {K: shop_data}}", Allowed),
    ("volumes", "name", "volumes: {a: {K: blog_data}}", Grant("--volume blog_data")),
    ("volumes", "external", "volumes: {a: {K: true, name: shop_old}}", Grant("--volume shop_old")),
    ("volumes", "driver labels", "volumes: {a: {driver: local, labels: {a: b}}}", Allowed),
    ("volumes", "driver_opts", "volumes: {a: {K: {type: tmpfs, device: tmpfs, o: size=1m}}}", Allowed),
    ("volumes", "driver_opts", "volumes: {a: {K: {type: none, device: /etc, o: bind}}}", Operator("driver_opts")),
    ("volumes", "driver_opts", "volumes: {a: {K: {type: ext4, device: /dev/vda9}}}", Operator("driver_opts")),
    ("volumes", "driver_opts", "volumes: {a: {K: {type: tmpfs, device: /etc, o: rbind}}}", Operator("driver_opts")),
    ("secrets", "file name labels", "secrets: {a: {file: a.env, name: b, labels: {a: b}}}", Allowed),
    ("secrets", "environment", "secrets: {a: {K: SET}}", Allowed),
    ("secrets", "external", "secrets: {a: {K: true}}", Grant("--secret a")),
    ("secrets", "external", "secrets: {a: {K: true, name: a...blog}}", Grant("--secret a...blog")),
    ("secrets", "driver template_driver", "secrets: {a: {file: a.env, K: a}}", Nobody),
    ("secrets", "driver_opts", "secrets: {a: {file: a.env, K: {a: b}}}", Nobody),
    ("configs", "file name labels", "configs: {a: {file: a.env, name: b, labels: {a: b}}}", Allowed),
    ("configs", "environment content", "configs: {a: {K: SET}}", Allowed),
    ("configs", "external", "configs: {a: {K: true}}", Grant("--secret a")),
    ("configs", "template_driver", "configs: {a: {file: a.env, K: a}}", Nobody),
];

/// The paths of all values. The names that users choose are left out.
fn leaves(path: &str, kind: &Kind) -> Vec<String> {
    match kind.base() {
        Kind::Object(_) => kind.fields().flat_map(|(key, it)| leaves(&join(path, key), it)).collect(),
        Kind::List(it) | Kind::Keyed(_, it) | Kind::Named(it) => leaves(path, it),
        _ => vec![path.to_owned()],
    }
}

fn join(parent: &str, key: &str) -> String {
    format!("{parent}.{key}").trim_matches('.').to_owned()
}

/// The registry after an operator has granted these resources to `shop`.
fn with_grants(add: BTreeSet<grants::Resource>) -> Cluster {
    let change = grants::Change { add, ..Default::default() };
    let (txns, _) = grants::change(Cluster::default().catalog(), &"shop".parse().unwrap(), &change).unwrap();
    Cluster::from_entries(txns.into_iter().flat_map(|it| it.ops).filter_map(|op| match op {
        Op::Put { key, value, .. } => {
            Some(Entry { key, value, create_revision: Revision(1), mod_revision: Revision(1) })
        }
        Op::Delete { .. } => None,
    }))
}

/// Compares the server's decision with the verdict, and returns the difference.
fn check(fixture: Fixture, verdict: Verdict) -> Result<(), String> {
    let fixture = (fixture.with("a.env", "A=1").with("site/index.html", ""))
        .with("base.yaml", "services: {a: {image: a, privileged: true}}");
    // A sample that does not even load proves nothing.
    let loaded = crate::load(&fixture.options, &fixture, &mut Vec::new()).map_err(|it| it.to_string())?;
    let translation = crate::translate(&loaded, &fixture, &mut Vec::new()).and_then(|it| {
        let errors = Vec::from_iter(it.builds.values().flat_map(|it| it.errors.clone()));
        if errors.is_empty() { Ok(it) } else { Err(errors) }
    });
    let mut translation = match (translation, verdict) {
        (Err(_), Nobody) => return Ok(()),
        (result, _) => result.map_err(|it| it[0].to_string())?,
    };
    for definition in translation.stack.services.values_mut() {
        let Workload::Container(container) = &mut definition.spec.workload else { unreachable!() };
        container.has_privileged_hook = tenancy::privileges::has_privileged_hook(&definition.confidential);
    }
    let stack = &translation.stack;
    let refusals = |cluster: &Cluster| tenancy::refusals(cluster.catalog(), stack, &BTreeMap::new(), false);
    let confinement = Confinement { project: stack.name.clone(), images: BTreeSet::new() };
    let builds = translation.builds.values().try_for_each(|it| {
        confinement.check(&job::Build { options: it.options.clone(), ..Default::default() })
    });
    let needed = BTreeSet::from_iter(refusals(&Cluster::default()).into_iter().filter_map(|it| it.1.grant));
    let [before, after] = [Cluster::default(), with_grants(needed)]
        .map(|it| tenancy::refuse(&stack.name, refusals(&it)).map_err(|it| it.message).and(builds.clone()));
    match (verdict, &before, &after) {
        (Allowed, Ok(()), _) => Ok(()),
        (Grant(flags), Err(text), Ok(())) if text.ends_with(&format!("project grant shop {flags}")) => Ok(()),
        (Operator(key), _, Err(text)) if text.contains(key) && text.contains("no grant allows") => Ok(()),
        _ => Err(format!("{before:?}")),
    }
}

#[test]
fn every_key_has_a_verdict_for_deployers_and_gets_it() {
    let (mut unjudged, mut failures) = (BTreeSet::from_iter(leaves("", &schema::PROJECT)), Vec::new());
    let known = unjudged.clone();
    let rows = SERVICE.iter().map(|it| ("services", it)).chain(PROJECT.iter().map(|it| ("", it)));
    for (section, &(parent, keys, sample, verdict)) in rows {
        for key in keys.split(' ') {
            let (path, text) = (join(&join(section, parent), key), sample.replace("K:", &format!("{key}:")));
            assert!(known.contains(&path), "{path} is not in the schema");
            unjudged.remove(&path);
            let fixture = match (section, parent.split('.').next().unwrap()) {
                ("services", _) => service(&text),
                (_, "volumes") => {
                    service(&format!("volumes: [{{type: volume, source: a, target: /a}}]\n\n{text}"))
                }
                (_, kind) if schema::RESOURCES.contains(&kind) => service(&format!("{kind}: [a]\n\n{text}")),
                _ => project(format!("{text}\nservices: {{web: {{image: a}}}}")),
            };
            failures.extend(check(fixture, verdict).err().map(|it| format!("{path}: not {verdict:?}: {it}")));
        }
    }
    failures.extend(unjudged.iter().map(|it| format!("{it} has no row")));
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
