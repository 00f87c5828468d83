//! Whose container it is: the unit that the asking process belongs to.

/// The engine's own unit. What nobody's unit has asked for belongs to it.
pub const ENGINE: &str = "/system.slice/docker.service";

/// Units whose processes are people at work. What they start outlives their shell.
const SHELLS: &[&str] = &["console-shell@", "getty@", "serial-getty@", "ssh", "user@"];

/// The cgroup of the unit that owns what a process starts, from that process's
/// `/proc/PID/cgroup`.
///
/// Source: cgroups(7): `0::/system.slice/web.service/main`.
pub fn cgroup(text: &str) -> &str {
    let path = text.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or_default();
    let mut end = 0;
    for part in path.split_inclusive('/') {
        end += part.len();
        let name = part.trim_end_matches('/');
        if name.ends_with(".service") {
            let is_shell = SHELLS.iter().any(|start| name.starts_with(start));
            return if is_shell { ENGINE } else { path[..end].trim_end_matches('/') };
        }
    }
    ENGINE
}

/// Whether the process is one that systemd runs before or after a unit's main one.
pub fn is_control(text: &str) -> bool {
    text.trim_end().ends_with(".service/.control")
}

/// Whether the main process must live as long as its container for the unit to be seen as
/// running. `kind` is the unit's `Type=`.
///
/// Where it need not, the unit runs as long as anything in its cgroup.
pub fn waits_for_main(kind: &str) -> bool {
    matches!(kind, "simple" | "exec" | "idle")
}

/// The name of the service whose cgroup this is.
pub fn unit_name(cgroup: &str) -> Option<&str> {
    cgroup.rsplit('/').next().filter(|name| name.ends_with(".service"))
}

/// Whether a process runs in a container, by its `/proc/PID/cgroup`.
pub fn is_in_container(text: &str) -> bool {
    text.contains("/libpod-")
}

/// The output of `systemctl show` for a service.
#[derive(Clone, Debug, Default)]
pub struct Unit(pub String);

impl Unit {
    /// The properties that the methods read.
    pub const PROPERTIES: &str = "ActiveState,SubState,StandardOutput,Type,RemainAfterExit,KillMode,KillSignal,\
                                  SendSIGKILL,ExecStop,TimeoutStopUSec";

    fn values(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.0.lines().filter_map(move |line| line.strip_prefix(name)?.strip_prefix('='))
    }

    /// A property; empty if it is missing.
    pub fn get(&self, name: &'static str) -> &str {
        self.values(name).next().unwrap_or_default()
    }

    /// Whether it is starting or running.
    pub fn is_up(&self) -> bool {
        ["active", "activating", "reloading", "refreshing"].contains(&self.get("ActiveState"))
            && !self.get("SubState").contains("auto-restart")
    }

    /// Whether it takes over an existing container that it starts in the background. A job such as a
    /// backup, which stops a container and starts it again, must not kill it by finishing.
    pub fn adopts(&self) -> bool {
        self.is_up() && (self.get("Type") != "oneshot" || self.get("RemainAfterExit") == "yes")
    }

    /// Whether systemd would signal every process of `container` when the unit stops: no `ExecStop=`
    /// command stops the container first, and none is the stop hook.
    pub fn needs_stop_hook(&self, container: Option<&str>) -> bool {
        let stops = |command: &str| {
            let has = |word: &str| command.split([' ', '/']).any(|other| other == word);
            has("stop-unit") || (has("docker") && has("stop") && container.is_some_and(has))
        };
        // With `truncate:`, one more command would erase the unit's output.
        self.get("KillMode") == "control-group"
            && self.get("StandardOutput") != "truncate"
            && !self.values("ExecStop").any(stops)
    }

    /// `TimeoutStopSec=`; `None` if it is infinite.
    pub fn stop_timeout(&self) -> Option<std::time::Duration> {
        crate::timestamp::duration(&self.get("TimeoutStopUSec").replace(' ', ""))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_belongs_to_the_unit_that_asks() {
        #[rustfmt::skip]
        let cases = [
            ("0::/system.slice/web.service\n",                       "/system.slice/web.service"),
            ("0::/system.slice/web.service/main\n",                  "/system.slice/web.service"),
            ("0::/system.slice/web.service/.control\n",              "/system.slice/web.service"),
            ("0::/system.slice/web.service/libpod-0123/init\n",      "/system.slice/web.service"),
            ("0::/system.slice/system-web.slice/web@1.service/main", "/system.slice/system-web.slice/web@1.service"),
            ("0::/apps.slice/web.service",                           "/apps.slice/web.service"),
            ("0::/system.slice/system-console\\x2dshell.slice/console-shell@ttyS0.service", ENGINE),
            ("0::/user.slice/user-0.slice/session-1.scope",          ENGINE),
            ("0::/",                                                 ENGINE),
            ("",                                                     ENGINE),
        ];
        for (text, want) in cases {
            assert_eq!(cgroup(text), want, "{text}");
        }
    }

    #[test]
    fn only_a_unit_that_stays_adopts_a_container() {
        #[rustfmt::skip]
        let cases = [
            ("ActiveState=active Type=simple",                           true),
            ("ActiveState=activating Type=oneshot RemainAfterExit=yes",  true),
            ("ActiveState=activating Type=oneshot RemainAfterExit=no",   false),
            ("ActiveState=deactivating Type=simple",                     false),
            ("ActiveState=activating SubState=auto-restart Type=simple", false),
        ];
        for (shown, want) in cases {
            assert_eq!(Unit(shown.replace(' ', "\n")).adopts(), want, "{shown}");
        }
    }

    #[test]
    fn the_stop_hook_is_needed_unless_the_unit_stops_the_container() {
        #[rustfmt::skip]
        let cases = [
            ("control-group", "",                                true),
            ("control-group", "/usr/bin/etcdctl rm /web",        true),
            ("control-group", "/usr/bin/docker stop web2",       true),
            ("control-group", "/usr/bin/docker stop -t 3 web",   false),
            ("control-group", "/usr/bin/dockerd hook stop-unit", false),
            ("none",          "",                                false),
        ];
        for (mode, stop, want) in cases {
            let unit = Unit(format!("KillMode={mode}\nExecStop={{ argv[]={stop} ; pid=0 }}"));
            assert_eq!(unit.needs_stop_hook(Some("web")), want, "{mode} {stop}");
        }
    }
}
