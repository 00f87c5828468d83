//! A release that failed on a machine, and is tried there again when a person says so.

use std::{fs, process::Command};

use proa_test_support::etcd::{Cluster, wait_for};
use proa_test_support::message_bus::{Bus, client};
use proa_test_support::omahad::Omahad;
use proa_test_support::typed;
use proa_test_support::updater::{Engine, Machine, Publisher, Server, WHOLE, Wish, proa, system};

const MIB: u64 = 1 << 20;

/// Starts the updater, and waits until it has told store and server what they do not know.
fn start(machine: &Machine, server: &Server, bus: &Bus, more: &[&str]) -> Engine {
    let own = bus.flag();
    let flags = [&[own.as_str(), "--poll-interval=24h"], more].concat();
    let mut engine = machine.start(server, &flags);
    engine.wait_for("where it is", |engine| engine.log().contains("INFO polling "));
    wait_for("the updater on the bus", || client(bus, &["-status"]).0.then_some(()));
    engine
}

#[test]
fn what_failed_here_is_tried_again_when_machine_and_store_forget_it() {
    let folder = tempfile::tempdir().unwrap();
    let store = Cluster::start(1, &[]);
    let publisher = Publisher::new(&folder.path().join("keys"));
    let release = publisher.release(&system(MIB, 2), None, &Wish::default());
    let machine = Machine::new(&folder.path().join("machine"), 4, &publisher, &system(MIB, 1));
    let server = Server::honest(release.clone());
    let bus = Bus::start(folder.path());
    let state = machine.folder.join("state");
    fs::create_dir(&state).unwrap();
    let failure =
        r#"{"version":"2.0.0","root_hash":"HASH","reason":"it hung","unix_s":1,"is_to_store":true}"#;
    let failures = failure.replace("HASH", &release.root_hash.to_string());
    fs::write(state.join("state.json"), format!(r#"{{"failures":[{failures}]}}"#)).unwrap();

    let endpoint = store.endpoints().join(",");
    let start = || start(&machine, &server, &bus, &[&format!("--endpoints={endpoint}")]);
    let assert_refused = |why: &str| {
        let want = format!("update_engine_client: not reinstalling version 2.0.0: {why}\n");
        let (done, _, error) = client(&bus, &["-update"]);
        assert_eq!((done, error), (false, want));
    };
    let engine = start();
    assert_refused("it failed on this machine: it hung; to retry, run update_engine_client -reset_status");
    assert_eq!(client(&bus, &["-reset_status"]), (true, String::new(), String::new()));
    assert_eq!(client(&bus, &["-last_failure"]).1, "no release has failed on this machine\n");

    // For good; and the others were told.
    drop(engine);
    let _engine = start();
    assert_refused("it failed on machine m: it hung; to retry, run locksmithctl clear 2.0.0");
    let clear = ["locksmithctl", "--endpoint", &endpoint, "clear", "2.0.0"];
    assert!(Command::new(proa()).args(clear).env_clear().status().unwrap().success());
    let (done, _, error) = client(&bus, &["-update"]);
    assert!(done, "{error}");
    machine.assert_updated(&release);
}

/// The machine is back on what it ran, after a boot into the release that it has installed.
fn fall_back(machine: &Machine) {
    let path = machine.folder.join("state/state.json");
    let this_boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    let kept = fs::read_to_string(&path).unwrap();
    assert!(kept.contains(this_boot.trim()), "{kept}");
    fs::write(path, kept.replace(this_boot.trim(), "the one before")).unwrap();
}

#[test]
fn what_failed_is_offered_and_taken_again_after_the_commands_of_the_manual() {
    let folder = tempfile::tempdir().unwrap();
    let store = Cluster::start(1, &[]);
    let publisher = Publisher::new(&folder.path().join("keys"));
    let release = publisher.release(&system(MIB, 2), None, &Wish { version: "0.2.1", ..Wish::default() });
    let machine = Machine::new(&folder.path().join("machine"), 4, &publisher, &system(MIB, 1));
    let boot = machine.folder.join("boot.json");
    fs::write(&boot, fs::read_to_string(&boot).unwrap().replace("1.0.0", "0.1.0")).unwrap();
    let omahad = Omahad::start(folder.path(), "omahad", &store);
    let file = |name: &str| publisher.folder.join(name).display().to_string();
    omahad.done(&["release", "add", &file(WHOLE), "--metadata", &file("release-0.2.1")]);
    omahad.done(&["channel", "set", "stable", "0.2.1"]);

    let bus = Bus::start(folder.path());
    let endpoint = store.endpoints().join(",");
    let flags = [format!("--server={}/v1/update/", omahad.machines), format!("--endpoints={endpoint}")];
    let unused = Server::honest(release.clone());
    let start = || start(&machine, &unused, &bus, &flags.each_ref().map(String::as_str));
    let engine = start();
    assert!(client(&bus, &["-update"]).0, "{}", engine.log());
    machine.assert_updated(&release);
    drop(engine);
    fall_back(&machine);
    let _engine = start();
    let group = || omahad.done(&["group", "list", "--no-legend"]);
    assert!(group().starts_with("stable\thalted\tstable\t0.2.1\t0\tversion 0.2.1 failed: "), "{}", group());

    let script = typed::script("docs/updates.md", "omahactl failed clear", &[]);
    let (for_all, on_the_machine) = script.trim_end().rsplit_once('\n').unwrap();
    let environment = [
        ("OMAHACTL_ENDPOINT", omahad.api.as_str()),
        ("LOCKSMITHCTL_ENDPOINT", &endpoint),
        ("UPDATE_ENGINE_BUS", bus.socket.to_str().unwrap()),
    ];
    typed::run(folder.path(), for_all, &environment);
    // Until the machine itself is told, it does not try, and halts nobody by that.
    let (done, _, error) = client(&bus, &["-update"]);
    assert!(!done && error.contains("not reinstalling version 0.2.1: it failed on this machine"), "{error}");
    assert_eq!(group(), "stable\topen\tstable\t0.2.1\t0\t-\n");
    typed::run(folder.path(), on_the_machine, &environment);
    let (done, _, error) = client(&bus, &["-update"]);
    assert!(done, "{error}");
    machine.assert_updated(&release);
}
