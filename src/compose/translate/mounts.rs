//! A service's volumes and bind mounts, and the data that pins it to a machine.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;

use proa_fleet_model::service::container::{Mount, MountSource, Permissions, ShippedFile};
use proa_fleet_model::service::name::Name;
use proa_fleet_model::service::spec::Volume;
use proa_fleet_model::service::stateful::SLOT;
use proa_volume_model::source::{STACKS_DIRECTORY, escape, fingerprint, implicit_name, is_nfs, is_system};

use super::Service;
use super::shipping::{self, Ownership};
use crate::files::{FileKind, Files, below, clean, is_windows_path, join, parent};
use crate::loader::Project;
use crate::node::Node;
use crate::short_syntax::UNKNOWN_OPTIONS;

/// The data directories of the usual database images. Their lock files do not work between containers.
const DATABASE_DIRECTORIES: &str =
    "/var/lib/postgresql /var/lib/mysql /data/db /bitnami/postgresql /bitnami/mariadb";
const KEY: &str = "volumes";
/// The name of a writable file in its data directory.
const DATA_FILE: &str = "file";
/// The parts of `/usr` that containers borrow from their host.
const USR_TREES: &str =
    "bin include lib lib64 libexec sbin src share/ca-certificates share/dbus-1 share/zoneinfo";

/// An item of `volumes`, possibly another service's through `volumes_from`.
#[derive(Clone, Copy)]
struct Item<'a> {
    node: &'a Node,
    /// The service that declares it.
    owner: &'a str,
    read_only: bool,
}

/// Whether a path in `/usr`, which is read-only on the machines, is the user's and not the operating system's.
fn is_data_in_usr(path: &str) -> bool {
    below("/usr", path).is_some_and(|rest| {
        !matches!(rest, "" | "share") && !USR_TREES.split(' ').any(|tree| below(tree, rest).is_some())
    })
}

/// The data paths on the machine to which any service writes, whichever profiles are active.
pub fn written_paths(project: &Project, files: &dyn Files) -> BTreeSet<String> {
    let services = project.root.map("services").map(|(_, it)| it).chain(project.inactive.values());
    let binds = services
        .flat_map(|it| it.list(KEY))
        .filter(|it| it.text("type") == "bind" && !it.is_set("read_only"));
    let paths = binds.filter_map(|bind| match bind.get("source")? {
        source if is_local_file(files, source) => {
            bind.get("read_only").map(|_| file_directory(project, source))
        }
        source => Some(machine_path(project, source)),
    });
    paths.filter(|path| !is_system(path)).collect()
}

/// The data directory that keeps a local file which some service mounts with an explicit `rw`.
fn file_directory(project: &Project, source: &Node) -> String {
    let root = format!("{STACKS_DIRECTORY}/{}", project.name);
    format!("{root}/_files/{}", escape(&machine_path(project, source)[root.len()..]))
}

/// The path of a bind mount's source on the machine. It does not depend on where the project is checked out.
fn machine_path(project: &Project, source: &Node) -> String {
    let path = clean(&source.string()).replace("{{ .Task.Slot }}", SLOT);
    if !source.is_local {
        return if is_data_in_usr(&path) { format!("/var{path}") } else { path };
    }
    let (mut local, mut remote) = (project.directory.clone(), format!("{STACKS_DIRECTORY}/{}", project.name));
    while below(&local, &path).is_none() && local != "/" {
        local = parent(&local);
        remote.push_str("/_parent");
    }
    join(&remote, below(&local, &path).unwrap_or_default())
}

pub fn translate(service: &mut Service) {
    for source in service.node.list("volumes_from").iter().filter(|it| it.string().starts_with("container:"))
    {
        service.refuse_at(source, "volumes_from", "expected a service of this project, not a container");
    }
    for (target, item) in items(&service.project.root, service.name) {
        if item.node.is_set(UNKNOWN_OPTIONS) {
            service.warn_at(
                item.node,
                KEY,
                "an unknown mount option has no effect; expected ro, rw, z, Z, nocopy or a propagation mode",
            );
        }
        match source(service, item, &target) {
            Ok(Some(source)) => {
                service.container.mounts.push(Mount { source, target, options: options(item) })
            }
            Ok(None) => {}
            Err(message) => service.refuse_at(item.node, KEY, message),
        }
    }
    service.spec.at_most_once |= needs_fencing(service);
    let all = service.spec.volumes.clone();
    service
        .spec
        .volumes
        .retain(|it| !it.read_only || !all.contains(&Volume { read_only: false, ..it.clone() }));
    let starts_first = service.node.text("deploy.update_config.order") == "start-first";
    if all.iter().all(|it| it.read_only) {
        return;
    }
    if service.spec.stateful && starts_first {
        service.ignore("deploy.update_config.order", "a stateful replica stops first");
    }
    service.spec.shares_volumes = !service.spec.stateful && (starts_first || service.replicas > Some(1));
    let is_database =
        |it: &Mount| DATABASE_DIRECTORIES.split(' ').any(|dir| below(dir, &it.target).is_some());
    if service.spec.shares_volumes && service.container.mounts.iter().any(is_database) {
        let key = if starts_first { "deploy.update_config.order" } else { "deploy.replicas" };
        let item = service.node.get(key).or(service.node.get("scale")).unwrap_or(service.node);
        let reason = "this has no effect: two servers would corrupt the same database files; for several, set x-proa.stateful";
        service.warn_at(item, key, reason);
        (service.spec.shares_volumes, service.replicas) = (false, service.replicas.map(|it| it.min(1)));
    }
}

