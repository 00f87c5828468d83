//! The PostgreSQL example on any three machines, with a client on each that commits ten times a second.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use proa_test_support::{debian_image::Image, page::script};

pub const EXAMPLE: &str = "docs/examples/postgres";
const TIMEOUT: Duration = Duration::from_secs(600);
const LOG: &str = "/var/log/committed";
pub const UP: &str = "cd /srv/postgres; export IMAGE=patroni; fleetctl up";

/// Machines, by their index.
pub trait Machines {
    /// A line for the shell of a machine's root.
    fn command(&self, index: usize, line: &str) -> Command;
}

/// The deployed example, and the rows that its clients were told are committed.
pub struct Database<M> {
    pub machines: M,
    /// The machines that are part of the cluster. Commands run on the first.
    pub members: Vec<usize>,
    image: Image,
    acknowledged: BTreeSet<String>,
    start: Instant,
}

impl<M: Machines> Database<M> {
    /// Follows the manual, and waits for the first commits. `edit` is a sed script for the Compose file.
    pub fn deploy(machines: M, image: Image, edit: &str) -> Self {
        let database = Self {
            machines,
            members: vec![0, 1, 2],
            image,
            acknowledged: BTreeSet::new(),
            start: Instant::now(),
        };
        database.prepare(&[0, 1, 2]);
        let block = script(
            "docs/databases.md",
            "fleetctl secret set",
            &[("registry.example.com/patroni:17", "patroni")],
        );
        database.run(&format!("set -e; cd /srv/postgres; sed -i '{edit}' compose.yaml; {block}"));
        database.sql("create table rows (id text primary key)");
        database.wait_for_commits();
        database
    }

    /// Gives machines the image and the project, all at the same time.
    pub fn prepare(&self, indexes: &[usize]) {
        let containerfile = fs::read_to_string(format!("{EXAMPLE}/Containerfile")).unwrap();
        let settings = containerfile.lines().filter(|it| it.starts_with("USER ") || it.starts_with("ENV "));
        let changes: String = settings.map(|it| format!(" --change '{it}'")).collect();
        let send = |path: &Path, line: &str| {
            let start = |index: &usize| {
                self.machines.command(*index, line).stdin(File::open(path).unwrap()).spawn().unwrap()
            };
            for mut child in Vec::from_iter(indexes.iter().map(start)) {
                assert!(child.wait().unwrap().success(), "{line}");
            }
        };
        send(self.image.path(), &format!("docker import{changes} - patroni"));
        let (example, own) = (["compose.yaml", "patroni.yml"], ["compose.override.yaml", "client.py"]);
        for (directory, names) in [(EXAMPLE, example), ("tests/machine/databases", own)] {
            for name in names {
                send(
                    &Path::new(directory).join(name),
                    &format!("mkdir -p /srv/postgres; cat >/srv/postgres/{name}; sync"),
                );
            }
        }
    }

    fn attempt(&self, index: usize, line: &str) -> Result<String, String> {
        let output = self.machines.command(index, &format!("exec 2>&1; {line}")).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    /// Runs a command that must succeed.
    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        let result = self.attempt(self.members[0], line);
        println!(
            "{:4} s $ {line}\n{}",
            self.start.elapsed().as_secs(),
            result.as_ref().unwrap_or_else(|it| it)
        );
        result.unwrap_or_else(|_| panic!("{line} failed\n{}", self.report()))
    }

    fn report(&self) -> String {
        let line =
            "fleetctl list-services; fleetctl list-services --replicas; fleetctl journal --lines 40 postgres";
        self.attempt(self.members[0], line).unwrap_or_else(|it| it)
    }

    /// Repeats a command on a machine until it succeeds.
    #[track_caller]
    pub fn wait_for(&self, index: usize, line: &str) -> String {
        match proa_test_support::wait::retry(TIMEOUT, Duration::from_secs(1), || self.attempt(index, line)) {
            Ok(text) => text,
            Err(text) => panic!("timed out: {line}\n{text}\n{}", self.report()),
        }
    }

    /// Runs a statement through the service's address.
    fn sql(&self, statement: &str) -> String {
        let psql = format!("PGPASSWORD=$(cat /run/secrets/postgres-password) psql -Atc \"{statement}\"");
        self.wait_for(self.members[0], &format!("fleetctl exec postgres-client sh -c '{psql}'"))
    }

    /// The primary's replica and the index of its machine.
    pub fn primary(&self) -> (String, usize) {
        let address = self.sql("select host(inet_server_addr())");
        let has_it = |index: &&usize| {
            let subnet = address.trim().rsplit_once('.').unwrap().0;
            self.attempt(**index, &format!("netd status | grep -F ' {subnet}.0/24' | grep -w local")).is_ok()
        };
        let index = *self.members.iter().find(has_it).unwrap();
        let name = "fleetctl list-services --replicas postgres-db | grep $(head -c 8 /etc/machine-id) | grep -o 'postgres-db-.$'";
        (self.wait_for(index, name).trim().to_owned(), index)
    }

    fn lines(&self, index: usize) -> usize {
        self.wait_for(index, &format!("cat {LOG} 2>/dev/null | wc -l")).trim().parse().unwrap()
    }

    /// Waits until a machine's client has committed for two more seconds.
    pub fn wait_for_commits_on(&self, index: usize) {
        self.wait_for(index, &format!("[ $(cat {LOG} | wc -l) -gt {} ]", self.lines(index) + 20));
    }

    fn wait_for_commits(&self) {
        self.members.iter().for_each(|index| self.wait_for_commits_on(*index));
    }

    /// Keeps the rows of a client's log, and returns the pauses in it. A power cut may have damaged a line.
    pub fn remember(&mut self, log: &str) -> Vec<f64> {
        let lines = log.lines().filter_map(|it| it.split_once(' ')).filter(|(row, _)| row.len() == 32);
        let pauses = lines.filter_map(|(row, pause)| {
            self.acknowledged.insert(row.to_owned());
            pause.parse().ok()
        });
        pauses.collect()
    }

    /// Runs an event, waits until everything is healthy again, and checks that no committed row is lost. Returns the
    /// longest pause of a client in seconds, except on the machine that the event returns, which was isolated.
    pub fn measure(&mut self, name: &str, event: impl FnOnce(&mut Self) -> Option<usize>) -> f64 {
        let before: Vec<(usize, usize)> = self.members.iter().map(|it| (*it, self.lines(*it))).collect();
        let isolated = event(self);
        self.wait_for(self.members[0], "fleetctl list-services postgres-db | grep '3/3.*running$'");
        self.wait_for_commits();
        let mut longest = 0_f64;
        for index in self.members.clone() {
            let old = before.iter().find(|(it, _)| *it == index).map_or(0, |(_, count)| *count);
            let pauses = self.remember(&self.wait_for(index, &format!("cat {LOG}")));
            longest =
                pauses.into_iter().skip(old).filter(|_| isolated != Some(index)).fold(longest, f64::max);
        }
        let stored = self.sql("table rows");
        let stored: BTreeSet<&str> = stored.lines().collect();
        let lost = self.acknowledged.iter().filter(|it| !stored.contains(it.as_str())).count();
        let (total, time_s) = (self.acknowledged.len(), self.start.elapsed().as_secs());
        println!("{time_s:4} s {name}: {lost} of {total} committed rows lost, longest pause {longest:.1} s");
        assert_eq!(lost, 0, "{name}");
        longest
    }
}
