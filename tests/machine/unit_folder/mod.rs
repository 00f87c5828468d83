//! A folder of unit files that belong together, and what they ask of the machine beside their
//! own text: registries, keys, files with variables, other units.
//!
//! Everything here is read from the units; nothing is changed in them.

mod containers;
mod outside;
mod ports;
mod runs;
mod stand_ins;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

/// The units that a machine has by itself, by the names that they had on CoreOS.
const OF_THE_MACHINE: &[&str] =
    &["docker.service", "docker.socket", "etcd.service", "etcd2.service", "fleet.service", "fleet.socket"];

/// Units of CoreOS that the image lacks. They get no stand-in, and a unit that needs one has no excuse.
const MISSING: &[&str] = &["flanneld.service"];

/// What a unit asks of its machine, by the names of today and of before.
const METADATA: &[&str] = &["MachineMetadata", "X-ConditionMachineMetadata"];

/// Where a machine that nobody configured has variables for units.
const OWN_VARIABLES: &[&str] = &["/etc/environment", "/etc/os-release"];

/// One unit as it is started.
#[derive(Clone, Debug)]
pub struct Unit {
    /// Its name, with an instance if its file is a template.
    pub name: String,
    /// Its file.
    pub file: PathBuf,
    /// Whether it stands in for one that nobody has published.
    pub is_stand_in: bool,
    /// The lines of the file that say something, continued ones as one, without specifiers.
    lines: Vec<(String, String)>,
}

impl Unit {
    /// Reads the file `file`. Instances of templates are called `instance`.
    pub fn read(file: &Path, text: &str, instance: &str) -> Self {
        let file_name = file.file_name().unwrap_or_default().to_string_lossy();
        let name = file_name.replace("@.", &format!("@{instance}."));
        let stem = name.rsplit_once('.').map_or(name.as_str(), |(stem, _)| stem);
        let (prefix, instance) = stem.split_once('@').unwrap_or((stem, ""));
        let specifiers = [("%i", instance), ("%p", prefix), ("%n", &name), ("%N", stem)];
        let plain = |value: String| specifiers.iter().fold(value, |text, (from, to)| text.replace(from, to));
        let is_comment = |line: &&str| line.trim_start().starts_with(['#', ';']);
        let text: Vec<&str> = text.lines().filter(|line| !is_comment(line)).map(str::trim_end).collect();
        let text = text.join("\n").replace("\\\n", " ");
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        let lines = pairs.map(|(key, value)| (key.trim().to_owned(), plain(value.trim().to_owned())));
        Self { file: file.to_owned(), is_stand_in: false, lines: lines.collect(), name }
    }

    fn values<'a>(&'a self, keys: &'a [&str]) -> impl Iterator<Item = &'a str> {
        self.lines.iter().filter(|(key, _)| keys.contains(&key.as_str())).map(|(_, value)| value.as_str())
    }

    /// The words of its commands and variables, without the quotes and brackets around them.
    fn words(&self) -> impl Iterator<Item = &str> {
        let is_command = |key: &str| key.starts_with("Exec") || key == "Environment";
        let values = self.lines.iter().filter(move |(key, _)| is_command(key)).map(|(_, value)| value);
        let is_end = |c: char| c.is_whitespace() || "\"'`;()|&\\".contains(c);
        values.flat_map(move |value| value.split(is_end)).filter(|word| !word.is_empty())
    }

    /// Whether it runs a container.
    pub fn runs_container(&self) -> bool {
        let words: Vec<&str> = self.words().collect();
        words.windows(2).any(|pair| pair[0].ends_with("docker") && pair[1] == "run")
    }

    /// The units without which it does not start, on the same machine.
    pub fn needs(&self) -> impl Iterator<Item = &str> {
        let keys = &["Requires", "BindsTo", "Requisite", "MachineOf", "X-ConditionMachineOf"];
        let names = self.values(keys).flat_map(str::split_whitespace);
        names.filter(|name| {
            !OF_THE_MACHINE.contains(name) && !MISSING.contains(name) && !name.ends_with(".target")
        })
    }
}

/// `redis:3` is `library/redis` in Docker's registry, `quay.io/a/b:1` is `a/b` in that one.
fn path_in_registry(image: &str) -> String {
    let name =
        image.split_once('/').filter(|(host, _)| host.contains(['.', ':'])).map_or(image, |(_, rest)| rest);
    let name = name.split([':', '@']).next().unwrap_or_default();
    if image.contains('/') { name.to_owned() } else { format!("library/{name}") }
}

