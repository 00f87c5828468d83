//! `docker run` and `docker create` as the engine's words.

use crate::{
    link::Link,
    options::{Opt, Table},
};

/// The options of `run` and `create`.
///
/// Source: the reference of `docker run`, and that of docker 1.0 for what is gone since.
const TABLE: Table = Table {
    switches: &[
        "detach",
        "disable-content-trust",
        "help",
        "init",
        "interactive",
        "no-healthcheck",
        "oom-kill-disable",
        "privileged",
        "publish-all",
        "quiet",
        "read-only",
        "rm",
        "sig-proxy",
        "tty",
    ],
    valued: &[
        "add-host",
        "annotation",
        "attach",
        "blkio-weight",
        "blkio-weight-device",
        "cap-add",
        "cap-drop",
        "cgroup-parent",
        "cgroupns",
        "cidfile",
        "cpu-count",
        "cpu-percent",
        "cpu-period",
        "cpu-quota",
        "cpu-rt-period",
        "cpu-rt-runtime",
        "cpu-shares",
        "cpus",
        "cpuset",
        "cpuset-cpus",
        "cpuset-mems",
        "detach-keys",
        "device",
        "device-cgroup-rule",
        "device-read-bps",
        "device-read-iops",
        "device-write-bps",
        "device-write-iops",
        "dns",
        "dns-opt",
        "dns-option",
        "dns-search",
        "domainname",
        "entrypoint",
        "env",
        "env-file",
        "expose",
        "gpus",
        "group-add",
        "health-cmd",
        "health-interval",
        "health-retries",
        "health-start-period",
        "health-timeout",
        "hostname",
        "ip",
        "ip6",
        "ipc",
        "isolation",
        "kernel-memory",
        "label",
        "label-file",
        "link",
        "link-local-ip",
        "log-driver",
        "log-opt",
        "lxc-conf",
        "mac-address",
        "memory",
        "memory-reservation",
        "memory-swap",
        "memory-swappiness",
        "mount",
        "name",
        "net",
        "net-alias",
        "network",
        "network-alias",
        "oom-score-adj",
        "pid",
        "pids-limit",
        "platform",
        "publish",
        "pull",
        "restart",
        "runtime",
        "security-opt",
        "shm-size",
        "stop-signal",
        "stop-timeout",
        "storage-opt",
        "sysctl",
        "tmpfs",
        "ulimit",
        "user",
        "userns",
        "uts",
        "volume",
        "volume-driver",
        "volumes-from",
        "workdir",
    ],
    letters: &[
        ('P', "publish-all"),
        ('a', "attach"),
        ('c', "cpu-shares"),
        ('d', "detach"),
        ('e', "env"),
        ('h', "hostname"),
        ('i', "interactive"),
        ('l', "label"),
        ('m', "memory"),
        ('p', "publish"),
        ('q', "quiet"),
        ('t', "tty"),
        ('u', "user"),
        ('v', "volume"),
        ('w', "workdir"),
    ],
};

/// Options without which a container runs as well here.
const DROPPED: &[&str] =
    &["isolation", "kernel-memory", "link-local-ip", "lxc-conf", "runtime", "volume-driver"];

/// Where the engine can write a container's output.
const LOG_DRIVERS: &[&str] = &["journald", "json-file", "k8s-file", "none", "passthrough"];

/// What the engine understands of `--log-opt`.
const LOG_OPTIONS: &[&str] = &["max-size", "path", "tag"];

/// A container to make, and to start if `run` was said.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// The options for the engine.
    options: Vec<Opt>,
    /// The image, and what runs in it.
    rest: Vec<String>,
    /// The containers that this one is to know by name.
    pub links: Vec<Link>,
    /// What was asked for and has no effect, a line each.
    pub notes: Vec<String>,
}

/// Where a container is put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place<'a> {
    /// The cgroup that it belongs to.
    pub cgroup: &'a str,
    /// Whether it is what the unit's main process stands for, which must then stay.
    pub is_main: bool,
    /// Whether a container of this name that is about to vanish may be replaced.
    pub replaces: bool,
}

impl Run {
    /// Reads the words after `run` or `create`.
    pub fn read(words: &[String]) -> Self {
        let (given, rest) = TABLE.split(words);
        let mut run = Self { options: Vec::new(), rest: rest.to_vec(), links: Vec::new(), notes: Vec::new() };
        let has_foreign_log = given.iter().any(is_foreign_log);
        for option in given {
            let value = option.value.as_deref().unwrap_or_default();
            let log_option = value.split('=').next().unwrap_or_default();
            match option.name.as_str() {
                "link" => run.links.push(Link::read(value)),
                name if DROPPED.contains(&name) => run.note(&option),
                "log-driver" if is_foreign_log(&option) => run.note(&option),
                "log-opt" if has_foreign_log || !LOG_OPTIONS.contains(&log_option) => run.note(&option),
                "cpuset" => run.options.push(Opt { name: "cpuset-cpus".into(), ..option }),
                "net-alias" => run.options.push(Opt { name: "network-alias".into(), ..option }),
                _ => run.options.push(option),
            }
        }
        run
    }

