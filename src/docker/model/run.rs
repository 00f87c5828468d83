//! `docker run` and `docker create` as the engine's words.

use crate::{
    link::Link,
    options::{self, Opt},
    spec, tables,
};
use std::path::Path;

/// Options that podman or cgroup v2 lacks, and without which a container still runs.
#[rustfmt::skip]
const DROPPED: &[&str] = &[
    "cpu-count", "cpu-percent", "health-start-interval", "isolation", "kernel-memory", "link-local-ip",
    "lxc-conf", "memory-swappiness", "oom-kill-disable", "runtime", "volume-driver",
];

/// Options that also apply to the pull.
#[rustfmt::skip]
const PULL_OPTIONS: &[&str] = &[
    "arch", "authfile", "decryption-key", "os", "platform", "quiet", "retry", "retry-delay", "tls-verify",
    "variant",
];

/// podman's name for a log driver, if it has the driver or an equivalent.
pub fn log_driver(name: &str) -> Option<&str> {
    match name {
        "local" => Some("json-file"),
        "" | "journald" | "json-file" | "k8s-file" | "none" | "passthrough" => Some(name),
        _ => None,
    }
}

/// What the engine understands of `--log-opt`.
pub const LOG_OPTIONS: &[&str] = &["max-size", "path", "tag"];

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
    /// Relative bind mounts start at the directory `cwd`.
    ///
    /// # Errors
    /// An option that is unknown or has a bad value.
    pub fn read(words: &[String], cwd: &str) -> Result<Self, String> {
        let (given, rest) = tables::RUN.parse(words)?;
        let mut run = Self { options: Vec::new(), rest: rest.to_vec(), links: Vec::new(), notes: Vec::new() };
        let has_foreign_log = given.iter().any(is_foreign_log);
        for option in given {
            let value = option.value.as_deref().unwrap_or_default();
            let log_option = value.split('=').next().unwrap_or_default();
            match option.name.as_str() {
                "link" => run.links.push(Link::read(value)),
                name if DROPPED.contains(&name) => run.note(&option),
                "log-driver" if is_foreign_log(&option) => run.note(&option),
                "log-driver" => run.set("log-driver", log_driver(value).unwrap_or(value)),
                "log-opt" if log_option == "max-file" && !has_foreign_log => {
                    let count = crate::log::max_files(value.trim_start_matches("max-file="))?;
                    run.set("annotation", format!("{}={count}", spec::LOG_FILES));
                }
                "domainname" => run.set("annotation", format!("{}={value}", spec::DOMAIN_NAME)),
                "use-api-socket" if option.is_on("use-api-socket") => {
                    run.set("volume", "/run/docker.sock:/var/run/docker.sock");
                }
                "use-api-socket" => {}
                "volume" if value.starts_with('.') => run.set("volume", format!("{cwd}/{value}")),
                "log-opt" if has_foreign_log || !LOG_OPTIONS.contains(&log_option) => run.note(&option),
                "cpuset" => run.options.push(Opt { name: "cpuset-cpus".into(), ..option }),
                "net-alias" => run.options.push(Opt { name: "network-alias".into(), ..option }),
                _ => run.options.push(option),
            }
        }
        Ok(run)
    }

    fn set(&mut self, name: &str, value: impl Into<String>) {
        self.options.push(Opt::new(name, value));
    }

    /// Removes the bind mounts of a host path.
    pub fn drop_mount(&mut self, source: &str) {
        let prefix = format!("--volume={source}:");
        self.options.retain(|option| !option.word().starts_with(&prefix));
    }

    /// Whether it is restarted when it exits.
    pub fn has_restart_policy(&self) -> bool {
        self.value("restart").is_some_and(|policy| !["", "no", "never"].contains(&policy))
    }

    /// The working directory, if one is specified and it is not on a volume.
    pub fn workdir_in_image(&self) -> Option<&str> {
        let workdir = self.value("workdir").filter(|workdir| workdir.starts_with('/'))?;
        let volumes = self.options.iter().filter(|option| option.name == "volume");
        let mut targets = volumes.filter_map(|volume| volume.value.as_deref()?.split(':').take(2).last());
        (!targets.any(|target| Path::new(workdir).starts_with(target))).then_some(workdir)
    }

    /// podman's command line to pull `image` for this container.
    pub fn pull_words(&self, image: &str) -> Vec<String> {
        let applies = |option: &&Opt| PULL_OPTIONS.contains(&option.name.as_str());
        let options: Vec<Opt> = self.options.iter().filter(applies).cloned().collect();
        options::join("pull", &options, &["--".to_owned(), image.to_owned()])
    }

    /// podman's command line to start the created container `id` as `run` would.
    pub fn start_words(&self, id: &str, place: Place) -> Vec<String> {
        let mut options = Vec::new();
        if place.is_main || !self.is_detached() {
            let applies =
                |option: &&Opt| ["detach-keys", "interactive", "sig-proxy"].contains(&&*option.name);
            options.push(Opt::new("attach", "true"));
            options.extend(self.options.iter().filter(applies).cloned());
        }
        options::join("start", &options, &[id.to_owned()])
    }

    fn note(&mut self, option: &Opt) {
        self.notes.push(format!("{} is not supported and is ignored", option.word()));
    }

    /// The image that it is made from; `None` if none was named.
    pub fn image(&self) -> Option<&str> {
        self.rest.first().map(String::as_str).filter(|_| !self.is_on("rootfs") && !self.is_on("help"))
    }

    fn value(&self, name: &str) -> Option<&str> {
        options::value(&self.options, name)
    }

    fn is_on(&self, name: &str) -> bool {
        options::is_on(&self.options, name)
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
        let is_kept = |option: &&Opt| match option.name.as_str() {
            "pull" => false,
            "detach" => verb == "run" && !place.is_main,
            "detach-keys" | "sig-proxy" => verb == "run",
            _ => true,
        };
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
    option.name == "log-driver" && log_driver(option.value.as_deref().unwrap_or_default()).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIT: Place = Place { cgroup: "/u", is_main: false, replaces: false };

    fn read(line: &str) -> Run {
        Run::read(&crate::words(line), "/cwd").expect(line)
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
             "--log-driver=json-file --annotation=proa.log-files=2 --log-opt=max-size=1m -- img"),
            ("--health-start-interval 1s --memory-swappiness 0 --oom-kill-disable img", "-- img"),
            ("--pod p1 --replace img",            "--pod=p1 --replace -- img"),
            ("-v ./new:/x --log-driver local img", "--volume=/cwd/./new:/x --log-driver=json-file -- img"),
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

    #[test]
    fn the_value_of_an_unknown_option_is_never_the_image() {
        #[rustfmt::skip]
        let cases = [
            ("--odd value img",          "unknown flag: --odd"),
            ("-dZ value img",            "unknown flag: -Z"),
            ("--name",                   "flag needs an argument: --name"),
            ("--log-opt max-file=0 img", "invalid log option max-file=0: expected a number from 1 to 1000"),
        ];
        for (line, want) in cases {
            assert_eq!(Run::read(&crate::words(line), "/"), Err(want.to_owned()));
        }
    }
}
