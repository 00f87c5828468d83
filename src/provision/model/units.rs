//! systemd units, drop-ins and networkd files, which CoreOS cloud-config and Ignition describe alike.

use crate::reader::{Field, boolean};
use crate::{Content, Entry, Kind, Result, Unit, builder::Builder};

const UNIT_TYPES: [&str; 11] = [
    "service",
    "socket",
    "device",
    "mount",
    "automount",
    "swap",
    "target",
    "path",
    "timer",
    "slice",
    "scope",
];
const NETWORK_TYPES: [&str; 3] = ["network", "netdev", "link"];
const COMMANDS: [&str; 7] =
    ["start", "stop", "restart", "reload", "try-restart", "reload-or-restart", "reload-or-try-restart"];
const ETCD: &str = "etcd.service";
const ETCD_PROGRAMS: [&str; 3] =
    ["=/usr/lib/coreos/etcd-wrapper", "=/usr/lib/flatcar/etcd-wrapper", "=/usr/bin/etcd2"];
/// Units that have CoreOS's names but run different programs.
const EMULATED: [&str; 2] = ["docker.service", "flanneld.service"];
/// Parts of other systems that units refer to.
const MISSING: [&str; 8] = [
    "/bin/rkt",
    "rpm-ostree",
    "kubelet-wrapper",
    "coreos-cloudinit",
    "coreos-install",
    "flatcar-install",
    "afterburn.service",
    "Type=cifs",
];

/// Makes the content of a file from a unit's text.
pub type Render = fn(&str) -> Content;

fn resolve_alias(name: &str) -> &str {
    match name {
        "etcd2.service" | "etcd-member.service" => ETCD,
        "fleet.service" => "fleetd.service",
        _ => name,
    }
}

fn file_name<'a>(field: &Field<'a>) -> Result<&'a str> {
    let name = field.required()?;
    let is_valid = name.bytes().all(|it| it.is_ascii_alphanumeric() || b":-_.\\@".contains(&it));
    match is_valid && (1..=245).contains(&name.len()) && !name.starts_with(['.', '-', '@']) {
        true => Ok(name),
        false => Err(field.error("expected a file name of letters, digits and :-_.\\@")),
    }
}

fn contents<'a>(unit: &Field<'a>) -> Field<'a> {
    unit.get("contents").or(unit.get("content"))
}

fn enabled<'a>(unit: &Field<'a>) -> Field<'a> {
    unit.get("enabled").or(unit.get("enable"))
}

/// The values of a directive in the text of a unit.
fn values<'a>(text: &'a str, directive: &'a str) -> impl Iterator<Item = &'a str> {
    text.lines()
        .filter_map(|it| it.split_once('='))
        .filter(move |(key, _)| key.trim() == directive)
        .map(|it| it.1.trim())
}

/// The name under which a list of units starts or enables etcd. CoreOS had a unit for each major version.
pub fn started_etcd<'a>(units: &Field<'a>) -> Option<&'a str> {
    let is_started = |unit: &Field| {
        let is_on = |field: Field| field.peek().and_then(boolean) == Some(true);
        !is_on(unit.get("mask"))
            && (is_on(enabled(unit)) || unit.get("command").peek().is_some_and(|it| it.ends_with("start")))
    };
    let names: Vec<&str> =
        units.items().into_iter().filter(is_started).filter_map(|it| it.get("name").peek()).collect();
    ["etcd-member.service", "etcd2.service", ETCD].into_iter().find(|it| names.contains(it))
}

pub fn translate(builder: &mut Builder, units: &Field, render: Render) -> Result {
    let etcd = started_etcd(units);
    for unit in units.items() {
        if unit.is_map() && !unit.get("name").is_set() {
            unit.ignore("the unit has no name; check for an extra hyphen");
            continue;
        }
        let name = file_name(&unit.get("name"))?;
        let name = if name.contains('.') { name.to_owned() } else { format!("{name}.service") };
        let kind = name.rsplit('.').next().unwrap_or_default();
        let text = contents(&unit).peek().unwrap_or_default();
        if values(text, "Where").any(|it| std::path::Path::new(it).starts_with("/var/lib/docker")) {
            unit.warn(crate::storage::DOCKER_DIRECTORY);
        }
        unit.get("runtime").ignore_unless(false, "units are always stored in /etc");
        if NETWORK_TYPES.contains(&kind) {
            unit.ignore_keys("command enable enabled", "networkd files apply at boot");
            add_files(builder, &unit, "/etc/systemd/network", &name, render)?;
        } else if !UNIT_TYPES.contains(&kind) {
            return Err(unit
                .get("name")
                .error("expected a name with a unit type, such as .service or .network"));
        } else if let Some(other) = etcd.filter(|it| resolve_alias(&name) == ETCD && *it != name) {
            unit.ignore(&format!("Proa has one etcd, which this file starts as {other}"));
        } else if name == "var.mount" || values(text, "What").any(|it| builder.skipped_devices.contains(it)) {
            unit.ignore("Proa partitions the system disk and mounts /var itself");
        } else {
            add_files(builder, &unit, "/etc/systemd/system", &name, render)?;
            add_state(builder, &unit, &name)?;
        }
    }
    Ok(())
}