    fn note(&mut self, option: &Opt) {
        self.notes.push(format!("{} is not supported and is ignored", option.word()));
    }

    /// The image that it is made from; `None` if none was named.
    pub fn image(&self) -> Option<&str> {
        self.rest.first().map(String::as_str)
    }

    fn value(&self, name: &str) -> Option<&str> {
        self.options.iter().rev().find(|option| option.name == name)?.value.as_deref()
    }

    fn is_on(&self, name: &str) -> bool {
        self.options.iter().any(|option| option.is_on(name))
    }

    /// Its name, if it was given one.
    pub fn name(&self) -> Option<&str> {
        self.value("name")
    }

    /// Its name, if it has one and is to vanish when it ends.
    pub fn passing_name(&self) -> Option<&str> {
        self.name().filter(|_| self.is_on("rm"))
    }

    /// When the image is to be brought: `always`, `missing` or `never`.
    pub fn pull(&self) -> &str {
        self.value("pull").unwrap_or("missing")
    }

    /// Whether the command ends while the container runs on.
    pub fn is_detached(&self) -> bool {
        self.is_on("detach")
    }

    /// The folders of this machine that it mounts. Docker makes those that are not there.
    pub fn folders(&self) -> impl Iterator<Item = &str> {
        let volumes = self.options.iter().filter(|option| option.name == "volume");
        let parts = volumes.filter_map(|volume| volume.value.as_deref()?.split_once(':'));
        parts.map(|(here, _)| here).filter(|here| here.starts_with('/'))
    }

    /// The engine's words. `linked` is what [`Link::words`] said.
    pub fn words(&self, verb: &str, place: Place, linked: Vec<String>) -> Vec<String> {
        let mut words = vec![verb.to_owned()];
        if self.value("cgroup-parent").is_none() {
            words.push(format!("--cgroup-parent={}", place.cgroup));
        }
        if place.replaces {
            words.push("--replace".to_owned());
        }
        let is_kept = |option: &&Opt| option.name != "pull" && !(place.is_main && option.name == "detach");
        words.extend(self.options.iter().filter(is_kept).map(Opt::word));
        words.extend(linked);
        // The image was brought before.
        words.push("--pull=never".to_owned());
        words.push("--".to_owned());
        words.extend_from_slice(&self.rest);
        words
    }
}

fn is_foreign_log(option: &Opt) -> bool {
    option.name == "log-driver" && !LOG_DRIVERS.contains(&option.value.as_deref().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIT: Place = Place { cgroup: "/u", is_main: false, replaces: false };

    fn read(line: &str) -> Run {
        Run::read(&line.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn a_line_of_2014_is_one_of_today() {
        #[rustfmt::skip]
        let cases = [
            ("-rm -name web -p 80:80 nginx -g x", "--rm --name=web --publish=80:80 -- nginx -g x"),
            ("-d redis",                          "--detach -- redis"),
            ("-c 512 -lxc-conf=a=b -h web img",   "--cpu-shares=512 --hostname=web -- img"),
            ("--log-driver=syslog --log-opt syslog-address=x img", "-- img"),
            ("--log-driver=json-file --log-opt max-file=2 --log-opt max-size=1m img",
             "--log-driver=json-file --log-opt=max-size=1m -- img"),
            ("--net host --cpuset=0 img",         "--net=host --cpuset-cpus=0 -- img"),
        ];
        for (line, want) in cases {
            let got = read(line).words("run", UNIT, Vec::new()).join(" ");
            let want = want.replace("-- ", "--pull=never -- ");
            assert_eq!(got, format!("run --cgroup-parent=/u {want}"), "{line}");
        }
    }

    #[test]
    fn what_has_no_effect_is_said() {
        let notes = read("--log-driver=syslog --volume-driver=local img").notes;
        let want = [
            "--log-driver=syslog is not supported and is ignored",
            "--volume-driver=local is not supported and is ignored",
        ];
        assert_eq!(notes, want);
    }

    #[test]
    fn a_main_process_stays_with_its_container() {
        let place = Place { is_main: true, ..UNIT };
        let words = read("-d --name web img").words("run", place, Vec::new());
        assert_eq!(words.join(" "), "run --cgroup-parent=/u --name=web --pull=never -- img");
    }

    #[test]
    fn only_folders_of_the_machine_are_made() {
        let run = read("-v /data/a:/a -v name:/b -v /c --volume=/d:/d:ro img");
        assert_eq!(run.folders().collect::<Vec<_>>(), ["/data/a", "/d"]);
    }

    #[test]
    fn a_name_passes_only_with_its_container() {
        assert_eq!(read("--rm --name=web img").passing_name(), Some("web"));
        assert_eq!(read("--name=web img").passing_name(), None);
        assert_eq!(read("--rm=false --name=web img").passing_name(), None);
    }
}
