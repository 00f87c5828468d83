//! One machine on which units are started, looked at and taken away, as a person would do it.

mod ask;

use super::unit_folder::{Folder, plausible};
use proa_qemu::{Fleet, Outside};
use proa_test_support::emulated::Emulated;
use proa_test_support::prerequisites::image_dir;
use proa_test_support::{
    omahad::http,
    stand_in::{Registry, Wanted},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

/// What a dozen containers need that start at once, in MiB.
const MEMORY_MIB: u32 = 1536;

/// If no further unit has started within this time, no other will. A container starts in 5 to
/// 10 s under emulation, several at a time in as many times that. On a busy host all of it takes
/// longer, as the machine's own start does: then it is so many times that.
const QUIET: Duration = Duration::from_secs(90);
const QUIET_STARTS: u32 = 6;

/// Between two looks. Each costs an emulated machine a part of a second.
const LOOK: Duration = Duration::from_secs(4);

/// How often `fleetctl destroy` looks whether a unit has ended, four times a second.
const LOOKS: &str = "--block-attempts=480";

/// What became of a unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// It runs, with its container.
    Active,
    /// It does not run: what systemd calls it, and the last thing that was said about it.
    Bad(String, String),
    /// It is on no machine: why.
    Unplaced(String),
}

impl Found {
    /// Keeps the better of two results.
    pub fn improve(&mut self, other: &Self) {
        if *self != Self::Active && !matches!(other, Self::Unplaced(_)) {
            *self = other.clone();
        }
    }
}

impl fmt::Display for Found {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Active => Ok(()),
            Self::Bad(state, said) => write!(out, ": {state}: {said}"),
            Self::Unplaced(why) => write!(out, ": on no machine: {why}"),
        }
    }
}

/// The machine, and who brings it images.
pub struct Bench {
    /// The machine's id.
    pub machine: String,
    fleet: Fleet,
    registry: Registry,
    quiet: Duration,
    asked: usize,
    described: BTreeSet<String>,
    left: Vec<String>,
    // Last, because it has the registry's directory.
    machines: Emulated,
}

impl std::ops::Deref for Bench {
    type Target = Emulated;

    fn deref(&self) -> &Emulated {
        &self.machines
    }
}

impl Bench {
    /// Boots a machine that has every image that the units in `folders` name.
    pub fn boot(folders: &[PathBuf]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let image_dir = image_dir();
        let read: Vec<Folder> = folders.iter().map(|folder| Folder::read(folder, "")).collect();
        let mut wanted = Wanted {
            ending: read.iter().flat_map(Folder::ending_images).collect(),
            programs: read.iter().flat_map(Folder::ending_programs).collect(),
            ports: BTreeMap::new(),
        };
        for (image, ports) in read.iter().flat_map(Folder::ports) {
            wanted.ports.entry(image).or_default().extend(ports);
        }
        let busybox = image_dir.join("root/usr/bin/busybox");
        let registry = Registry::start(dir.path(), &busybox, &wanted);
        let url = format!("10.0.2.2:{}", registry.port);
        let others: BTreeSet<String> = read.iter().flat_map(Folder::registries).collect();
        let others: String = others.iter().map(|name| format!(",{name}=http://{url}")).collect();
        let words = [
            format!("docker.registry-mirror=http://{url}{others} docker.insecure-registry={url}"),
            // No gateway: the machine reaches this host and nobody else. An empty one would be
            // that of the words before these.
            "ip=10.0.2.15::0.0.0.0:255.255.255.0::eth1:off".to_owned(),
        ];
        let machines = Emulated::new(dir, 1, &words.join(" "), Outside::Host).power_on(Some(MEMORY_MIB));
        let (fleet, machine) = (machines.fleet(0), String::new());
        let (asked, described, left) = (0, BTreeSet::new(), Vec::new());
        let quiet = QUIET;
        let mut bench = Self { machine, fleet, registry, quiet, asked, described, left, machines };
        bench.machine = bench.wait_for("the machine is listed", || {
            let list = ["list-machines", "--no-legend", "--full", "--fields=machine"];
            bench.fleet.ask(&list)?.split_whitespace().next().map(str::to_owned).ok_or("not listed".into())
        });
        bench.quiet = QUIET.max(bench.start.elapsed() * QUIET_STARTS);
        bench
    }

    /// What fleetctl printed, or its last word of complaint. A machine on which many containers
    /// start at once may be too busy to answer; it is asked again.
    fn fleetctl(&self, words: &[&str]) -> Result<String, String> {
        let is_busy = |why: &String| why.contains("did not respond within") || why.contains("unavailable");
        self.wait_for("an answer to fleetctl", || match self.fleet.ask(words) {
            Err(why) if is_busy(&why) => Err(why),
            answer => Ok(answer),
        })
    }

