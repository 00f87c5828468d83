//! A standby machine replaces a dead member of the store.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use proa_test_support::etcd::{proa, wait_for};
use proa_test_support::namespaces::alone;
use proa_test_support::place::{Place, Process, said, text};
use proa_update_model::reboot::lease::{holder_key, intent_key};

const REPLACE_AFTER: Duration = Duration::from_secs(5);

struct Machines {
    running: BTreeMap<usize, Process>,
    place: Place,
    attempts: usize,
    acknowledged: Vec<String>,
}

impl Machines {
    /// Machines 1 to 3 are the members.
    fn new(count: usize) -> Self {
        let place = Place::new(count);
        place.new_key("key");
        let mut machines = Self { running: BTreeMap::new(), place, attempts: 0, acknowledged: Vec::new() };
        (1..=3).for_each(|number| machines.start(number));
        machines.write_until("three members", |it| it.voters().len() == 3);
        (4..=count).for_each(|number| machines.start(number));
        machines
    }

    fn start(&mut self, number: usize) {
        let (place, name) = (&self.place, format!("m{number}"));
        let id = place.path(&format!("id{number}"));
        fs::write(&id, format!("{number:032x}\n")).unwrap();
        let mut command = place.network.command(number, "unshare".as_ref());
        command.args(["--mount", "sh", "-ec", "mount --bind \"$0\" /etc/machine-id; exec \"$@\""]);
        command.arg(&id).arg(proa()).args(["etcd", "--discovery=lan://repair?size=3"]);
        command.arg(format!("--name={number}")).arg(format!("--replace-member-after={REPLACE_AFTER:?}"));
        command.arg(format!("--data-dir={}", text(&place.path(&name))));
        self.running.remove(&number);
        self.running.insert(number, place.spawn(command.env("PROA_KEY_FILE", place.path("key")), &name));
    }

    fn etcdctl(&self, number: usize, words: &[&str]) -> Option<String> {
        let output = self.place.ask(number, Some("key"), &[&["etcdctl"], words].concat());
        output.status.success().then(|| said(&output))
    }

    /// Member IDs by machine; empty during an election.
    fn voters(&self) -> BTreeMap<usize, u64> {
        let list = self.etcdctl(1, &["member", "list"]).unwrap_or_default();
        let voter = |line: &str| match line.split(", ").collect::<Vec<_>>()[..] {
            [id, "started", name, .., "false"] => {
                Some((name.parse().ok()?, u64::from_str_radix(id, 16).ok()?))
            }
            _ => None,
        };
        list.lines().filter_map(voter).collect()
    }

    fn write_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) {
        wait_for(what, || {
            self.attempts += 1;
            let key = format!("written/{}", self.attempts);
            self.etcdctl(1, &["put", &key, "x"])?;
            self.acknowledged.push(key);
            is_done(self).then_some(())
        });
    }

    /// Asserts that the voters stay the same for longer than a replacement takes.
    fn assert_stable(&mut self, voters: &[usize]) {
        let end = Instant::now() + 2 * REPLACE_AFTER;
        self.write_until("the timeout", |_| Instant::now() > end);
        self.write_until("the same voters", |it| it.voters().keys().eq(voters));
    }

    fn wait_for_replacement(&mut self, dead: usize) {
        self.write_until("the replacement", |it| {
            let voters = it.voters();
            voters.len() == 3 && !voters.contains_key(&dead)
        });
    }

    /// Does what systemd does when a removed member exits.
    fn restart_after_removal(&mut self, number: usize) {
        wait_for("the removal", || self.place.path(&format!("m{number}/archiving")).exists().then_some(()));
        self.start(number);
    }

    fn assert_no_write_is_lost(&self) {
        for number in self.running.keys() {
            let keys =
                wait_for("a read", || self.etcdctl(*number, &["get", "--prefix", "--keys-only", "written/"]));
            for key in &self.acknowledged {
                assert!(keys.lines().any(|line| line == key), "machine {number} lacks {key}");
            }
        }
        println!("{} acknowledged writes are on {} machines", self.acknowledged.len(), self.running.len());
    }
}

#[test]
fn a_standby_replaces_a_destroyed_member_and_no_acknowledged_write_is_lost() {
    alone(|| {
        let mut machines = Machines::new(5);
        machines.running.remove(&3);
        fs::remove_dir_all(machines.place.path("m3")).unwrap();
        machines.wait_for_replacement(3);
        // From here on, every write needs the new member's vote.
        machines.running.remove(&2);
        machines.write_until("a write", |_| true);
        machines.assert_no_write_is_lost();
    });
}

#[test]
#[ignore = "long: make prove"]
fn a_rebooting_member_is_kept_and_a_replaced_one_returns_as_a_standby() {
    alone(|| {
        let mut machines = Machines::new(4);
        let id = wait_for("the member's ID", || machines.voters().remove(&3));
        let intent = format!(r#"{{"phase":"rebooting","member":{id}}}"#);
        wait_for("the intent", || machines.etcdctl(1, &["put", &intent_key("m3"), &intent]));
        wait_for("the lease's key", || machines.etcdctl(1, &["put", &holder_key("m3"), "m3"]));
        machines.running.remove(&3);
        machines.assert_stable(&[1, 2, 3]);
        wait_for("the lease's end", || machines.etcdctl(1, &["del", &holder_key("m3")]));
        machines.wait_for_replacement(3);

        machines.start(3);
        machines.restart_after_removal(3);
        machines.assert_no_write_is_lost();
        let mut entries = fs::read_dir(machines.place.path("m3")).unwrap().map(|it| it.unwrap().path());
        assert!(entries.any(|archive| ["identity", "log", "db"].iter().all(|it| archive.join(it).exists())));
        machines.write_until("a regular standby", |it| !it.place.path("m3/removed").exists());
        machines.running.remove(&2);
        machines.wait_for_replacement(2);

        // An operator's removal is not undone.
        let id = wait_for("the member's ID", || machines.voters().remove(&4));
        wait_for("the removal", || machines.etcdctl(1, &["member", "remove", &format!("{id:x}")]));
        machines.restart_after_removal(4);
        machines.assert_stable(&[1, 3]);
        machines.assert_no_write_is_lost();
    });
}