/// The units of one repository.
pub struct Folder {
    /// The folder's name.
    pub name: String,
    /// Its units, by name.
    pub units: Vec<Unit>,
    /// The files of those that stand in for others.
    _stand_ins: Option<tempfile::TempDir>,
}

/// The folders at `place`: itself if it has unit files, else those in it.
pub fn folders(place: &Path) -> Vec<PathBuf> {
    let mut inside: Vec<PathBuf> = fs::read_dir(place)
        .unwrap_or_else(|error| panic!("UNITS: {}: {error}", place.display()))
        .map(|entry| entry.unwrap().path())
        .collect();
    inside.sort();
    if inside.iter().any(|path| is_unit(path)) {
        return vec![place.to_owned()];
    }
    inside.retain(|path| path.is_dir());
    inside
}

fn is_unit(path: &Path) -> bool {
    let kinds = ["service", "timer", "mount", "socket", "path"];
    path.is_file() && path.extension().is_some_and(|end| kinds.iter().any(|kind| end == *kind))
}

impl Folder {
    /// Reads the unit files in `folder`. `machine` is the id of the machine they will run on.
    pub fn read(folder: &Path, machine: &str) -> Self {
        let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
        let files = entries.filter(|path| is_unit(path));
        let texts: BTreeMap<PathBuf, String> = files
            .map(|path| (path.clone(), String::from_utf8_lossy(&fs::read(&path).unwrap()).into_owned()))
            .collect();
        // Some authors call an instance by its machine.
        let is_by_machine = texts.values().any(|text| text.contains("MachineID=%i"));
        let instance = if is_by_machine { machine } else { "1" };
        let units = texts.iter().map(|(file, text)| Unit::read(file, text, instance)).collect();
        let mut folder = Self::new(&folder.file_name().unwrap_or_default().to_string_lossy(), units);
        let dir = tempfile::tempdir().unwrap();
        folder.add_missing_units(dir.path());
        folder._stand_ins = Some(dir);
        folder
    }

    /// A folder of these units, and of no other.
    fn new(name: &str, units: Vec<Unit>) -> Self {
        Self { name: name.to_owned(), units, _stand_ins: None }
    }

    /// The unit of that name.
    pub fn unit(&self, name: &str) -> Option<&Unit> {
        self.units.iter().find(|unit| unit.name == name)
    }

    /// The registries beside Docker's own that images come from: `quay.io/somebody/web`.
    pub fn registries(&self) -> BTreeSet<String> {
        let is_fine = |word: &&str| word.chars().all(|c| c.is_ascii_alphanumeric() || "-._:/".contains(c));
        let words = self.units.iter().flat_map(Unit::words).flat_map(|word| word.split('='));
        let hosts = words.filter(is_fine).filter_map(|word| word.split_once('/')).map(|(host, _)| host);
        // Neither a scheme nor the address of a network.
        let is_host = |host: &&str| host.contains('.') && host.contains(|c: char| c.is_ascii_alphabetic());
        hosts.filter(|host| is_host(host) && !host.starts_with('.')).map(str::to_owned).collect()
    }

    /// Keys of the store that units read and none of them writes.
    pub fn keys(&self) -> BTreeSet<String> {
        let after = |verbs: &[&str]| -> BTreeSet<String> {
            let words: Vec<&str> = self.units.iter().flat_map(Unit::words).collect();
            let is_key = |word: &&&str| word.starts_with('/') && !word.contains(['$', '%', '{']);
            // Options may stand between.
            let key = |from: &[&str]| from.iter().skip(1).take(3).find(is_key).map(|key| (*key).to_owned());
            let starts = (0..words.len()).filter(|at| verbs.contains(&words[*at]));
            starts.filter_map(|at| key(&words[at..])).collect()
        };
        &after(&["get"]) - &after(&["set", "mk", "update"])
    }

    /// Files with variables that units read and no machine has by itself, each with the
    /// variables that are set nowhere else.
    pub fn variable_files(&self) -> BTreeMap<String, BTreeSet<String>> {
        let mut files: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for unit in &self.units {
            let words: Vec<&str> = unit.words().collect();
            let options = words.windows(2).filter(|pair| pair[0] == "--env-file").map(|pair| pair[1]);
            for file in unit.values(&["EnvironmentFile"]).chain(options) {
                if file.starts_with('/') && !OWN_VARIABLES.contains(&file) {
                    files.entry(file.to_owned()).or_default().extend(unit.open_variables());
                }
            }
        }
        files
    }

