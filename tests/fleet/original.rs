//! What the original's users do and bring, against a machine with a real systemd: its clients'
//! requests as they send them, at any distance, and unit files that its cluster took.
//!
//! Needs root and systemd on this host.

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use proa_test_support::etcd::proa;
use proa_test_support::fleet::{Machine, PATIENCE, Store, can_run_machines, stderr, wait_until};

/// The original's client looks at a unit that it waits for this often.
const LOOK: Duration = Duration::from_millis(250);

/// fleetctl 1.0 at some distance: each request and each answer takes half of the round trip.
struct Original<'a> {
    machine: &'a Machine,
    round_trip: Duration,
}

impl Original<'_> {
    fn send(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        thread::sleep(self.round_trip / 2);
        let mut stream = TcpStream::connect(&self.machine.api).unwrap();
        let length = body.len();
        let head = format!("{method} /fleet/v1/{path} HTTP/1.1\r\nHost: fleet\r\nConnection: close\r\n");
        let head = format!("{head}Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n");
        stream.write_all((head + body).as_bytes()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        thread::sleep(self.round_trip / 2);
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
    }

    fn ask_for(&self, unit: &str, state: &str) {
        let body = format!("{{\"name\":\"{unit}\",\"desiredState\":\"{state}\"}}");
        assert_eq!(self.send("PUT", &format!("units/{unit}"), &body).0, 204, "{unit} {state}");
    }

    /// Waits as the original does: for what stands in `currentState`.
    fn wait_for(&self, unit: &str, state: &str) {
        let want = format!("\"currentState\":\"{state}\"");
        let deadline = Instant::now() + PATIENCE;
        while !self.send("GET", &format!("units/{unit}"), "").1.contains(&want) {
            assert!(Instant::now() < deadline, "{unit} is never {state}: {}", self.machine.log());
            thread::sleep(LOOK);
        }
    }

    /// `restart` of fleetctl 1.0: it waits for `launched` after it has asked for `loaded`.
    fn restart(&self, unit: &str) {
        self.ask_for(unit, "loaded");
        self.wait_for(unit, "launched");
        self.ask_for(unit, "launched");
        self.wait_for(unit, "launched");
    }
}

struct Place<'a> {
    machine: &'a Machine,
    root: &'a Path,
}

impl Place<'_> {
    fn write(&self, name: &str, text: &str) -> String {
        let path = self.root.join(name);
        fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    /// A service that writes a line each time it starts.
    fn diary(&self, name: &str, rest: &str) -> String {
        let diary = self.root.join(format!("{name}.starts"));
        let command = format!("echo started >>{}; exec sleep 100000", diary.display());
        self.write(
            &format!("{name}.service"),
            &format!("[Service]\nExecStart=/bin/sh -c '{command}'\n{rest}"),
        )
    }

    fn starts(&self, name: &str) -> usize {
        fs::read_to_string(self.root.join(format!("{name}.starts"))).unwrap_or_default().lines().count()
    }

    /// systemd's words for a unit: `active running`.
    fn state(&self, unit: &str) -> String {
        let output = self.machine.fleetctl(&["list-units", "--no-legend", "--fields=unit,active,sub"]);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let row = text.lines().find_map(|line| line.strip_prefix(unit));
        row.unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" ")
    }

    fn wait_for(&self, unit: &str, state: &str) {
        wait_until(&format!("{unit} is {state}"), || self.state(unit) == state);
    }

    /// What a command that fails says.
    fn refusal(&self, args: &[&str]) -> String {
        let output = self.machine.fleetctl(args);
        assert_eq!(output.status.code(), Some(1), "{args:?}: {}", stderr(&output));
        stderr(&output)
    }
}

#[test]
fn what_people_bring_from_the_original_works() {
    if !can_run_machines() {
        return;
    }
    let root = tempfile::tempdir().unwrap();
    let store = Store::start(root.path());
    let machine = Machine::with_systemd(root.path(), 1, &store);
    wait_until("the machine is listed", || {
        !machine.fleetctl(&["list-machines", "--no-legend"]).stdout.is_empty()
    });
    let place = Place { machine: &machine, root: root.path() };
    its_commands_work_at_a_distance(&place);
    its_client_restarts_and_replaces_at_any_distance(&place);
    its_client_hears_what_systemd_refuses(&place);
    its_requests_are_taken(&place);
    jobs_run_each_time_they_are_made(&place);
    start_starts_what_does_not_run(&place);
    restart_and_stop_do_what_they_say(&place);
    submit_restarts_nothing(&place);
    instances_are_made_of_the_clusters_template(&place);
    what_cannot_run_says_why(&place);
    its_old_registry_is_told_apart(&place, &store);
    the_copy_of_a_machine_runs_nothing(&place, &store);
}