/// Whether a failover could give a second writer to an NFS volume that is meant to have one. The replica on a machine
/// that is only cut off from the cluster may still reach the server.
fn needs_fencing(Service { node, spec, container, replicas, .. }: &Service) -> bool {
    let is_sole_writer = |mount: &Mount| {
        matches!(&mount.source, MountSource::Volume { name, create: Some(options) }
            if is_nfs(options) && (*replicas <= Some(1) || name.contains(SLOT)))
            && !mount.options.iter().any(|it| it == "ro")
    };
    let fails_over = spec.volumes.is_empty() && !spec.global && !spec.job;
    let has_chosen =
        node.get("x-proa.at_most_once").is_some() || node.text("deploy.update_config.order") == "start-first";
    fails_over && !has_chosen && container.mounts.iter().any(is_sole_writer)
}

/// A service's mounts by target. Its own take precedence over those of `volumes_from`.
fn items<'a>(root: &'a Node, name: &'a str) -> BTreeMap<String, Item<'a>> {
    let (mut items, mut visited) = (BTreeMap::new(), BTreeSet::new());
    let mut pending = vec![(name, false)];
    while let Some((owner, read_only)) = pending.pop() {
        let Some(service) = root.entry("services", owner).filter(|_| visited.insert(owner)) else { continue };
        for node in service.list(KEY).iter().filter(|it| owner == name || it.text("type") != "tmpfs") {
            let item = Item { node, owner, read_only: read_only || node.is_set("read_only") };
            items.entry(join("/", node.text("target"))).or_insert(item);
        }
        for source in service.list("volumes_from").iter().filter_map(Node::as_text) {
            let (other, mode) = source.split_once(':').unwrap_or((source, "rw"));
            pending.push((other, read_only || mode == "ro"));
        }
    }
    items
}

/// SELinux labels and `consistency` need no option: the kernel has no SELinux, and mounts are consistent.
fn options(Item { node, read_only, .. }: Item) -> Vec<String> {
    let is_volume = node.text("type") == "volume";
    let options = [
        read_only.then(|| "ro".to_owned()),
        (is_volume && node.is_set("volume.nocopy")).then(|| "nocopy".to_owned()),
        (node.text("bind.recursive") == "disabled").then(|| "bind".to_owned()),
        node.nonzero("bind.propagation").map(Node::string),
        node.nonzero("volume.subpath").map(|path| format!("subpath={}", path.string())),
    ];
    options.into_iter().flatten().collect()
}

/// The source of a mount, or `None` if the mount became a podman option or has been added.
fn source(service: &mut Service, item: Item, target: &str) -> Result<Option<MountSource>, String> {
    let node = item.node;
    if target.trim_start_matches('/').find(':') == Some(1) {
        return Err(
            "invalid target; a single letter is read as a Windows drive, so use a longer volume name"
                .to_owned(),
        );
    }
    if target == "/" || target.contains(':') {
        return Err("invalid target; expected a path below / without ':'".to_owned());
    }
    if !matches!(node.text("bind.propagation").trim_start_matches('r'), "" | "private" | "shared" | "slave") {
        return Err(
            "expected the propagation mode private, shared, slave, rprivate, rshared or rslave".to_owned()
        );
    }
    if node.text("bind.recursive") == "readonly" {
        return Err("recursive: readonly is not supported; use recursive: disabled".to_owned());
    }
    let access = if item.read_only { "ro" } else { "rw" };
    match (node.text("type"), node.nonzero("source")) {
        ("bind", Some(source)) if is_windows_path(&source.string()) => {
            return Err("the source is a Windows path; expected a relative path, a path on the machines, or a volume name of two or more characters".to_owned());
        }
        ("bind", Some(source)) if is_local_file(service.files, source) => {
            file(service, item, source, target)?
        }
        ("bind", Some(source)) => return bind(service, item, source, target).map(Some),
        ("volume", Some(source)) => return named_volume(service, item, &source.string()).map(Some),
        ("volume", None)
            if service.replicas > Some(1) && item.owner == service.name && !service.spec.stateful =>
        {
            service.warn_at(
                node,
                KEY,
                "with several replicas, an anonymous volume is deleted with its container",
            );
            service.option("volume", target);
        }
        ("volume", None) => {
            let name = implicit_name(service.project.name.as_str(), item.owner, target);
            service.spec.volumes.insert(Volume {
                source: name.clone(),
                read_only: item.read_only,
                owned: true,
            });
            let create = Some(create_options(node, "volume.labels", "label").collect());
            return Ok(Some(MountSource::Volume { name, create }));
        }
        ("tmpfs", _) => {
            let size = node.int("tmpfs.size").map(|bytes| format!(",size={bytes}")).unwrap_or_default();
            let mode = node.int("tmpfs.mode").map(|mode| format!(",mode={mode:o}")).unwrap_or_default();
            service.option("tmpfs", format!("{target}:{access}{size}{mode}"));
        }
        (kind, _) => {
            return Err(format!("mounts of type {kind} are not supported; expected volume, bind or tmpfs"));
        }
    }
    Ok(None)
}

