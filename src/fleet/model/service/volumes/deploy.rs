//! The checks of `fleetctl up` that keep a changed file from abandoning data.

use std::collections::BTreeSet;

use proa_volume_model::source::{self, STACKS_DIRECTORY};

use super::{create_options, id, image, operations, replicas, repository, short_name, users};
use crate::api::ApiError;
use crate::service::catalog::Catalog;
use crate::service::container::MountSource;
use crate::service::name::Name;
use crate::service::spec::{Spec, Volume, Workload};
use crate::service::submit::Submission;

/// A hash of the service, image and target for which a stack mounts a relative directory. A renamed project keeps it.
pub(crate) fn purpose(stack: &Name, service: &Name, spec: &Spec, source: &str) -> Option<String> {
    let mount = spec
        .mounts()
        .iter()
        .find(|it| matches!(&it.source, MountSource::Host { path, .. } if path == source))?;
    let parts = [short_name(stack, service), repository(spec)?, relative(source)?, &mount.target];
    Some(source::fingerprint(parts.join("\n").as_bytes())[..16].to_owned())
}

/// The path of a stack's directory, relative to its project.
fn relative(source: &str) -> Option<&str> {
    let rest = source.strip_prefix(STACKS_DIRECTORY)?.strip_prefix('/')?;
    Some(rest.split_once('/').map_or("", |(_, path)| path))
}

/// Checks one service's new definition, and returns the warnings.
pub(crate) fn check(
    catalog: &Catalog,
    submission: &Submission,
    service: &Name,
    spec: &Spec,
) -> Result<Vec<String>, ApiError> {
    let (stack, old) = (&submission.stack.name, catalog.target(service).map(|it| &it.spec));
    let before = || old.into_iter().flat_map(|it| it.volumes_of(1));
    operations::check_idle(
        catalog,
        &Vec::from_iter(old.into_iter().chain([spec]).flat_map(Spec::all_sources)),
    )?;
    let conflict = |reason: String| ApiError::new(409, format!("service {service}: {reason}"));
    let mut warnings = replicas::check_conversion(catalog, submission, service, spec).map_err(conflict)?;
    if let Some(old) = old.filter(|_| !submission.options.new_volumes) {
        check_anonymous((stack, service), old, spec).map_err(conflict)?;
    }
    let count = submission.stack.services[service]
        .replicas
        .or(catalog.services.get(service).map(|it| it.stopped.unwrap_or(it.replicas)));
    for slot in spec.slots(count.unwrap_or(1)) {
        let (old, spec) = (old.map(|it| it.for_slot(slot)), &*spec.for_slot(slot));
        for volume in &spec.volumes {
            check_options(catalog, old.as_deref(), spec, volume).map_err(conflict)?;
            let is_new = old.iter().flat_map(|it| &it.volumes).all(|it| it.source != volume.source);
            if is_new && !catalog.volumes.contains_key(&id(stack, volume)) {
                warnings.extend(
                    check_new(catalog, submission, (service, spec), &volume.source).map_err(conflict)?,
                );
            }
        }
    }
    let specs = || submission.stack.services.values().map(|it| &it.spec).chain([spec]);
    let dropped =
        before().map(|it| id(stack, &it)).filter(|id| !specs().any(|it| super::uses(stack, it, id)));
    warnings.extend(dropped.map(|id| {
        format!("{service} no longer uses the volume {id}; its data is kept for proactl volume export")
    }));
    Ok(warnings)
}

/// With several replicas, an anonymous volume is temporary, so it would replace the one that has the data.
fn check_anonymous((stack, service): (&Name, &Name), old: &Spec, spec: &Spec) -> Result<(), String> {
    let Workload::Container(container) = &spec.workload else { return Ok(()) };
    for path in container.options.iter().filter_map(|it| it.strip_prefix("--volume=")) {
        let name = image::volume_name(stack, service, path);
        if old.volumes.iter().any(|it| it.source == name) {
            return Err(format!(
                "with several replicas, {path} would start empty, but its data is in the volume {name}; make the \
                 service stateful, list the path under tmpfs, or pass --new-volumes"
            ));
        }
    }
    Ok(())
}

