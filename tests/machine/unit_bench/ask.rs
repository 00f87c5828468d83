//! What a person finds out about units, and about a machine when units have left it.

use super::{Bench, LOOKS};
use crate::unit_folder::Folder;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use proa_test_support::omahad::http;
use std::fs;
use std::time::{Duration, Instant};

const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);

/// What begins a line of a script's output in the journal, and ends the output.
const MARK: &str = "> ";
const END: &str = "> end";

/// What destroyed units must not leave: processes, mounts, containers that were to vanish.
const LOOK_FOR_LEFT: &str = r#"
for id in $(docker ps -aq); do
    docker inspect -f 'container {{.Name}} {{.State.Status}} {{.HostConfig.AutoRemove}}' $id
done | grep -v 'exited false$\|created false$'
ps -o comm,pid | sed -n 's/^conmon /process conmon /p'
grep -o '/var/lib/containers/storage/overlay/[^ ]*/merged' /proc/mounts | while read -r path; do
    records=$(cat /var/lib/containers/storage/overlay-containers/*containers.json)
    echo "mount $path of" $(echo "$records" | jq -r --arg path $path '.[] | select(.layer | inside($path)).names[]')
done
"#;

/// Makes room for the next folder.
const REMOVE_ALL: &str = "docker rm -f -v $(docker ps -aq) >/dev/null";

/// Messages after which a unit stays active with an empty value, as in `--ip=$(hostname -i)`.
const COMPLAINTS: [&str; 7] = [
    ": not found",
    "command not found",
    "unrecognized option",
    "invalid option",
    "unknown flag",
    "lookup failure",
    "<no value>",
];

fn find_complaint(journal: &str) -> Option<&str> {
    journal.lines().find(|line| COMPLAINTS.iter().any(|complaint| line.contains(complaint)))
}

impl Bench {
    /// The first line of a unit's journal that shows that the machine lacks something.
    pub(super) fn complaint(&self, name: &str) -> Option<String> {
        match self.fleetctl(&["journal", "--lines=1000", "--output=cat", name]) {
            Ok(journal) => find_complaint(&journal).map(str::to_owned),
            Err(why) => Some(format!("cannot read the journal: {why}")),
        }
    }

    /// Runs a shell script on the machine, as a unit, and returns what it printed.
    pub fn ask(&mut self, script: &str) -> Vec<String> {
        self.asked += 1;
        let name = format!("ask-{}.service", self.asked);
        let file = self.dir().join(&name);
        let text = format!(
            "[Service]\nType=oneshot\nRemainAfterExit=yes\n\
             ExecStart=/bin/sh -c '(echo {} | base64 -d | sh 2>&1 | sed \"s/^/{MARK}/\"; echo \"{END}\")'\n",
            STANDARD.encode(script)
        );
        fs::write(&file, text).unwrap();
        let file = file.display().to_string();
        self.fleetctl(&["start", "--no-block", &file]).unwrap();
        let lines = self.wait_for("a script has ended", || {
            let text = self.fleet.ask(&["journal", "--lines=1000", "--output=cat", &name])?;
            if text.lines().any(|line| line == END) { Ok(text) } else { Err(text) }
        });
        self.fleetctl(&["destroy", LOOKS, &name]).unwrap();
        let lines = lines.lines().filter(|line| *line != END).filter_map(|line| line.strip_prefix(MARK));
        lines.map(str::to_owned).collect()
    }

    /// Destroys the units, notes what they have left, and removes it.
    pub fn clear(&mut self, folder: &Folder, names: &[String]) {
        let mut words = vec!["destroy", LOOKS];
        words.extend(names.iter().map(String::as_str));
        let files = folder.units.iter().filter(|unit| names.contains(&unit.name));
        let templates: Vec<String> = files
            .map(|unit| unit.file.file_name().unwrap().to_string_lossy().into_owned())
            .filter(|file| file.contains("@."))
            .collect();
        words.extend(templates.iter().map(String::as_str));
        if let Err(why) = self.fleetctl(&words) {
            self.left.push(format!("fleetctl destroy: {why}"));
        }
        // conmon removes a container after its unit has stopped. Under emulation, one poll can outlast the
        // timeout, so only a poll that starts after the deadline shows a leak.
        let destroyed = Instant::now();
        let left = loop {
            let start = destroyed.elapsed();
            let left = self.ask(LOOK_FOR_LEFT);
            self.note(&format!("{} leftovers in the poll that began {start:.0?} after destroy", left.len()));
            if left.is_empty() || start >= REMOVAL_TIMEOUT {
                break left;
            }
        };
        for line in &left {
            println!("  left     {line}");
        }
        self.left.extend(left);
        self.ask(REMOVE_ALL);
    }

    /// What was left by destroyed units since the last call.
    pub fn take_left(&mut self) -> Vec<String> {
        std::mem::take(&mut self.left)
    }

    /// What `systemctl status` says of a unit, its cgroup included.
    pub(super) fn status(&self, name: &str) -> String {
        // fleetctl ends as systemctl does: not well for a unit that is not active.
        self.fleetctl(&["status", name]).unwrap_or_default()
    }

    /// The last line in a unit's journal that is not systemd's, or systemd's if there is none.
    pub(super) fn last_words(&self, name: &str) -> String {
        let text = self.fleetctl(&["journal", "--lines=60", name]).unwrap_or_else(|error| error);
        let is_systemd = |line: &&str| line.contains(" systemd[1]: ");
        let is_reason =
            |line: &&str| !line.contains(": Consumed ") && !line.contains("Scheduled restart job");
        let last = text.lines().rfind(|line| !is_systemd(line)).or(text.lines().rfind(is_reason));
        let last = last.unwrap_or_default();
        // Without the time and the machine's name.
        last.split_once("]: ").map_or(last, |(_, said)| said).to_owned()
    }

    /// Why a unit is on no machine.
    pub(super) fn obstacle(&self, name: &str) -> String {
        let path = format!("/fleet/v1/units/{name}");
        let (_, _, body) = http(&self.fleet.endpoint, "GET", &path, "", b"");
        let unit: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        unit["reason"].as_str().unwrap_or("nobody says why").to_owned()
    }
}

#[test]
fn a_journal_shows_what_the_machine_lacks() {
    let harmless = "Error: No such container: web\nError:  100: Key not found (/web) [7]\n";
    assert_eq!(find_complaint(harmless), None);
    for line in [
        "sh: line 1: dig: command not found",
        "base64: unrecognized option '--decode'",
        "hostname: a: Host name lookup failure",
    ] {
        assert_eq!(find_complaint(&format!("{harmless}{line}\nStarted.")), Some(line));
    }
}