/// `fleetctl --driver=etcd submit`.
fn its_old_registry_is_told_apart(place: &Place, store: &Store) {
    let mut command = Command::new(proa());
    command.args([
        "etcdctl",
        "--endpoints",
        &store.url(),
        "set",
        "/_coreos.com/fleet/job/old.service/object",
        "{}",
    ]);
    assert!(command.env("ETCDCTL_API", "2").status().unwrap().success());
    wait_until("the log names the unit", || {
        place.machine.log().contains("in the store contains old.service, which")
    });
}

/// A copied disk: the same machine id at another address.
fn the_copy_of_a_machine_runs_nothing(place: &Place, store: &Store) {
    place.machine.fleetctl_ok(&["start", &place.diary("once", "")]);
    wait_until("it has started", || place.starts("once") == 1);
    let copy = Machine::copied(place.root, 2, &place.machine.id, store);
    let said =
        "the running machine at 10.77.0.1 has the same ID as this one; was the disk of 10.77.0.2 cloned?";
    wait_until("the copy says what it is", || copy.log().contains(said));
    place.machine.fleetctl_ok(&["start", &place.diary("later", "")]);
    wait_until("the next unit has started", || place.starts("later") == 1);
    // After twice the time that a machine's record outlives it.
    wait_until("the copy is sure", || {
        copy.log().contains("will not join the cluster until it has a unique machine ID")
    });
    assert_eq!((place.starts("once"), place.starts("later")), (1, 1), "each runs once");
    let machines = place.machine.fleetctl_ok(&["list-machines", "--no-legend", "--fields=ip"]);
    assert_eq!(machines, "10.77.0.1\n");
}

