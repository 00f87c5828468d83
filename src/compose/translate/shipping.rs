//! Files that travel with a service: secrets, configs and the sources of relative bind mounts.

use proa_fleet_model::service::container::{
    MAX_CONFIDENTIAL_BYTES, Mount, MountSource, Permissions, SecretBytes, ShippedFile,
};
use proa_fleet_model::service::name::Name;
use proa_volume_model::source::escape;

use super::{Service, count};
use crate::canonical::VARIABLE_VALUE;
use crate::files::{FileKind, Metadata, below, clean, join};
use crate::node::Node;

/// The stored size of a file's attributes. It also bounds the number of empty files.
const ENTRY_BYTES: usize = 128;
/// Swarm's default, which any user in the container can read.
const DEFAULT_MODE: u32 = 0o444;

/// The rule for the owner and mode of shipped files.
#[derive(Clone, Copy)]
pub enum Ownership {
    /// As on the client, which is what a bind mount shows.
    Preserve,
    /// World-readable files belong to root, so that another user's checkout is the same version.
    RootIfPublic,
    Fixed(Permissions),
}

impl Ownership {
    fn apply(self, Metadata { kind, permissions }: Metadata) -> Permissions {
        match self {
            Self::RootIfPublic if permissions.mode & 0o004 != 0 => Permissions {
                uid: 0,
                gid: 0,
                mode: if permissions.mode & 0o100 == 0 { 0o644 } else { 0o755 },
            },
            Self::Preserve | Self::RootIfPublic => permissions,
            Self::Fixed(fixed) if kind == FileKind::Directory => {
                Permissions { mode: fixed.mode | 0o111, ..fixed }
            }
            Self::Fixed(fixed) => fixed,
        }
    }
}

/// Counts `bytes` against the service's limit.
pub fn reserve(service: &mut Service, bytes: usize) -> Result<(), String> {
    service.confidential_bytes += bytes;
    match service.confidential_bytes <= MAX_CONFIDENTIAL_BYTES {
        true => Ok(()),
        false => Err(format!(
            "the service's environment and shipped files exceed {} MiB; put large files in the image, or move data out of the project and upload it with proactl volume import --volume PROJECT:./PATH",
            MAX_CONFIDENTIAL_BYTES >> 20
        )),
    }
}

fn add(
    service: &mut Service,
    key: &str,
    content: Option<Vec<u8>>,
    permissions: Permissions,
) -> Result<(), String> {
    // Content is stored as base64.
    reserve(service, ENTRY_BYTES + key.len() + content.as_ref().map_or(0, |it| it.len().div_ceil(3) * 4))?;
    service
        .confidential
        .files
        .insert(key.to_owned(), ShippedFile { content: content.map(SecretBytes), permissions });
    Ok(())
}

/// Adds the file or directory tree at `source` for a mount on `target`, and returns its key.
pub fn ship(
    service: &mut Service,
    source: &Node,
    target: &str,
    ownership: Ownership,
) -> Result<String, String> {
    let files = service.files;
    let root = files
        .canonicalize(&source.string())
        .map_err(|error| format!("cannot read {}: {error}", source.string()))?;
    let mut pending = vec![(root.clone(), escape(target))];
    while let Some((path, key)) = pending.pop() {
        let unreadable = |error| format!("cannot read {path}: {error}");
        let metadata = files.metadata(&path).map_err(unreadable)?;
        let is_directory = metadata.kind == FileKind::Directory;
        if metadata.kind == FileKind::Special && path != "/dev/null" {
            return Err(format!("cannot ship {path}: expected a regular file or a directory"));
        }
        let remaining = MAX_CONFIDENTIAL_BYTES.saturating_sub(service.confidential_bytes);
        let content =
            (!is_directory).then(|| files.read(&path, remaining + 1)).transpose().map_err(unreadable)?;
        if path != root && content.as_deref().and_then(proa_key::role_in).is_some_and(proa_key::Role::is_root)
        {
            service.findings.warnings.insert(source.diagnostic(format!(
                "{path} is not shipped: it gives root access to a cluster; to ship it anyway, mount that file itself"
            )));
            continue;
        }
        add(service, &key, content, ownership.apply(metadata))?;
        let names = if is_directory { files.list(&path).map_err(unreadable)? } else { Vec::new() };
        for name in names.iter().filter(|name| *name != ".git") {
            let child = join(&path, name);
            // In a bind mount, a link that leaves the directory does not reach the client's files either.
            match files.canonicalize(&child) {
                Ok(real) if below(&root, &real).is_some() && below(&real, &path).is_none() => {
                    pending.push((real, format!("{key}/{name}")))
                }
                Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                    return Err(unreadable(error));
                }
                _ => service.findings.warnings.extend([source.diagnostic(format!(
                    "{child} is not shipped: the symbolic link is broken, loops or leaves the directory"
                ))]),
            }
        }
    }
    Ok(escape(target))
}

pub fn secrets_and_configs(service: &mut Service) {
    for (section, directory) in [("secrets", "/run/secrets"), ("configs", "/")] {
        for grant in service.node.list(section) {
            let target =
                clean(&join(directory, grant.text(if grant.is_set("target") { "target" } else { "source" })));
            match grant_source(service, section, grant, &target) {
                Ok(source) => {
                    service.container.mounts.push(Mount { source, target, options: vec!["ro".to_owned()] })
                }
                Err(message) => service.refuse_at(grant, section, message),
            }
        }
    }
}

fn grant_source(
    service: &mut Service,
    section: &str,
    grant: &Node,
    target: &str,
) -> Result<MountSource, String> {
    if target == "/" || service.container.mounts.iter().any(|mount| mount.target == target) {
        return Err(format!("{target} is already a mount point"));
    }
    let key = grant.text("source");
    let resource = service.project.root.entry(section, key).expect("references are validated");
    let path = format!("{section}.{key}");
    service.findings.ignore(resource, &path, "labels", "secrets and configs are not Docker objects");
    service.findings.refuse(
        resource,
        &path,
        "driver driver_opts template_driver",
        "drivers are not supported; provide the final content",
    );
    let id = |key| {
        grant
            .nonzero(key)
            .map_or(Ok(0), |id| id.string().parse())
            .map_err(|_| format!("expected a numeric {key}"))
    };
    let mode = count(grant, "mode").map(|mode| mode & 0o777);
    let mut permissions =
        Permissions { uid: id("uid")?, gid: id("gid")?, mode: mode.unwrap_or(DEFAULT_MODE) };
    if resource.is_set("external") {
        let name: Name = resource.text("name").parse().map_err(|error| format!("{key}: {error}"))?;
        service.spec.secrets.insert(name.clone());
        return Ok(MountSource::Secret(name, permissions));
    }
    if let Some(file) = resource.get("file") {
        // Docker Compose bind-mounts the file, so a script stays executable.
        if mode.is_none()
            && service.files.metadata(&file.string()).is_ok_and(|it| it.permissions.mode & 0o100 != 0)
        {
            permissions.mode |= 0o111;
        }
        return ship(service, file, target, Ownership::Fixed(permissions)).map(MountSource::Shipped);
    }
    // The name is not quoted, because `environment: $PASSWORD` is a common mistake.
    let content = resource.get("content").or(resource.get(VARIABLE_VALUE));
    let content =
        content.ok_or_else(|| format!("{path}.environment does not name a variable that is set"))?;
    add(service, &escape(target), Some(content.string().into_bytes()), permissions)?;
    Ok(MountSource::Shipped(escape(target)))
}
