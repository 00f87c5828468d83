//! The options of the commands whose arguments must be found.
//!
//! Source: Docker's reference (1.0 and current), and `podman COMMAND --help` of podman 5.4.

use crate::options::Table;

/// `run` and `create`.
#[rustfmt::skip]
pub const RUN: Table = Table {
    switches: &[
        "detach", "disable-content-trust", "env-host", "help", "http-proxy", "init", "interactive",
        "no-healthcheck", "no-hostname", "no-hosts", "oom-kill-disable", "passwd", "privileged",
        "publish-all", "quiet", "read-only", "read-only-tmpfs", "replace", "rm", "rmi", "rootfs",
        "sig-proxy", "tls-verify", "tty", "unsetenv-all", "use-api-socket",
    ],
    valued: &[
        "add-host", "annotation", "arch", "attach", "authfile", "blkio-weight", "blkio-weight-device",
        "cap-add", "cap-drop", "cgroup-conf", "cgroup-parent", "cgroupns", "cgroups", "chrootdirs",
        "cidfile", "conmon-pidfile", "cpu-count", "cpu-percent", "cpu-period", "cpu-quota", "cpu-rt-period",
        "cpu-rt-runtime", "cpu-shares", "cpus", "cpuset", "cpuset-cpus", "cpuset-mems", "decryption-key",
        "detach-keys", "device", "device-cgroup-rule", "device-read-bps", "device-read-iops",
        "device-write-bps", "device-write-iops", "dns", "dns-opt", "dns-option", "dns-search", "domainname",
        "entrypoint", "env", "env-file", "env-merge", "expose", "gidmap", "gpus", "group-add",
        "group-entry", "health-cmd", "health-interval", "health-log-destination", "health-max-log-count",
        "health-max-log-size", "health-on-failure", "health-retries", "health-start-interval",
        "health-start-period", "health-startup-cmd", "health-startup-interval", "health-startup-retries",
        "health-startup-success", "health-startup-timeout", "health-timeout", "hostname", "hosts-file",
        "hostuser", "image-volume", "init-ctr", "init-path", "ip", "ip6", "ipc", "isolation",
        "kernel-memory", "label", "label-file", "link", "link-local-ip", "log-driver", "log-opt",
        "lxc-conf", "mac-address", "memory", "memory-reservation", "memory-swap", "memory-swappiness",
        "mount", "name", "net", "net-alias", "network", "network-alias", "oom-score-adj", "os",
        "passwd-entry", "personality", "pid", "pidfile", "pids-limit", "platform", "pod", "pod-id-file",
        "preserve-fd", "preserve-fds", "publish", "pull", "rdt-class", "requires", "restart", "retry",
        "retry-delay", "runtime", "sdnotify", "seccomp-policy", "secret", "security-opt", "shm-size",
        "shm-size-systemd", "signature-policy", "stop-signal", "stop-timeout", "storage-opt", "subgidname",
        "subuidname", "sysctl", "systemd", "timeout", "tmpfs", "tz", "uidmap", "ulimit", "umask",
        "unsetenv", "user", "userns", "uts", "variant", "volume", "volume-driver", "volumes-from",
        "workdir",
    ],
    letters: &[
        ('P', "publish-all"), ('a', "attach"), ('c', "cpu-shares"), ('d', "detach"), ('e', "env"),
        ('h', "hostname"), ('i', "interactive"), ('l', "label"), ('m', "memory"), ('p', "publish"),
        ('q', "quiet"), ('t', "tty"), ('u', "user"), ('v', "volume"), ('w', "workdir"),
    ],
};

/// `exec`.
#[rustfmt::skip]
pub const EXEC: Table = Table {
    switches: &[
        "detach", "help", "interactive", "latest", "privileged", "tty",
    ],
    valued: &[
        "detach-keys", "env", "env-file", "preserve-fd", "preserve-fds", "user", "workdir",
    ],
    letters: &[
        ('d', "detach"), ('e', "env"), ('i', "interactive"), ('l', "latest"), ('t', "tty"), ('u', "user"),
        ('w', "workdir"),
    ],
};

/// `ps`.
#[rustfmt::skip]
pub const PS: Table = Table {
    switches: &[
        "all", "external", "help", "latest", "no-trunc", "noheading", "notrunc", "ns", "pod", "quiet",
        "size", "sync",
    ],
    valued: &[
        "before", "filter", "format", "last", "since", "sort", "watch",
    ],
    letters: &[
        ('a', "all"), ('f', "filter"), ('l', "latest"), ('n', "last"), ('p', "pod"), ('q', "quiet"),
        ('s', "size"), ('w', "watch"),
    ],
};

/// `start`.
#[rustfmt::skip]
pub const START: Table = Table {
    switches: &[
        "all", "attach", "help", "interactive", "latest", "sig-proxy",
    ],
    valued: &[
        "detach-keys", "filter",
    ],
    letters: &[
        ('a', "attach"), ('f', "filter"), ('i', "interactive"), ('l', "latest"),
    ],
};

/// `stop` and `restart`.
#[rustfmt::skip]
pub const STOP: Table = Table {
    switches: &[
        "all", "help", "ignore", "latest", "running",
    ],
    valued: &[
        "cidfile", "filter", "signal", "time", "timeout",
    ],
    letters: &[
        ('a', "all"), ('f', "filter"), ('i', "ignore"), ('l', "latest"), ('s', "signal"), ('t', "time"),
    ],
};

/// `logs`.
#[rustfmt::skip]
pub const LOGS: Table = Table {
    switches: &[
        "color", "details", "follow", "help", "latest", "names", "timestamps",
    ],
    valued: &[
        "since", "tail", "until",
    ],
    letters: &[
        ('f', "follow"), ('l', "latest"), ('n', "tail"), ('t', "timestamps"),
    ],
};

/// The options of `build` that take no separate value.
#[rustfmt::skip]
pub const BUILD_SWITCHES: &[&str] = &[
    "D", "all-platforms", "compat-volumes", "compress", "disable-compression", "disable-content-trust",
    "force-rm", "help", "http-proxy", "identity-label", "layers", "load", "logsplit", "no-cache",
    "no-hostname", "no-hosts", "omit-history", "pull", "q", "quiet", "rm", "skip-unused-stages",
    "squash", "squash-all", "stdin", "tls-verify",
];
