//! The unit file of a replica.

use super::container::{CONFIDENTIAL_FILE, Container, Instance, PullPolicy};
use super::container_unit::{self, option};
use super::name::Name;
use super::records::{Phase, Replica, Version};
use super::route::Route;
use super::spec::{Condition, Spec, Workload};
use crate::requirements::SECTION;
use crate::unit_file::{UnitFile, UnitOption};

/// The image of a Compose service or a `.container` file, with its pull policy.
pub fn image(spec: &Spec) -> Option<(String, PullPolicy)> {
    match &spec.workload {
        Workload::Container(container) => Some((container.image.clone(), container.pull)),
        Workload::Unit(text) => {
            let file = UnitFile::parse_stored(text).ok()?;
            // Only systemd can expand specifiers and variables.
            let image =
                file.values("Container", "Image").last().filter(|image| !image.contains(['%', '$']))?;
            let policy = match file.values("Container", "Pull").last() {
                Some("never") => PullPolicy::Never,
                Some("always" | "newer") => PullPolicy::Always,
                Some(_) | None => PullPolicy::Missing,
            };
            Some((image.trim_matches('"').to_owned(), policy))
        }
    }
}

/// The unit that pulls the image while a replica is preparing, and otherwise the one that runs it.
pub(super) fn unit(stack: &Name, service: &Name, version: &Version, replica: &Replica) -> UnitFile {
    let mut options = match image(&version.spec) {
        Some(_) if replica.phase == Phase::Preparing => {
            let mut instance = instance(stack, service, version, replica.slot);
            if version.must_pull && version.image.is_none() {
                instance.container.pull = PullPolicy::Always;
            }
            // Only the first pull of a registry's image has to prove that the project may use it.
            instance.confined &= version.image.is_none() && instance.container.pull != PullPolicy::Never;
            container_unit::pull(&instance)
        }
        Some(_) | None => workload(stack, service, version, replica.slot),
    };
    options.push(option(SECTION, "MachineID", replica.machine));
    UnitFile::of_checked(options)
}

/// The options that run one slot of a version, on any machine.
pub(super) fn workload(stack: &Name, service: &Name, version: &Version, slot: u32) -> Vec<UnitOption> {
    let mut options = match &version.spec.workload {
        Workload::Container(_) if version.spec.one_off => {
            container_unit::run_attached(&instance(stack, service, version, slot))
        }
        Workload::Container(_) => container_unit::run(&instance(stack, service, version, slot)),
        Workload::Unit(text) => with_routes(from_text(text, version), &version.spec.network.routes),
    };
    let named = version.secrets.iter().map(|(name, id)| (name.as_str(), id));
    let secrets = version.confidential.iter().map(|id| (CONFIDENTIAL_FILE, id)).chain(named);
    options.extend(secrets.map(|(name, id)| option(SECTION, "Secret", format!("{name}:{id}"))));
    if version.spec.at_most_once {
        options.push(option(SECTION, "Lock", format!("{service}/{slot}")));
    }
    options
}

/// The configuration of one slot's container.
pub fn instance(stack: &Name, service: &Name, version: &Version, slot: u32) -> Instance {
    let spec = version.spec.for_slot(slot);
    let Spec { workload, job, network, .. } = &*spec;
    let mut container = match workload {
        Workload::Container(container) => Container::clone(container),
        Workload::Unit(_) => {
            let (image, pull) = image(&version.spec).unwrap_or_default();
            Container { image, pull, ..Container::default() }
        }
    };
    container.image = version.image.clone().unwrap_or(container.image);
    let mut network = network.clone();
    for route in &mut network.routes {
        route.credentials = version.confidential.clone().filter(|_| route.policy.has_credentials());
    }
    Instance {
        stack: stack.clone(),
        service: service.clone(),
        slot,
        job: *job,
        stateful: !version.spec.volumes.is_empty(),
        confined: version.confined,
        after: version
            .spec
            .depends_on
            .iter()
            .filter(|(_, it)| **it == Condition::Ready)
            .map(|(name, _)| name.clone())
            .collect(),
        container,
        network,
    }
}

/// Puts a unit into rotation after its own start commands, and drains it before its own stop commands.
fn with_routes(mut options: Vec<UnitOption>, routes: &[Route]) -> Vec<UnitOption> {
    if !routes.is_empty() {
        let arguments: String = routes.iter().map(|route| format!(" \"{route}\"")).collect();
        let first_stop = options.iter().position(|it| it.name == "ExecStop").unwrap_or(options.len());
        options.insert(first_stop, option("Service", "ExecStop", "-+/usr/bin/netd drain %n"));
        options.push(option("Service", "ExecStartPost", format!("+/usr/bin/netd register %n{arguments}")));
        options.push(option("Service", "ExecStopPost", "-+/usr/bin/netd unregister %n"));
        options.extend(["Wants", "After"].map(|name| option("Unit", name, "netd.service")));
    }
    options
}

fn from_text(text: &str, version: &Version) -> Vec<UnitOption> {
    let mut options = UnitFile::parse_stored(text).map(|file| file.options().to_vec()).unwrap_or_default();
    options.retain(|option| !option.section.eq_ignore_ascii_case(SECTION));
    let position = |options: &[UnitOption], name: &str| {
        options.iter().rposition(|option| option.section == "Container" && option.name == name)
    };
    if let Some((index, resolved)) = position(&options, "Image").zip(version.image.as_ref()) {
        options[index].value.clone_from(resolved);
    }
    let has_check = position(&options, "HealthCmd").is_some_and(|index| options[index].value != "none");
    if version.spec.job {
        options.push(option("Service", "RemainAfterExit", "yes"));
    } else if has_check && position(&options, "Notify").is_none() {
        options.push(option("Container", "Notify", "healthy"));
    }
    options
}
