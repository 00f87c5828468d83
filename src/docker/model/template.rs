//! Templates of `docker inspect`, with the names and forms that the engine has.
//!
//! Until 2015 Docker filled them from a container's JSON: ports were maps, and were printed as
//! such. Units cut the port out of `[map[HostIp:0.0.0.0 HostPort:49153]]`.

/// The ports of a container, before the port that is asked for.
const PORTS: &str = "index .NetworkSettings.Ports ";

/// The same template for the engine.
pub fn modern(text: &str) -> String {
    // The key variable of a loop over the networks: `range $name, $network := .NetworkSettings.Networks`.
    let mut network_name = None;
    map_actions(text, |action| {
        if let Some((key, rest)) = action.trim().strip_prefix("range ").and_then(|rest| rest.split_once(','))
        {
            network_name = rest.ends_with(".Networks").then(|| key.trim().to_owned());
        }
        if network_name.as_deref() == Some(action.trim()) {
            return r#"{{if eq KEY "podman"}}bridge{{else}}{{KEY}}{{end}}"#.replace("KEY", action.trim());
        }
        let action = map_fields(action, |path| {
            let renamed = format!("{path}.").replace(".Networks.bridge.", ".Networks.podman.");
            renamed[..path.len()].to_owned()
        });
        translate(&action.replace(r#".Networks "bridge""#, r#".Networks "podman""#))
    })
}

/// Fields of `docker info`, and podman's expressions for them.
#[rustfmt::skip]
const INFO: &[(&str, &str)] = &[
    (".Architecture",         r#""x86_64""#),
    (".CgroupDriver",         ".Host.CgroupManager"),
    (".CgroupVersion",        "(slice .Host.CgroupsVersion 1)"),
    (".Containers",           ".Store.ContainerStore.Number"),
    (".ContainersPaused",     ".Store.ContainerStore.Paused"),
    (".ContainersRunning",    ".Store.ContainerStore.Running"),
    (".ContainersStopped",    ".Store.ContainerStore.Stopped"),
    (".DefaultRuntime",       ".Host.OCIRuntime.Name"),
    (".DockerRootDir",        ".Store.GraphRoot"),
    (".Driver",               ".Store.GraphDriverName"),
    (".Images",               ".Store.ImageStore.Number"),
    (".KernelVersion",        ".Host.Kernel"),
    (".LoggingDriver",        ".Host.LogDriver"),
    (".MemTotal",             ".Host.MemTotal"),
    (".NCPU",                 ".Host.CPUs"),
    (".Name",                 ".Host.Hostname"),
    (".OSType",               ".Host.OS"),
    (".OSVersion",            ".Host.Distribution.Version"),
    (".OperatingSystem",      ".Host.Distribution.Distribution"),
    (".ServerVersion",        ".Version.Version"),
    (".Swarm.LocalNodeState", r#""inactive""#),
];

/// A template of `docker info` for podman.
pub fn info(text: &str) -> String {
    let field =
        |path: &str| INFO.iter().find(|(docker, _)| *docker == path).map_or(path, |row| row.1).to_owned();
    map_actions(text, |action| format!("{{{{{}}}}}", map_fields(action, field)))
}

/// Replaces each whole field path in an action, such as `.State.Pid`.
fn map_fields(action: &str, replace: impl Fn(&str) -> String) -> String {
    let is_separator = |c: char| !c.is_alphanumeric() && !"._$".contains(c);
    let replace = |part: &str| {
        let path = part.trim_end_matches(is_separator);
        replace(path) + &part[path.len()..]
    };
    action.split_inclusive(is_separator).map(replace).collect()
}

/// Replaces each action, including its braces.
fn map_actions(text: &str, mut translate: impl FnMut(&str) -> String) -> String {
    let mut parts = text.split("{{");
    let mut modern = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once("}}") {
            Some((action, rest)) => {
                modern += &translate(action);
                modern += rest;
            }
            // Not closed: the engine says so.
            None => modern = modern + "{{" + part,
        }
    }
    modern
}

/// One action, with its braces.
fn translate(action: &str) -> String {
    match action.trim().strip_prefix(PORTS).map(str::trim) {
        Some(port) if !port.contains([' ', ')', '|']) => format!(
            "[{{{{range {PORTS}{port}}}}}map[HostIp:{{{{or .HostIP \"0.0.0.0\"}}}} HostPort:{{{{.HostPort}}}}]{{{{end}}}}]"
        ),
        _ => format!("{{{{{}}}}}", action.replace(".HostIp", ".HostIP")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_printed_as_maps() {
        #[rustfmt::skip]
        let cases = [
            ("{{ index .NetworkSettings.Ports \"9000/tcp\"}}",
             "[{{range index .NetworkSettings.Ports \"9000/tcp\"}}map[HostIp:{{or .HostIP \"0.0.0.0\"}} HostPort:{{.HostPort}}]{{end}}]"),
            ("{{(index (index .NetworkSettings.Ports \"80/tcp\") 0).HostIp}}", "{{(index (index .NetworkSettings.Ports \"80/tcp\") 0).HostIP}}"),
            ("{{.State.Running}} {{.Id}}", "{{.State.Running}} {{.Id}}"),
            ("{{.N.Networks.bridge.IP}} {{.N.Networks.bridge2}}", "{{.N.Networks.podman.IP}} {{.N.Networks.bridge2}}"),
            ("{{index .N.Networks \"bridge\"}}", "{{index .N.Networks \"podman\"}}"),
            ("no template {{", "no template {{"),
        ];
        for (old, want) in cases {
            assert_eq!(modern(old), want);
        }
    }
}
