//! What the author had beside the files that he published: units that others need, scripts, and
//! small programs whose answers units use. Something plain stands in for each, as an image does for
//! all images.

use super::{Folder, Unit, outside::is_own_program, plausible};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

/// What a service does that only others need.
const SERVICE: &str = "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/true\n";

/// What a script does that a container is to begin with.
const STAYS: &str = "#!/bin/sh\nwhile :; do sleep 1000; done\n";

/// Runs containers itself, so nothing that only answers can stand in for it.
const RUNS_CONTAINERS: &str = "systemd-docker";

impl Folder {
    /// Adds a unit for each that others need and that is not among the files. Their files go to `dir`.
    pub(super) fn add_missing_units(&mut self, dir: &Path) {
        let needed = self.units.iter().flat_map(|unit| unit.needs().map(str::to_owned));
        let asked = self.units.iter().flat_map(Unit::asked_units);
        let asked = asked.filter(|name| !name.contains(['*', '$'])).map(|name| format!("{name}.service"));
        let missing: BTreeSet<String> =
            needed.chain(asked).filter(|name| self.unit(name).is_none()).collect();
        for name in missing {
            let Some(text) = text_of(&name) else { continue };
            let file = dir.join(&name);
            fs::write(&file, &text).unwrap();
            self.units.push(Unit { is_stand_in: true, ..Unit::read(&file, &text, "") });
        }
    }

    /// The units that `unit` asks systemd for before it starts.
    pub fn asked_by<'a>(&'a self, unit: &'a Unit) -> impl Iterator<Item = &'a str> {
        unit.asked_units().flat_map(|name| {
            let is_it = move |other: &&Unit| other.name.starts_with(name.trim_end_matches('*'));
            self.units.iter().filter(is_it).map(|other| other.name.as_str())
        })
    }

    /// Programs and scripts of the author's, by their paths on the machine. `registry` is the port of the
    /// registry.
    pub fn files(&self, registry: u16) -> BTreeMap<String, String> {
        let mut files = BTreeMap::new();
        for unit in &self.units {
            let words: Vec<&str> = unit.words().collect();
            for program in words.iter().filter(|word| is_own_program(word) && unit.can_do_with_answer(word)) {
                let name = program.rsplit('/').next().unwrap_or_default();
                files.insert(
                    (*program).to_owned(),
                    format!("#!/bin/sh\necho {}\n", plausible(name, registry)),
                );
            }
            for pair in words.windows(2).filter(|pair| pair[0] == "source" && pair[1].starts_with('/')) {
                files.insert(pair[1].to_owned(), String::new());
            }
            if let Some(file) = super::outside::own_entrypoint(&words) {
                files.insert(file.to_owned(), STAYS.to_owned());
            }
        }
        files
    }
}

impl Unit {
    /// The names behind `systemctl is-active`, without an end.
    fn asked_units(&self) -> impl Iterator<Item = &str> {
        let words: Vec<&str> = self.words().collect();
        let places = 1..words.len();
        places
            .filter(|at| words[at - 1] == "is-active")
            .map(|at| words[at].trim_end_matches(".service"))
            .collect::<Vec<_>>()
            .into_iter()
    }

    /// Whether something that prints a word can stand in for a program of the author's: it is not what the
    /// unit runs.
    pub(super) fn can_do_with_answer(&self, program: &str) -> bool {
        let is_main = |line: &str| line.trim_start_matches(['-', '@', '+', '!', ':']).starts_with(program);
        !program.ends_with(RUNS_CONTAINERS) && !self.values(&["ExecStart"]).any(is_main)
    }
}

/// The text of a unit that only others need; `None` for kinds that do something by themselves.
fn text_of(name: &str) -> Option<String> {
    match name.rsplit_once('.')? {
        (_, "service") => Some(SERVICE.to_owned()),
        // Source: systemd.unit(5), "String Escaping for Inclusion in Unit Names".
        (place, "mount") if !place.contains('\\') => {
            Some(format!("[Mount]\nWhat=tmpfs\nType=tmpfs\nWhere=/{}\n", place.replace('-', "/")))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_author_had_is_stood_in_for() {
        let text = "[Unit]\nRequires=space.mount db.service a.socket\n[Service]\nExecStartPre=/usr/bin/systemctl is-active boot\n\
                    ExecStartPre=/bin/sh -c 'source /etc/a.sh; I=`/run/x/bin/get_image a`'\nExecStart=/opt/bin/serve\n";
        let dir = tempfile::tempdir().unwrap();
        let mut folder = Folder::new("folder", vec![Unit::read(Path::new("web.service"), text, "1")]);
        folder.add_missing_units(dir.path());
        let names: Vec<&str> = folder.units.iter().map(|unit| unit.name.as_str()).collect();
        assert_eq!(names, ["web.service", "boot.service", "db.service", "space.mount"]);
        assert!(fs::read_to_string(&folder.units[3].file).unwrap().ends_with("Where=/space\n"));
        assert!(folder.asked_by(&folder.units[0]).eq(["boot.service"]));
        let files: Vec<(String, String)> = folder.files(1).into_iter().collect();
        let image = "#!/bin/sh\necho busybox\n";
        assert_eq!(
            files,
            [("/etc/a.sh", ""), ("/run/x/bin/get_image", image)].map(|(a, b)| (a.into(), b.into()))
        );
    }
}