/// podman cannot change a volume, and would keep using the old device.
fn check_options(
    catalog: &Catalog,
    old: Option<&Spec>,
    spec: &Spec,
    Volume { source, .. }: &Volume,
) -> Result<(), String> {
    let driver = |options: &Vec<String>| -> BTreeSet<String> {
        options.iter().filter_map(|it| Some(it.strip_prefix("--opt=")?.to_owned())).collect()
    };
    let pin = catalog.volumes.get(source).map(|it| it.machine);
    let disks = catalog.disks.iter().filter(|(id, _)| pin.is_none_or(|it| it == **id));
    let mut copies =
        disks.filter_map(|(_, it)| it.copies.get(source)).filter(|it| it.is_candidate() && !it.empty);
    let existing = match copies.next() {
        Some(copy) => copy.identity.options.as_ref(),
        // The machine creates an empty volume again.
        None if pin.is_none_or(|it| catalog.disks.contains_key(&it)) => None,
        None => old.and_then(|it| create_options(it, source)),
    };
    match existing.map(driver).filter(|it| create_options(spec, source).is_some_and(|new| driver(new) != *it))
    {
        None => Ok(()),
        Some(options) => Err(format!(
            "the volume {source} exists with other driver_opts ({}); keep those, give it a new name and import its data, \
             or run fleetctl down and proactl volume remove {source}",
            if options.is_empty() { "none".to_owned() } else { Vec::from_iter(options).join(", ") }
        )),
    }
}

/// Compares a volume that a stack has never used with those of the other stacks.
fn check_new(
    catalog: &Catalog,
    submission: &Submission,
    (service, spec): (&Name, &Spec),
    source: &str,
) -> Result<Option<String>, String> {
    let stack = &submission.stack.name;
    let others = catalog.volumes.iter().filter(|(_, it)| !it.deleting);
    let mut others =
        others.filter_map(|(id, it)| Some((id, it.stack.as_ref().filter(|it| *it != stack)?, it)));
    if source::is_host_path(source) {
        return Ok(others.find(|(.., it)| it.source == source).map(|(_, other, it)| {
            let machine = it.machine.short();
            format!("the stack {other} uses {source} on machine {machine}; {service} shares it unless its constraints exclude that machine")
        }));
    }
    let has_data = catalog.disks.values().any(|it| it.copies.get(source).is_some_and(|it| it.is_candidate()));
    if has_data || submission.options.new_volumes {
        return Ok(None);
    }
    let is_unused = |id: &String| users(catalog, id).all(|it| catalog.services[it].removing);
    let Some(path) = relative(source) else {
        let key = source
            .strip_prefix(stack.as_str())
            .filter(|_| catalog.services.values().all(|it| it.stack != *stack));
        let namesake = others
            .find(|(id, other, _)| key.is_some() && id.strip_prefix(other.as_str()) == key && is_unused(id));
        return Ok(namesake.map(|(id, other, _)| {
            format!("{source} starts empty; the volume {id} belongs to the project {other}")
        }));
    };
    let (shown, purpose) = (
        format!("./{path}").replace("./_parent", "..").replace("_parent", ".."),
        purpose(stack, service, spec, source),
    );
    let mut warning = None;
    for (id, other, record) in others.filter(|(.., it)| relative(&it.source) == Some(path)) {
        let text = format!(
            "{shown} would start empty, because each project has its own, but the project {other} has data in it"
        );
        let is_alike = record.purpose.is_none() || record.purpose == purpose;
        if path.starts_with("_parent") || (is_alike && is_unused(id)) {
            return Err(format!(
                "{text}; deploy with -p {other}, copy the data with proactl volume import, or pass --new-volumes"
            ));
        }
        warning = warning.or(is_alike.then(|| text.replace("would start", "starts")));
    }
    Ok(warning)
}