    /// What `MachineMetadata=` of these units asks for: the first value of each key.
    pub fn metadata<'a>(&self, names: impl Iterator<Item = &'a String>) -> BTreeMap<String, String> {
        let mut metadata = BTreeMap::new();
        for unit in names.filter_map(|name| self.unit(name)) {
            for (key, value) in unit.metadata() {
                metadata.entry(key.to_owned()).or_insert_with(|| value.to_owned());
            }
        }
        metadata
    }
}

impl Unit {
    /// What it asks of its machine, by key and value.
    fn metadata(&self) -> impl Iterator<Item = (&str, &str)> {
        let pairs = self.values(METADATA).flat_map(str::split_whitespace);
        pairs.filter_map(|pair| pair.trim_matches('"').split_once('='))
    }

    /// Variables that it uses and gives no value.
    fn open_variables(&self) -> BTreeSet<String> {
        let given: Vec<&str> = self.values(&["Environment"]).collect();
        let given = given.join(" ");
        let name = |part: &str| -> String {
            let part = part.trim_start_matches('{');
            part.chars().take_while(|c| c.is_ascii_alphanumeric() || *c == '_').collect()
        };
        let used = self.lines.iter().flat_map(|(_, value)| value.split('$').skip(1)).map(name);
        let is_open = |name: &String| {
            name.starts_with(|c: char| c.is_ascii_alphabetic())
                && !name.starts_with("COREOS_")
                && !given.contains(&format!("{name}="))
        };
        used.filter(is_open).collect()
    }
}

/// A value with which a unit can do something, for a key or a variable of this name.
/// `registry` is the port of the registry on the machine's host.
pub fn plausible(name: &str, registry: u16) -> String {
    let name = name.to_lowercase();
    let known = [
        ("image", "busybox".to_owned()),
        ("size", "10m".to_owned()),
        ("port", registry.to_string()),
        ("ipv4", "172.17.42.1".to_owned()),
        ("host", "10.0.2.2".to_owned()),
    ];
    known.into_iter().find(|(part, _)| name.contains(part)).map_or_else(|| "1".to_owned(), |(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder(files: &[(&str, &str)]) -> Folder {
        let units = files.iter().map(|(name, text)| Unit::read(Path::new(name), text, "1")).collect();
        Folder::new("folder", units)
    }

    fn joined(names: impl IntoIterator<Item = String>) -> String {
        names.into_iter().collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn what_units_ask_for_is_in_their_text() {
        let folder = folder(&[
            (
                "web@.service",
                "[Unit]\nBindsTo=db.service docker.service\n[Service]\nEnvironmentFile=/etc/environment\n\
                 EnvironmentFile=/run/web.env\nExecStartPre=/usr/bin/docker run --rm quay.io/a/tool:2\n\
                 # a note\nExecStart=/bin/sh -c '/usr/bin/docker run --name %p-%i \\\n  --link db -e A=$A -e B=${B} \\\n\
                 -e IP=${COREOS_PRIVATE_IPV4} -e T=$(etcdctl get /web/token) r.example.com:5000/web'\n\
                 [X-Fleet]\nMachineMetadata=role=%i\n",
            ),
            ("db.service", "[Service]\nType=oneshot\nExecStart=/usr/bin/docker run --name db redis:3\n"),
            (
                "note.service",
                "[Service]\nExecStart=/bin/sh -c \"etcdctl set --ttl 9 /seen 1; etcdctl get /seen\"\n",
            ),
        ]);
        assert_eq!(joined(folder.registries()), "quay.io r.example.com:5000");
        assert_eq!(joined(folder.ending_images()), "a/tool library/redis");
        assert_eq!(joined(folder.keys()), "/web/token");
        assert_eq!(joined(folder.variable_files().remove("/run/web.env").unwrap()), "A B");
        assert_eq!(folder.metadata([&"web@1.service".to_owned()].into_iter())["role"], "1");
        let web = folder.unit("web@1.service").unwrap();
        assert_eq!(web.needs().collect::<Vec<_>>(), ["db.service"]);
        assert!(folder.first(&["web@1.service".to_owned(), "db.service".to_owned()]).eq(&["db.service"]));
        assert!(web.runs_container() && !folder.unit("note.service").unwrap().runs_container());
    }
}
