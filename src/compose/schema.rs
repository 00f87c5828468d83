//! The keys and types of the Compose specification, which drive checking, merging and output.

use crate::node::{Node, Value};
use crate::{merge, short_syntax as short};
use Kind::*;

/// Converts a short form to the long one. `Ok(None)` keeps the node, and an error says what was expected.
pub type Expand = fn(&Node) -> Result<Option<Value>, &'static str>;

/// The type of a value.
pub enum Kind {
    /// An extension, which is not checked.
    Any,
    Text,
    /// A string, number or boolean, converted to a string.
    Scalar,
    OneOf(&'static [&'static str]),
    Bool,
    Int,
    /// An integer that fits `u32`.
    Count,
    Float,
    Bytes,
    Duration,
    FileMode,
    /// A path that is relative to the project directory.
    Path,
    /// A [`Path`] or a URL.
    BuildContext,
    /// Arguments, or a string to split. An override replaces them.
    Command,
    /// A [`Scalar`] for which null means an empty string.
    Label,
    /// A [`Scalar`] for which null means the value in the client's environment.
    Variable,
    List(&'static Kind),
    /// A list in which an item replaces an earlier one with the same key.
    Keyed(fn(&Node) -> String, &'static Kind),
    /// A mapping with keys that the user chooses.
    Named(&'static Kind),
    /// A mapping with fixed keys. A row holds the space-separated keys of one type.
    Object(&'static [(&'static str, Kind)]),
    /// Modifier: the value has a short form.
    Short(Expand, &'static Kind),
    /// Modifier: zero differs from absence, and is printed.
    Explicit(&'static Kind),
    /// Modifier: null is allowed.
    Nullable(&'static Kind),
    /// Modifier: the key must be present after merging.
    Required(&'static Kind),
}

impl Kind {
    /// This type and the types that its modifiers wrap.
    pub fn layers(&self) -> impl Iterator<Item = &Kind> {
        std::iter::successors(Some(self), |kind| match kind {
            Short(_, inner) | Explicit(inner) | Nullable(inner) | Required(inner) => Some(*inner),
            _ => None,
        })
    }

    /// The type without modifiers.
    pub fn base(&self) -> &Kind {
        self.layers().last().unwrap_or(self)
    }

    pub fn fields(&self) -> impl Iterator<Item = (&'static str, &'static Kind)> + use<> {
        let rows = if let Object(rows) = self.base() { *rows } else { &[] };
        rows.iter().flat_map(|(keys, kind)| keys.split(' ').map(move |key| (key, kind)))
    }

    /// The type of the value at `key`; `None` for an unknown key.
    pub fn field(&self, key: &str) -> Option<&'static Kind> {
        match self.base() {
            Object(_) => {
                let known = self.fields().find(|(name, _)| *name == key).map(|(_, kind)| kind);
                known.or(key.starts_with("x-").then_some(&Any))
            }
            _ => Some(self.element()),
        }
    }

    /// The type of a collection's elements.
    pub fn element(&self) -> &'static Kind {
        match self.base() {
            List(element) | Keyed(_, element) | Named(element) => element,
            Command => &Text,
            _ => &Any,
        }
    }
}

/// The top-level sections that services refer to.
pub const RESOURCES: [&str; 4] = ["networks", "volumes", "secrets", "configs"];

const SET: Kind = Keyed(Node::string, &Text);
const ONE_OR_MORE: Kind = Short(short::single, &SET);
const PATHS: Kind = Short(short::single, &List(&Path));
const LABELS: Kind = Short(short::assignments, &Named(&Label));
const VARIABLES: Kind = Short(short::assignments, &Named(&Variable));
const HOSTS: Kind = Short(short::extra_hosts, &SET);
const OPTIONS: Kind = Named(&Label);
const ULIMITS: Kind =
    Named(&Short(short::ulimit, &Object(&[("soft hard", Required(&Int)), ("single", Int)])));
const GRANT: Kind = Short(
    |node| short::field(node, "source"),
    &Object(&[("source target uid gid", Text), ("mode", Explicit(&FileMode))]),
);

#[rustfmt::skip]
pub static PROJECT: Kind = Object(&[
    ("name version", Text),
    ("include", List(&Short(|node| short::field(node, "path"), &Object(&[
        ("path env_file", PATHS),
        ("project_directory", Path),
    ])))),
    ("services", Named(&SERVICE)),
    ("networks", Named(&Nullable(&Short(short::external, &NETWORK)))),
    ("volumes", Named(&Nullable(&Short(short::external, &Object(&[
        ("name driver", Text),
        ("driver_opts", OPTIONS),
        ("external", Bool),
        ("labels", LABELS),
    ]))))),
    ("secrets", Named(&Short(short::external, &Object(&[
        ("name environment driver template_driver", Text),
        ("file", Path),
        ("driver_opts", OPTIONS),
        ("external", Bool),
        ("labels", LABELS),
    ])))),
    ("configs", Named(&Short(short::external, &Object(&[
        ("name environment content template_driver", Text),
        ("file", Path),
        ("external", Bool),
        ("labels", LABELS),
    ])))),
    ("models", Named(&Object(&[("name model", Text), ("context_size", Int), ("runtime_flags", List(&Text))]))),
]);

#[rustfmt::skip]
const NETWORK: Kind = Object(&[
    ("name driver", Text),
    ("driver_opts", OPTIONS),
    ("external internal attachable", Bool),
    ("enable_ipv4 enable_ipv6", Explicit(&Bool)),
    ("labels", LABELS),
    ("ipam", Object(&[
        ("driver", Text),
        ("options", OPTIONS),
        ("config", Keyed(|pool| pool.text("subnet").to_owned(), &Object(&[
            ("subnet ip_range gateway", Text),
            ("aux_addresses", OPTIONS),
        ]))),
    ])),
]);

#[rustfmt::skip]
pub static SERVICE: Kind = Object(&[
    ("image cgroup_parent container_name cpuset domainname hostname ipc isolation mac_address network_mode pid \
      platform pull_policy pull_refresh_after restart runtime stop_signal user userns_mode uts working_dir", Text),
    ("oom_kill_disable privileged read_only stdin_open tty use_api_socket", Bool),
    ("attach init", Explicit(&Bool)),
    ("cpu_count cpu_period cpu_quota cpu_rt_period cpu_rt_runtime cpu_shares oom_score_adj pids_limit", Int),
    ("scale", Explicit(&Count)),
    ("cpus cpu_percent", Float),
    ("mem_limit mem_reservation mem_swappiness memswap_limit shm_size", Bytes),
    ("stop_grace_period", Explicit(&Duration)),
    ("cgroup", OneOf(&["host", "private"])),
    ("command entrypoint", Explicit(&Command)),
    ("cap_add cap_drop device_cgroup_rules dns_opt external_links links profiles security_opt volumes_from", SET),
    ("expose group_add", Keyed(Node::string, &Scalar)),
    ("dns dns_search tmpfs", ONE_OR_MORE),
    ("annotations labels sysctls", LABELS),
    ("environment", VARIABLES),
    ("env_file", Short(short::single, &Keyed(|file| file.text("path").to_owned(), &ENV_FILE))),
    ("label_file", PATHS),
    ("extra_hosts", HOSTS),
    ("storage_opt", OPTIONS),
    ("ulimits", ULIMITS),
    ("configs", Keyed(merge::config_key, &GRANT)),
    ("secrets", Keyed(merge::secret_key, &GRANT)),
    ("ports", Short(short::ports, &Keyed(merge::port_key, &PORT))),
    ("volumes", Keyed(merge::target_key, &Short(short::mount, &MOUNT))),
    ("devices", Keyed(merge::target_key, &Short(short::device, &Object(&[
        ("source", Required(&Text)),
        ("target permissions", Text),
    ])))),
    ("networks", Short(short::names, &Named(&Nullable(&Object(&[
        ("aliases link_local_ips", SET),
        ("interface_name ipv4_address ipv6_address mac_address", Text),
        ("driver_opts", OPTIONS),
        ("priority gw_priority", Int),
    ]))))),
    ("depends_on", Short(short::depends_on, &Named(&Object(&[
        ("condition", Required(&OneOf(&["service_started", "service_healthy", "service_completed_successfully"]))),
        ("restart", Bool),
        ("required", Explicit(&Bool)),
    ])))),
    ("healthcheck", Object(&[
        ("test", Short(short::health_test, &Command)),
        ("interval timeout start_period start_interval", Explicit(&Duration)),
        ("retries", Explicit(&Count)),
        ("disable", Bool),
    ])),
    ("logging", Object(&[("driver", Text), ("options", OPTIONS)])),
    ("extends", Short(|node| short::field(node, "service"), &Object(&[("service", Text), ("file", Path)]))),
    ("build", Short(|node| short::field(node, "context"), &BUILD)),
    ("deploy", Nullable(&DEPLOY)),
    ("develop", Nullable(&Object(&[("watch", List(&Object(&[
        ("path", Required(&Path)),
        ("action", Required(&OneOf(&["rebuild", "sync", "restart", "sync+restart", "sync+exec"]))),
        ("target", Text),
        ("ignore include", ONE_OR_MORE),
        ("exec", HOOK),
        ("initial_sync", Bool),
    ])))]))),
    ("blkio_config", Object(&[
        ("weight", Count),
        ("weight_device", List(&Object(&[("path", Text), ("weight", Count)]))),
        ("device_read_bps device_read_iops device_write_bps device_write_iops",
            List(&Object(&[("path", Text), ("rate", Bytes)]))),
    ])),
    ("gpus", Short(short::gpus, &DEVICE_REQUESTS)),
    ("pre_start post_start pre_stop", List(&HOOK)),
    ("credential_spec", Object(&[("config file registry", Text)])),
    ("provider", Object(&[("type", Required(&Text)), ("options", Named(&Short(short::single, &List(&Scalar))))])),
    ("models", Short(short::names, &Named(&Nullable(&Object(&[("endpoint_var model_var", Text)]))))),
    ("x-proa", Object(&[
        ("access", Short(short::single, &List(&OneOf(&["store", "cluster", "link-local"])))),
        ("at_most_once", Bool),
        ("schedule auto_update timezone", Text),
        ("timeout failover_delay", Explicit(&Duration)),
        ("stateful", Explicit(&Bool)),
        ("store_prefixes", ONE_OR_MORE),
        ("store_quota", Explicit(&Bytes)),
        ("readiness", READINESS),
        ("backup", BACKUP),
        ("routes", Explicit(&List(&ROUTE))),
    ])),
]);

#[rustfmt::skip]
const ROUTE: Kind = Object(&[
    ("url", Required(&Text)),
    ("port", Explicit(&Count)),
    ("protocol", OneOf(&["http", "h2c", "grpc"])),
    ("strip_prefix compress sticky access_log", Bool),
    ("allow", Explicit(&ONE_OR_MORE)),
    ("basic_auth", Explicit(&Object(&[("users", Required(&ONE_OR_MORE)), ("realm user_header", Text)]))),
    ("rate_limit", Explicit(&Object(&[
        ("requests", Required(&Explicit(&Count))),
        ("period", Explicit(&Duration)),
        ("burst", Explicit(&Count)),
    ]))),
    ("request_headers response_headers", Named(&Label)),
    ("redirect", Short(|node| short::field(node, "to"), &Object(&[("to", Required(&Text)), ("temporary", Bool)]))),
]);

const READINESS: Kind = Object(&[
    ("test", Short(short::health_test, &Command)),
    ("interval timeout", Explicit(&Duration)),
    ("retries", Explicit(&Count)),
]);

#[rustfmt::skip]
const BACKUP: Kind = Short(
    |node| Ok(node.as_map().is_none().then(|| node.mapping([("enabled", node.value.clone())]))),
    &Object(&[
        ("enabled", Explicit(&Bool)),
        ("every max_pause", Explicit(&Duration)),
        ("live", Bool),
        ("exclude", ONE_OR_MORE),
        ("dump", Object(&[
            ("command", Required(&Short(short::health_test, &Command))),
            ("file", Required(&Text)),
            ("replaces", ONE_OR_MORE),
        ])),
        ("verify", Short(
            |node| {
                let key = if matches!(node.value, Value::Bool(_)) { "enabled" } else { "command" };
                Ok(node.as_map().is_none().then(|| node.mapping([(key, node.value.clone())])))
            },
            &Object(&[("enabled", Explicit(&Bool)), ("command", Short(short::health_test, &Command))]),
        )),
    ]),
);

const ENV_FILE: Kind = Short(
    |node| short::field(node, "path"),
    &Object(&[("path", Required(&Path)), ("format", OneOf(&["raw"])), ("required", Bool)]),
);

const PORT: Kind = Short(
    short::port,
    &Object(&[
        ("name mode host_ip protocol app_protocol", Text),
        ("target", Required(&Count)),
        ("published", Scalar),
    ]),
);

#[rustfmt::skip]
const MOUNT: Kind = Object(&[
    ("type", Required(&OneOf(&["bind", "volume", "tmpfs", "cluster", "npipe", "image"]))),
    ("source consistency", Text),
    ("target", Required(&Text)),
    ("read_only", Bool),
    ("bind", Object(&[
        ("propagation", Text),
        ("create_host_path", Explicit(&Bool)),
        ("recursive", OneOf(&["enabled", "disabled", "writable", "readonly"])),
        ("selinux", OneOf(&["z", "Z"])),
    ])),
    ("volume", Object(&[("labels", LABELS), ("nocopy", Bool), ("subpath", Text)])),
    ("tmpfs", Object(&[("size", Bytes), ("mode", Count)])),
    ("image", Object(&[("subpath", Text)])),
]);

#[rustfmt::skip]
const BUILD: Kind = Object(&[
    ("context", BuildContext),
    ("additional_contexts", Short(short::assignments, &Named(&BuildContext))),
    ("dockerfile dockerfile_inline isolation network target", Text),
    ("provenance sbom", Scalar),
    ("no_cache privileged pull", Bool),
    ("cache_from cache_to entitlements platforms tags", SET),
    ("no_cache_filter", ONE_OR_MORE),
    ("args", VARIABLES),
    ("labels", LABELS),
    ("ssh", Short(short::ssh, &SET)),
    ("shm_size", Bytes),
    ("extra_hosts", HOSTS),
    ("secrets", Keyed(merge::secret_key, &GRANT)),
    ("ulimits", ULIMITS),
]);

#[rustfmt::skip]
const DEPLOY: Kind = Object(&[
    ("mode endpoint_mode", Text),
    ("replicas", Explicit(&Count)),
    ("labels", LABELS),
    ("update_config rollback_config", Object(&[
        ("parallelism", Explicit(&Count)),
        ("delay monitor", Duration),
        ("failure_action", Text),
        ("max_failure_ratio", Float),
        ("order", OneOf(&["start-first", "stop-first"])),
    ])),
    ("resources", Object(&[
        ("limits", Object(&[("cpus", Float), ("memory", Bytes), ("pids", Int)])),
        ("reservations", Object(&[
            ("cpus", Float),
            ("memory", Bytes),
            ("devices", DEVICE_REQUESTS),
            ("generic_resources", List(&Object(&[
                ("discrete_resource_spec", Object(&[("kind", Text), ("value", Int)])),
            ]))),
        ])),
    ])),
    ("restart_policy", Object(&[
        ("condition", Text),
        ("delay window", Explicit(&Duration)),
        ("max_attempts", Explicit(&Count)),
    ])),
    ("placement", Object(&[
        ("constraints", List(&Text)),
        ("preferences", List(&Object(&[("spread", Text)]))),
        ("max_replicas_per_node", Count),
    ])),
]);

const DEVICE_REQUESTS: Kind = List(&Short(
    short::device_request,
    &Object(&[("capabilities device_ids", SET), ("count", Int), ("driver", Text), ("options", LABELS)]),
));

const HOOK: Kind = Object(&[
    ("command", Explicit(&Command)),
    ("image user working_dir", Text),
    ("privileged per_replica", Bool),
    ("environment", VARIABLES),
]);