fn add_files(builder: &mut Builder, unit: &Field, directory: &str, name: &str, render: Render) -> Result {
    let canonical = resolve_alias(name);
    let (path, content) = (format!("{directory}/{canonical}"), contents(unit));
    let mut files = Vec::new();
    if unit.get("mask").is_on()? {
        content.ignore("the unit is masked");
        builder.add_entry(unit, &path, Entry::new(Kind::Symlink("/dev/null".to_owned())))?;
    } else if content.is_set() {
        files.push((content, path));
    }
    for drop_in in unit.get("drop-ins").items() {
        let (file, content) = (file_name(&drop_in.get("name"))?, contents(&drop_in));
        if !file.ends_with(".conf") {
            drop_in.warn("it is written but has no effect: the name of a drop-in must end in .conf");
        }
        files.push((content, format!("{directory}/{name}.d/{file}")));
    }
    for (field, path) in files {
        let mut text = field.text()?.unwrap_or_default().to_owned();
        if canonical == ETCD {
            text = ETCD_PROGRAMS.iter().fold(text, |text, old| text.replace(old, "=/usr/bin/etcd"));
        }

        let content = builder.charge(&field, render(&text))?;
        builder.add_entry(&field, &path, Entry::file(content, 0o644))?;
    }
    Ok(())
}

/// Reports what will not work in a file, given its path in the unit directory. Returns whether to write it.
pub fn review(field: &Field, path: &str, entry: &Entry) -> bool {
    let name = path.split(".d/").next().unwrap_or(path);
    let text: &String =
        &entry.parts().iter().filter_map(Content::bytes).map(String::from_utf8_lossy).collect();
    if EMULATED.contains(&name)
        && (name == path && !text.is_empty() || values(text, "ExecStart").next().is_some())
    {
        field.ignore(&format!("Proa's {name} runs a different program, which cannot be replaced"));
        return false;
    }
    if name == "fleet.socket" && values(text, "ListenStream").next().is_some() {
        field.warn("ListenStream= of fleet.socket has no effect: set fleet.listen");
    }
    for part in MISSING.iter().filter(|it| text.contains(**it)) {
        field.warn(&format!("{name} refers to {part}, which Proa does not have"));
    }
    if name == "docker.service" && text.contains("DOCKER_OPT") {
        field.warn("DOCKER_OPTS has no effect: use docker.registry-mirror and docker.insecure-registry");
    }
    if name.ends_with(".socket") && values(text, "Service").any(|it| it == "docker.service") {
        field.warn(&format!(
            "{name} is written but has no effect: the Docker API is served only on /run/docker.sock"
        ));
    }
    true
}

fn add_state(builder: &mut Builder, field: &Field, name: &str) -> Result {
    if name == "etcd-member.service" {
        let alias = Kind::Symlink(format!("/usr/lib/systemd/system/{ETCD}"));
        builder.insert("/etc/systemd/system/etcd-member.service", Entry::new(alias));
    }
    let (name, mask) = (resolve_alias(name).to_owned(), field.get("mask").flag()?);
    // Unlike `enabled: false`, the older `enable: false` does not disable a unit.
    let mut enabled = field.get("enabled").flag()?.or(field.get("enable").is_on()?.then_some(true));
    let expected = format!("one of {}", COMMANDS.join(", "));
    let mut command = field.get("command").matching(&expected, |it| COMMANDS.contains(&it))?;
    let stops = command.as_deref() == Some("stop");
    if mask == Some(true) {
        field.ignore_keys(
            if stops { "enable enabled" } else { "enable enabled command" },
            "the unit is masked",
        );
        (enabled, command) = (None, command.filter(|_| stops));
    }
    if mask == Some(true) || enabled == Some(false) || stops {
        match name.as_str() {
            ETCD | "fleetd.service" => field
                .warn(&format!("without {name}, OS updates roll back unless update.health-units omits it")),
            "docker.service" => {
                field.warn("without docker.service, Proa's services cannot run on this machine")
            }
            _ => {}
        }
    }
    let unmask = mask == Some(false);
    if enabled.is_some() || command.is_some() || unmask {
        builder.config.units.push(Unit { name, enabled, unmask, command });
    }
    Ok(())
}
