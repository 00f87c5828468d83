//! A `.service` or `.container` file as a service.

use std::collections::{BTreeMap, BTreeSet};

use super::container::Confidential;
use super::name::Name;
use super::network::Network;
use super::route::{PROXY_PORTS, Route};
use super::spec::{
    Attribute, Constraint, Definition, Placement, Resources, Spec, Stack, UpdatePolicy, Volume, Workload,
};
use super::unit_usage::Usage;
use crate::requirements::{Requirements, SECTION};
use crate::unit_file::UnitFile;
use crate::unit_name::{UnitName, UnitType};

/// The `[X-Fleet]` options that only `fleetctl up` reads.
pub const OPTIONS: [&str; 6] =
    ["Replicas", "Route", "UpdateOrder", "UpdateMonitor", "ReserveCPU", "ReserveMemory"];

/// The stack whose only service runs this file.
///
/// # Errors
/// The option that cannot apply to a service, or whose value is invalid.
pub fn stack(unit: &UnitName, file: &UnitFile) -> Result<Stack, String> {
    if unit.unit_type() != UnitType::Service || unit.instance().is_some() {
        return Err(
            "expected NAME.service, NAME@.service or NAME.container; use fleetctl start for other units"
                .into(),
        );
    }
    let name: Name = unit.prefix().parse().map_err(|error| format!("{error}"))?;
    let is_fleet = |section: &str| section.eq_ignore_ascii_case(SECTION);
    let unsupported = file.options().iter().filter(|it| is_fleet(&it.section)).find(|option| {
        matches!(option.name.as_str(), "Replaces" | "Lock") || varies_by_instance(&option.value)
    });
    if let Some(option) = unsupported {
        return Err(format!(
            "{}={} is not supported in a service; use fleetctl start",
            option.name, option.value
        ));
    }
    let instance = super::records::unit_name(&name, 1);
    let mut asks = Requirements::of(&instance, file).map_err(|error| error.to_string())?;
    // A service's volumes have pins of their own.
    asks.pin &= crate::requirements::last_value(file, "Pin").is_some();
    let routes = file.options().iter().filter(|it| is_fleet(&it.section) && it.name == "Route");
    let routes: Vec<Route> = routes.map(|it| route(&it.value)).collect::<Result<_, _>>()?;
    let mut usage = Usage::of(file);
    usage.is_exclusive |= !routes.is_empty();
    let mut placement = placement(&instance, &asks);
    placement.reserve = reservation(file)?;
    placement.max_per_machine = placement.max_per_machine.or(usage.is_exclusive.then_some(1));
    let options = file.options().iter().filter(|it| !is_fleet(&it.section)).cloned().collect();
    let spec = Spec {
        workload: Workload::Unit(UnitFile::of_checked(options).render()),
        global: asks.global,
        job: file.values("Service", "Type").last() == Some("oneshot")
            && file.values("Service", "RemainAfterExit").next().is_none(),
        at_most_once: asks.lock.is_some(),
        placement,
        update: update_policy(file, &usage)?,
        volumes: volumes(&name, usage, &asks)?,
        secrets: asks
            .secrets
            .keys()
            .map(|it| it.parse().map_err(|error| format!("{error}")))
            .collect::<Result<_, _>>()?,
        network: Network { routes, ..Network::default() },
        ..Spec::default()
    };
    let replicas = value(file, "Replicas", "a whole number", |text| text.parse().ok())?;
    if replicas.is_some() && asks.global {
        return Err("Replicas cannot be used with Global".to_owned());
    }
    let definition = Definition {
        replicas,
        spec,
        confidential: Confidential::default(),
        backup: Default::default(),
        auto_update: None,
    };
    Ok(Stack { name: name.clone(), services: BTreeMap::from([(name, definition)]) })
}

fn route(value: &str) -> Result<Route, String> {
    let route: Route = value.parse().map_err(|error| format!("Route=: {error}"))?;
    match route.port {
        Some(port) if !PROXY_PORTS.contains(&port) => Ok(route),
        _ => Err(format!(
            "Route={route}: expected port=PORT with the unit's port on its machine, other than 80 or 443"
        )),
    }
}