    /// Sets the keys that units read, and writes the files of variables and the programs that they
    /// name.
    pub fn prepare(&mut self, folder: &Folder) {
        let port = self.registry.port;
        // On the machine: members tell clients addresses that this host does not have.
        let set = |key: &String| format!("etcdctl set {key} '{}' >/dev/null\n", plausible(key, port));
        let mut script: String = folder.keys().iter().map(set).collect();
        for (file, variables) in folder.variable_files() {
            let lines = variables.iter().map(|name| format!("{name}={}\n", plausible(name, port)));
            let parent = Path::new(&file).parent().unwrap().display().to_string();
            script += &format!("mkdir -p {parent}\ncat >{file} <<END\n{}END\n", lines.collect::<String>());
        }
        for (file, text) in folder.files(port) {
            let parent = Path::new(&file).parent().unwrap().display().to_string();
            script += &format!(
                "[ -e {file} ] || {{ mkdir -p {parent}; cat >{file} <<'END'\n{text}END\nchmod +x {file}; }}\n"
            );
        }
        if !script.is_empty() {
            for complaint in self.ask(&script) {
                println!("           {complaint}");
            }
        }
    }

    /// Gives the machine these metadata, and takes away those of the last folder.
    pub fn describe(&mut self, metadata: BTreeMap<String, String>) {
        let path = |key: &str| format!("/{}/metadata/{}", self.machine, key.replace('/', "~1"));
        let gone = self.described.iter().filter(|key| !metadata.contains_key(*key));
        let gone = gone.map(|key| serde_json::json!({ "op": "remove", "path": path(key) }));
        let new = metadata
            .iter()
            .map(|(key, value)| serde_json::json!({ "op": "add", "path": path(key), "value": value }));
        let patch = serde_json::Value::Array(gone.chain(new).collect()).to_string();
        let kind = "Content-Type: application/json\r\n";
        let (status, _, body) =
            http(&self.fleet.endpoint, "PATCH", "/fleet/v1/machines", kind, patch.as_bytes());
        assert_eq!(status, 204, "{}", String::from_utf8_lossy(&body));
        self.described = metadata.into_keys().collect();
    }

    /// Starts units, waits until each runs or no more of them will, and says what became of
    /// them.
    pub fn start(&self, folder: &Folder, names: &[String]) -> BTreeMap<String, Found> {
        let mut found = BTreeMap::new();
        let mut words = vec!["start", "--no-block"];
        for name in names {
            let file = folder.unit(name).unwrap().file.display().to_string();
            match self.fleetctl(&["submit", &file]) {
                Ok(_) => words.push(name),
                Err(why) => drop(found.insert(name.clone(), Found::Bad("refused".to_owned(), why))),
            }
        }
        if words.len() > 2 {
            self.fleetctl(&words).unwrap_or_else(|error| panic!("fleetctl {}: {error}", words.join(" ")));
        }
        let mut last = Instant::now();
        let mut good = BTreeSet::new();
        while last.elapsed() < self.quiet {
            let states = self.states();
            let is_settled = |name: &str| states.get(name).is_some_and(|state| state == "failed failed");
            for name in &words[2..] {
                if !good.contains(name) && self.runs(folder, name, &states) {
                    self.note(&format!("{name} runs"));
                    good.insert(*name);
                    last = Instant::now();
                }
            }
            // What no machine takes while the others run may find a place when they have left.
            let is_left_out = |name: &str| last.elapsed() > self.quiet / 6 && !states.contains_key(name);
            let is_decided = |name: &&str| good.contains(name) || is_settled(name) || is_left_out(name);
            if words[2..].iter().all(is_decided) {
                break;
            }
            thread::sleep(LOOK);
        }
        // Some start and end again.
        let states = self.states();
        for name in &words[2..] {
            let is_active = self.runs(folder, name, &states);
            let result = match states.get(*name) {
                Some(state) if is_active => {
                    self.complaint(name).map_or(Found::Active, |line| Found::Bad(state.clone(), line))
                }
                Some(state) => Found::Bad(state.clone(), self.last_words(name)),
                None => Found::Unplaced(self.obstacle(name)),
            };
            found.insert((*name).to_owned(), result);
        }
        found
    }

    /// What systemd calls the units, by name: `active running`.
    fn states(&self) -> BTreeMap<String, String> {
        let list = ["list-units", "--no-legend", "--fields=unit,active,sub"];
        let text = self.fleetctl(&list).unwrap_or_else(|error| panic!("fleetctl list-units: {error}"));
        let line = |line: &str| {
            let words: Vec<&str> = line.split_whitespace().collect();
            Some((words.first()?.to_string(), words[1..].join(" ")))
        };
        text.lines().filter_map(line).collect()
    }

    /// Whether a unit is active, and has a container in its cgroup if it is to have one.
    fn runs(&self, folder: &Folder, name: &str, states: &BTreeMap<String, String>) -> bool {
        let Some(state) = states.get(name).filter(|state| state.starts_with("active ")) else { return false };
        let runs_container = folder.unit(name).is_some_and(|unit| unit.runs_container());
        // One that has done its work and stays active had one.
        !runs_container || state.ends_with(" exited") || self.status(name).contains("libpod-")
    }
}