fn create_options(node: &Node, key: &str, option: &str) -> impl Iterator<Item = String> {
    node.map(key).map(move |(name, value)| format!("--{option}={name}={}", value.string()))
}

/// Whether the name of one of the service's volumes depends on the slot.
pub fn has_slot_volume(service: &Service) -> bool {
    let root = &service.project.root;
    let mounts = items(root, service.name).into_values().filter(|it| it.node.text("type") == "volume");
    let mut volumes = mounts.filter_map(|it| root.entry(KEY, it.node.text("source")));
    volumes.any(|it| it.text("name").replace(' ', "").contains(SLOT))
}

/// A volume's name with Swarm's templates expanded. The planner expands the slot of a stateful service.
fn volume_name(service: &Service, item: Item, volume: &Node) -> String {
    let (project, name) = (service.project.name.as_str(), volume.text("name"));
    name.replace("{{ ", "{{")
        .replace(" }}", "}}")
        .replace(SLOT, if service.spec.stateful { SLOT } else { "1" })
        .replace("{{.Service.Name}}", &format!("{project}-{}", item.owner))
        .replace(r#"{{index .Service.Labels "com.docker.stack.namespace"}}"#, project)
}

fn named_volume(service: &mut Service, item: Item, key: &str) -> Result<MountSource, String> {
    let volume = service.project.root.entry(KEY, key).expect("references are validated");
    let (path, name) = (format!("volumes.{key}"), volume_name(service, item, volume));
    let file_system = volume.text("driver_opts.type");
    let is_plugin = !matches!(volume.text("driver"), "" | "local");
    let options =
        [(volume, "driver_opts", "opt"), (volume, "labels", "label"), (item.node, "volume.labels", "label")];
    let create: Vec<String> =
        options.into_iter().flat_map(|(node, key, option)| create_options(node, key, option)).collect();
    name.replace(SLOT, "1").parse::<Name>().map_err(|error| format!("volume {key}: {error}"))?;
    if !is_plugin && !volume.is_set("external") && is_nfs(&create) {
        let name =
            nfs_volume(service, item, volume, &name).map_err(|error| format!("volume {key}: {error}"))?;
        return Ok(MountSource::Volume { name, create: Some(create) });
    }
    // The data of such a volume is elsewhere, so it must never be created empty.
    let is_remote = is_plugin || matches!(file_system, "cifs" | "smb3" | "ceph" | "glusterfs");
    let owned = !volume.is_set("external") && !is_remote;
    if is_remote {
        let reason = format!(
            "volume plugins and network file systems other than NFS are not supported; before deploying, \
             create the local volume {name} on the service's machine and copy the data into it"
        );
        service.findings.ignore(volume, &path, if is_plugin { "driver" } else { "driver_opts" }, &reason);
    }
    if volume.get("driver_opts.device").is_some_and(|device| device.is_local) {
        service.findings.refuse(
            volume,
            &path,
            "driver_opts.device",
            "expected an absolute path on the machines; use a bind mount for a path in the project",
        );
    }
    if file_system != "tmpfs" {
        service.spec.volumes.insert(Volume { source: name.clone(), read_only: item.read_only, owned });
    }
    Ok(MountSource::Volume { name, create: owned.then_some(create) })
}

/// podman's name for an NFS volume. Every machine can mount it, so it pins nothing.
fn nfs_volume(service: &mut Service, item: Item, volume: &Node, name: &str) -> Result<String, &'static str> {
    let (device, options) = (volume.text("driver_opts.device"), volume.text("driver_opts.o"));
    let has_address =
        options.split(',').any(|it| it.strip_prefix("addr=").is_some_and(|host| !host.is_empty()));
    if !device.split_once(':').is_some_and(|(server, _)| has_address || !server.is_empty()) {
        return Err(
            "expected the NFS export in driver_opts, as device: HOST:/PATH, or as device: :/PATH with o: addr=HOST",
        );
    }
    // A single replica may assume that it is the only writer.
    let is_sole_writer = !item.read_only && service.replicas <= Some(1);
    if is_sole_writer && service.node.text("deploy.update_config.order") != "start-first" {
        service.spec.update.stop_first = true;
        if let Some(rollback) = &mut service.spec.rollback {
            rollback.stop_first = true;
        }
    }
    // podman cannot change a volume. Under the same name, some machines would keep the previous export.
    let export = [volume.text("driver_opts.type"), device, options].join("\n");
    Ok(format!("{name}_nfs-{:.8}", fingerprint(export.as_bytes())))
}