pub(super) fn varies_by_instance(text: &str) -> bool {
    ["%i", "%I", "%n", "%N"].iter().any(|specifier| text.contains(specifier))
}

fn value<T>(
    file: &UnitFile,
    name: &str,
    expected: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, String> {
    let text = crate::requirements::last_value(file, name);
    text.map(|text| parse(&text).ok_or_else(|| format!("{name}={text}: expected {expected}"))).transpose()
}

fn placement(instance: &UnitName, asks: &Requirements) -> Placement {
    let require = |attribute, values: Vec<String>| Constraint { attribute, values, negated: false };
    let (own, others): (Vec<_>, Vec<_>) =
        asks.conflicts.iter().partition(|glob| glob.matches(instance.as_str()));
    let id = asks.machine_id.iter().map(|id| require(Attribute::Id, vec![id.to_string()]));
    let metadata = (asks.metadata.iter())
        .map(|(key, values)| require(Attribute::Metadata(key.clone()), values.iter().cloned().collect()));
    let peers = asks
        .machine_of
        .iter()
        .map(|peer| require(Attribute::Unit, vec![peer.as_str().replace('\\', "\\\\")]));
    let rivals = (others.iter())
        .map(|glob| Constraint { negated: true, ..require(Attribute::Unit, vec![glob.to_string()]) });
    let constraints = id.chain(metadata).chain(peers).chain(rivals).collect();
    Placement { constraints, max_per_machine: own.first().map(|_| 1), ..Placement::default() }
}

fn reservation(file: &UnitFile) -> Result<Resources, String> {
    let scaled = |number: &str, factor: f64| {
        number
            .parse::<f64>()
            .ok()
            .filter(|it| (0.0..1e15).contains(it))
            .map(|it| (it * factor).round() as u64)
    };
    let bytes = |text: &str| {
        let mut suffixes = ["K", "M", "G", "T"].into_iter().zip(1..);
        let (number, power) =
            suffixes.find_map(|(it, power)| Some((text.strip_suffix(it)?, power))).unwrap_or((text, 0));
        scaled(number, 1024_f64.powi(power))
    };
    Ok(Resources {
        cpu_millis: value(file, "ReserveCPU", "a number of CPUs, such as 0.5", |it| scaled(it, 1000.0))?
            .unwrap_or(0),
        memory_bytes: value(file, "ReserveMemory", "a size, such as 512M", bytes)?.unwrap_or(0),
    })
}

fn update_policy(file: &UnitFile, usage: &Usage) -> Result<UpdatePolicy, String> {
    let default = UpdatePolicy::default();
    let order = |text: &str| ["start-first", "stop-first"].contains(&text).then(|| text == "stop-first");
    let millis = |text: &str| u64::try_from(proa_base::duration::parse(text).ok()?.as_millis()).ok();
    Ok(UpdatePolicy {
        stop_first: value(file, "UpdateOrder", "start-first or stop-first", order)?
            .unwrap_or(usage.is_exclusive),
        monitor_ms: value(file, "UpdateMonitor", "a duration, such as 10s", millis)?
            .unwrap_or(default.monitor_ms),
        ..default
    })
}

fn volumes(name: &Name, usage: Usage, asks: &Requirements) -> Result<BTreeSet<Volume>, String> {
    if let Some(source) = usage.written.iter().find(|source| varies_by_instance(source)) {
        return Err(format!(
            "the volume {source} would be empty after every update, because each replica has a new instance \
             number; use %p or a fixed name"
        ));
    }
    // The same ID as a plain unit's pin, so a pinned unit that becomes a service stays with its data.
    let pin = asks.pin.then(|| format!("unit:{name}.service"));
    let sources = usage.written.into_iter().map(|source| source.replace("%p", name.as_str())).chain(pin);
    Ok(sources.map(|source| Volume { source, read_only: false, owned: false }).collect())
}
