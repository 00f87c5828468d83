//! A service's `build` section.

use std::collections::BTreeMap;

use proa_fleet_model::images;
use proa_fleet_model::service::container::PullPolicy;

use super::container::is_native;
use super::{Findings, Service, service_name};
use crate::canonical::VARIABLE_VALUE;
use crate::diagnostic::Diagnostic;
use crate::node::Node;

#[rustfmt::skip]
const IGNORED: &[(&str, &str)] = &[
    ("cache_from cache_to", "the machine that builds keeps the layer cache"),
    ("tags",                "the cluster refers to the image by its ID"),
    ("provenance sbom",     "podman creates no attestations"),
    ("isolation",           "it applies only to Windows containers"),
    ("ulimits",             "a build has the limits of its unit"),
];
#[rustfmt::skip]
const REFUSED: &[(&str, &str)] = &[
    ("ssh",                     "the SSH agent is not forwarded; pass a deploy key in build.secrets"),
    ("privileged entitlements", "builds are never privileged"),
];

/// The instructions for building a service's image.
#[derive(Clone, Debug)]
pub struct Build {
    /// The name by which other services and Dockerfiles refer to the image.
    pub name: String,
    /// The repository of the image's reference.
    pub repository: String,
    /// Whether the service has an `image` that a registry may provide instead.
    pub is_optional: bool,
    /// The absolute path or the Git URL of the context.
    pub context: String,
    /// The paths or URLs of further contexts, by name. `service:NAME` and `docker-image://NAME` are images.
    pub contexts: BTreeMap<String, String>,
    /// The Dockerfile.
    pub dockerfile: Dockerfile,
    /// Options of `podman build`.
    pub options: Vec<String>,
    /// The secrets, by ID.
    pub secrets: BTreeMap<String, Secret>,
    /// The keys that have no effect, if an optional build runs.
    pub warnings: Vec<Diagnostic>,
    /// The keys that prevent an optional build.
    pub errors: Vec<Diagnostic>,
}

/// The source of a Dockerfile.
#[derive(Clone, Debug)]
pub enum Dockerfile {
    /// A path that is absolute, or relative to the context.
    Path(String),
    /// The text.
    Inline(String),
}

/// The source of a build secret.
#[derive(Clone, Debug)]
pub enum Secret {
    /// A file on the client.
    File(String),
    /// The value of a variable.
    Value(proa_base::secret::SecretBytes),
}

pub(super) fn translate(service: &mut Service) {
    let (Some(node), Some(name)) =
        (service.node.nonzero("build"), service_name(service.project, service.name))
    else {
        return;
    };
    let (image, path, mut findings) =
        (service.node.text("image"), service.path("build"), Findings::default());
    IGNORED.iter().for_each(|(keys, reason)| findings.ignore(node, &path, keys, reason));
    REFUSED.iter().for_each(|(keys, reason)| findings.refuse(node, &path, keys, reason));
    if !node.list("platforms").iter().any(|it| is_native(&it.string())) {
        findings.refuse(node, &path, "platforms", "machines build only for linux/amd64");
    }
    if !matches!(node.text("network"), "default" | "host" | "none") {
        findings.refuse(node, &path, "network", "expected default, host or none");
    }
    let secrets = node.list("secrets").iter().filter_map(|grant| {
        let found = secret(service, grant);
        found
            .map_err(|reason| findings.errors.insert(grant.diagnostic(format!("{path}.secrets: {reason}"))))
            .ok()
    });
    let secrets = secrets.collect();
    let is_optional = !image.is_empty() && service.node.text("pull_policy") != "build";
    let repository = images::repository(if image.is_empty() { service.name } else { image });
    if !is_optional {
        service.findings.warnings.append(&mut findings.warnings);
        service.findings.errors.append(&mut findings.errors);
        // The client replaces this once it knows the image's ID.
        (service.container.image, service.container.pull) =
            (format!("{}{repository}:unbuilt", images::PREFIX), PullPolicy::Never);
    }
    let build = Build {
        name: if image.is_empty() { name.to_string() } else { image.to_owned() },
        repository,
        is_optional,
        context: node.text("context").to_owned(),
        contexts: node.map("additional_contexts").map(|(name, it)| (name.to_owned(), it.string())).collect(),
        dockerfile: match node.nonzero("dockerfile_inline") {
            Some(text) => Dockerfile::Inline(text.string()),
            None => Dockerfile::Path(node.text("dockerfile").to_owned()),
        },
        options: options(node),
        secrets,
        warnings: findings.warnings.into_iter().collect(),
        errors: findings.errors.into_iter().collect(),
    };
    service.findings.builds.insert(name, build);
}

fn options(node: &Node) -> Vec<String> {
    let pairs =
        |key, option| node.map(key).map(move |(name, value)| format!("--{option}={name}={}", value.string()));
    let mut options = Vec::from_iter(pairs("args", "build-arg").chain(pairs("labels", "label")));
    for (key, option) in [("target", "target"), ("network", "network"), ("shm_size", "shm-size")] {
        options.extend(node.nonzero(key).map(|value| format!("--{option}={}", value.string())));
    }
    options.retain(|it| it != "--network=default");
    options.extend(
        node.list("extra_hosts").iter().map(|it| format!("--add-host={}", it.string().replacen('=', ":", 1))),
    );
    options
        .extend((node.is_set("no_cache") || node.is_set("no_cache_filter")).then(|| "--no-cache".to_owned()));
    options.extend(node.is_set("pull").then(|| "--pull=newer".to_owned()));
    options
}

fn secret(service: &Service, grant: &Node) -> Result<(String, Secret), String> {
    let key = grant.text("source");
    let id =
        if grant.is_set("target") { grant.text("target").trim_start_matches("/run/secrets/") } else { key };
    if id.contains(',') {
        return Err("the ID of a secret cannot contain a comma".into());
    }
    let resource = service.project.root.entry("secrets", key).expect("references are validated");
    let value = resource
        .get(VARIABLE_VALUE)
        .map(|it| Secret::Value(proa_base::secret::SecretBytes(it.string().into_bytes())));
    let source = resource.get("file").map(|it| Secret::File(it.string())).or(value);
    Ok((
        id.to_owned(),
        source.ok_or_else(|| format!("secrets.{key} must have a file, or name a variable that is set"))?,
    ))
}