/// `start`, `list-machines`, `list-unit-files`, `list-units`, `cat`, `stop` and `destroy` of a unit
/// whose command is longer than a line may be.
fn its_commands_work_at_a_distance(place: &Place) {
    let command = format!("/bin/sh -c \\\"exec sleep 1000 #{}\\\"", "x".repeat(4000));
    let options = format!(
        r#"{{"name":"long.service","options":[{{"section":"Service","name":"ExecStart","value":"{command}"}}]}}"#
    );
    for round_trip_ms in [0, 150] {
        let original = Original { machine: place.machine, round_trip: Duration::from_millis(round_trip_ms) };
        let get = |path: &str| original.send("GET", path, "");
        assert_eq!(get("units/long.service").0, 404);
        assert_eq!(original.send("PUT", "units/long.service", &options).0, 201);
        original.ask_for("long.service", "launched");
        original.wait_for("long.service", "launched");
        place.wait_for("long.service", "active running");
        assert!(get("machines").1.contains(&place.machine.id));
        assert!(get("units").1.contains(r#""name":"long.service""#));
        let state = get("state?unitName=long.service").1;
        assert!(state.contains(r#""systemdActiveState":"active""#), "{state}");
        assert!(get("units/long.service").1.contains(&command));
        original.ask_for("long.service", "loaded");
        original.wait_for("long.service", "loaded");
        assert_eq!(original.send("DELETE", "units/long.service", "").0, 204);
        wait_until("the unit is gone", || get("units/long.service").0 == 404);
    }
}

fn its_client_restarts_and_replaces_at_any_distance(place: &Place) {
    place.machine.fleetctl_ok(&["start", &place.diary("far", "")]);
    wait_until("far has started", || place.starts("far") == 1);
    for (count, round_trip_ms) in [(2, 0), (3, 40), (4, 150), (5, 400)] {
        let original = Original { machine: place.machine, round_trip: Duration::from_millis(round_trip_ms) };
        original.restart("far.service");
        wait_until(&format!("far has started again, at {round_trip_ms} ms"), || place.starts("far") == count);
        place.wait_for("far.service", "active running");
    }
    // `start --replace`: the file alone, then the state that it is to have.
    let original = Original { machine: place.machine, round_trip: Duration::from_millis(150) };
    let options = r#"{"options":[{"section":"Service","name":"ExecStart","value":"/bin/false"}]}"#;
    assert_eq!(original.send("PUT", "units/far.service", options).0, 201);
    original.wait_for("far.service", "inactive");
    original.ask_for("far.service", "launched");
    original.wait_for("far.service", "launched");
    place.wait_for("far.service", "failed failed");
    // And `stop` ends.
    original.ask_for("far.service", "loaded");
    original.wait_for("far.service", "loaded");
    place.machine.fleetctl_ok(&["destroy", "far"]);
}

fn its_client_hears_what_systemd_refuses(place: &Place) {
    let original = Original { machine: place.machine, round_trip: Duration::ZERO };
    let options = r#"{"desiredState":"launched","options":[{"section":"Unit","name":"Requires","value":"none.service"},
        {"section":"Service","name":"ExecStart","value":"/bin/true"}]}"#;
    assert_eq!(original.send("PUT", "units/n.service", options).0, 201);
    original.wait_for("n.service", "launched");
    assert_eq!(place.state("n.service"), "inactive dead");
    let said = place.refusal(&["start", "n"]);
    assert!(said.contains("none.service not found"), "{said}");
    place.machine.fleetctl_ok(&["destroy", "n"]);
}

fn its_requests_are_taken(place: &Place) {
    let original = Original { machine: place.machine, round_trip: Duration::ZERO };
    // A command over several lines, and names of fields in another case.
    let value = r#"/bin/sh -c \\\n  \"exec sleep 100\""#;
    let body = format!(
        r#"{{"DesiredState":"inactive","Options":[{{"Section":"Service","name":"ExecStart","value":"{value}"}}]}}"#
    );
    assert_eq!(original.send("PUT", "units/lines.service", &body).0, 201);
    assert!(
        original.send("GET", "units/lines.service", "").1.contains(value),
        "it comes back as it was sent"
    );
    let text = "[Service]\nExecStart=/bin/sh -c \\\n  \"exec sleep 100\"\n";
    assert_eq!(place.machine.fleetctl_ok(&["cat", "lines"]), text);
    place.machine.fleetctl_ok(&["start", "lines"]);
    place.wait_for("lines.service", "active running");
    place.machine.fleetctl_ok(&["destroy", "lines"]);

    let path = format!("/{}/metadata/zone", place.machine.id);
    for value in [r#""value":"a""#, r#""Value":{"value":"b"}"#, r#""value":{"value":"c"}"#] {
        let body = format!("[{{\"op\":\"add\",\"path\":\"{path}\",{value}}}]");
        assert_eq!(original.send("PATCH", "machines", &body).0, 204, "{body}");
    }
    let machines = original.send("GET", "machines", "").1;
    assert!(machines.contains(r#""zone":"c""#), "{machines}");
    let (status, discovery) = original.send("GET", "discovery", "");
    assert_eq!(status, 200);
    assert!(discovery.contains("discovery#restDescription"), "{discovery}");
}

fn jobs_run_each_time_they_are_made(place: &Place) {
    let diary = place.root.join("job.starts");
    let text = format!("[Service]\nType=oneshot\nExecStart=/bin/sh -c 'echo run >>{}'\n", diary.display());
    let path = place.write("job.service", &text);
    for count in 1..=8 {
        place.machine.fleetctl_ok(&["start", "--no-block", &path]);
        wait_until(&format!("the job has run {count} times"), || place.starts("job") == count);
        place.machine.fleetctl_ok(&["destroy", "--no-block", "job"]);
    }
}

fn start_starts_what_does_not_run(place: &Place) {
    let fleetctl = |args: &[&str]| place.machine.fleetctl_ok(args);
    let timer = place.write("nightly.timer", "[Timer]\nOnCalendar=*:*:0/2\n");
    let said = place.refusal(&["start", &timer]);
    assert!(said.contains("nightly.timer is loaded inactive dead"), "its service is not there: {said}");
    let job = "[Service]\nType=oneshot\nExecStart=/bin/true\n";
    fleetctl(&["load", &place.write("nightly.service", job)]);
    fleetctl(&["start", &timer]);
    wait_until("the timer runs", || place.state("nightly.timer").starts_with("active"));
    fleetctl(&["destroy", "nightly.timer", "nightly.service"]);

    let main = place.diary("main", "");
    let beside = "[Unit]\nBindsTo=main.service\nAfter=main.service\n[X-Fleet]\nMachineOf=main.service\n";
    let announce = place.diary("announce", beside);
    fleetctl(&["start", &main, &announce]);
    place.wait_for("announce.service", "active running");
    fleetctl(&["stop", "main"]);
    place.wait_for("announce.service", "inactive dead");
    fleetctl(&["start", "main"]);
    fleetctl(&["start", "announce"]);
    place.wait_for("announce.service", "active running");
    assert_eq!((place.starts("main"), place.starts("announce")), (2, 2));
    fleetctl(&["start", "main", "announce"]);
    assert_eq!((place.starts("main"), place.starts("announce")), (2, 2), "what runs is left alone");
    fleetctl(&["destroy", "main", "announce"]);
}

fn restart_and_stop_do_what_they_say(place: &Place) {
    place.machine.fleetctl_ok(&["start", &place.diary("again", "")]);
    wait_until("it has started", || place.starts("again") == 1);
    let said = place.machine.fleetctl_ok(&["restart", "again"]);
    assert!(said.starts_with("Unit again.service launched on "), "{said}");
    wait_until("it has started again", || place.starts("again") == 2);
    place.machine.fleetctl_ok(&["destroy", "again"]);
    assert!(place.refusal(&["restart", "again"]).contains("is not in the cluster"));

    let waiting = place.diary("waiting", "[X-Fleet]\nMachineMetadata=disk=none\n");
    place.machine.fleetctl_ok(&["start", "--no-block", &waiting]);
    assert_eq!(place.machine.fleetctl_ok(&["stop", "waiting"]), "Unit waiting.service inactive\n");
    place.machine.fleetctl_ok(&["destroy", "waiting"]);
}

fn submit_restarts_nothing(place: &Place) {
    let path = place.diary("steady", "");
    place.machine.fleetctl_ok(&["start", &path]);
    wait_until("it has started", || place.starts("steady") == 1);
    place.diary("steady", "Nice=1\n");
    let output = place.machine.fleetctl(&["submit", "--replace", &path]);
    let text = stderr(&output);
    assert!(output.status.success() && text.contains("To update it, run fleetctl start --replace"), "{text}");
    assert!(!place.machine.fleetctl_ok(&["cat", "steady"]).contains("Nice=1"));
    assert_eq!((place.starts("steady"), place.state("steady.service").as_str()), (1, "active running"));
    place.machine.fleetctl_ok(&["start", "--replace", &path]);
    wait_until("the new one has started", || place.starts("steady") == 2);
    place.machine.fleetctl_ok(&["destroy", "steady"]);
}

fn instances_are_made_of_the_clusters_template(place: &Place) {
    let template = place.write("api@.service", "[Service]\nExecStart=/bin/sleep 1001\n");
    place.machine.fleetctl_ok(&["submit", &template]);
    place.write("api@.service", "[Service]\nExecStart=/bin/sleep 1002\n");
    let instance = place.root.join("api@3.service").display().to_string();
    let output = place.machine.fleetctl(&["start", &instance]);
    assert!(stderr(&output).contains("api@.service in registry differs"), "{}", stderr(&output));
    assert!(place.machine.fleetctl_ok(&["cat", "api@3"]).contains("1001"));
    place.machine.fleetctl_ok(&["destroy", "api@3", "api@"]);
}

fn what_cannot_run_says_why(place: &Place) {
    let first = place.diary("b", "");
    let second = place.diary("web", "[X-Fleet]\nConflicts=a.service b.service\n");
    place.machine.fleetctl_ok(&["start", &first]);
    let said = place.refusal(&["start", "--block-attempts=20", &second]);
    assert!(said.contains("has a conflicting unit, such as b.service"), "{said}");
    place.machine.fleetctl_ok(&["destroy", "b", "web"]);

    let global =
        "[Unit]\nRequires=nowhere.service\n[Service]\nExecStart=/bin/sleep 1000\n[X-Fleet]\nGlobal=true\n";
    let said = place.refusal(&["start", &place.write("agent.service", global)]);
    assert!(said.contains("nowhere.service not found"), "{said}");
    let global = "[Service]\nExecStart=/bin/sleep 1000\n[X-Fleet]\nGlobal=true\nMachineMetadata=disk=none\n";
    let output = place.machine.fleetctl(&["start", &place.write("nobody.service", global)]);
    assert!(stderr(&output).contains("no machine has metadata disk=none"), "{}", stderr(&output));

    let said = place
        .refusal(&["start", &place.write("quote.service", "[Service]\nExecStart=/bin/sh -c \"sleep 1\n")]);
    assert!(said.contains("quote.service"), "{said}");
    place.machine.fleetctl_ok(&["destroy", "agent", "nobody", "quote"]);
}