fn is_local_file(files: &dyn Files, source: &Node) -> bool {
    source.is_local && files.metadata(&source.string()).is_ok_and(|it| it.kind != FileKind::Directory)
}

/// Adds the mount of a local file. Most are configuration, so only an explicit `rw` makes one data that pins its service.
fn file(service: &mut Service, item: Item, source: &Node, target: &str) -> Result<(), String> {
    let path = file_directory(service.project, source);
    let read_only = item.read_only || item.node.get("read_only").is_none();
    let (is_data, mut options) = (service.written.contains(&path), options(Item { read_only, ..item }));
    if read_only && !item.read_only {
        let remedy = "add :ro, or :rw to keep the service's writes and pin it to its machine";
        service.warn_at(source, KEY, format!("{target} is mounted read-only; {remedy}"));
    }
    let key = shipping::ship(
        service,
        source,
        target,
        if is_data { Ownership::Preserve } else { Ownership::RootIfPublic },
    )?;
    let source = if is_data {
        let files = &mut service.confidential.files;
        let directory =
            ShippedFile { content: None, permissions: Permissions { uid: 0, gid: 0, mode: 0o700 } };
        let content = files.insert(key.clone(), directory).expect("it has been shipped");
        files.insert(format!("{key}/{DATA_FILE}"), content);
        options.push(format!("subpath={DATA_FILE}"));
        service.spec.volumes.insert(Volume { source: path.clone(), read_only, owned: true });
        MountSource::Host { path, create: true, seed: Some(key) }
    } else {
        MountSource::Shipped(key)
    };
    service.container.mounts.push(Mount { source, target: target.to_owned(), options });
    Ok(())
}

fn bind(service: &mut Service, item: Item, source: &Node, target: &str) -> Result<MountSource, String> {
    let (local, path) = (source.string(), machine_path(service.project, source));
    if !local.starts_with('/') {
        return Err("invalid source; expected a path".to_owned());
    }
    let overlaps = |other: &String| below(other, &path).or(below(&path, other)).is_some();
    let is_data = !is_system(&path) && (!item.read_only || service.written.iter().any(overlaps));
    let may_create = !item.node.get("bind.create_host_path").is_some_and(Node::is_zero);
    let mut seed = None;
    if source.is_local {
        match service.files.metadata(&local).map(|metadata| metadata.kind) {
            Ok(FileKind::Directory) if is_data => {
                seed = Some(shipping::ship(service, source, target, Ownership::Preserve)?)
            }
            Ok(_) => {
                return shipping::ship(service, source, target, Ownership::RootIfPublic)
                    .map(MountSource::Shipped);
            }
            Err(error) if error.kind() != ErrorKind::NotFound || !may_create => {
                return Err(format!("cannot read {local}: {error}"));
            }
            Err(_) if !is_data || std::path::Path::new(&local).extension().is_some() => {
                service.warn_at(
                    source,
                    KEY,
                    format!("{local} does not exist; a directory is created on the machine in its place"),
                );
            }
            Err(_) => {}
        }
    } else if service.project.home.as_ref().is_some_and(|home| home != "/" && below(home, &path).is_some()) {
        service.warn_at(
            source,
            KEY,
            format!("{path} is a path on the machine; use a relative path to ship local files"),
        );
    } else if is_data_in_usr(&clean(&local)) {
        service.warn_at(source, KEY, format!("using {path}, because /usr is read-only on the machines"));
    }
    if is_data {
        service.spec.volumes.insert(Volume {
            source: path.clone(),
            read_only: item.read_only,
            owned: source.is_local,
        });
    }
    Ok(MountSource::Host {
        path,
        create: source.is_local || (may_create && item.node.get("bind").is_some()),
        seed,
    })
}
