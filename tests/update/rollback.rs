//! Going back to the other slot, by hand or because a release failed: what boots next,
//! what is remembered, and how the decision is taken back.

use std::{fs, process::Command};

use proa_test_support::etcd::{Cluster, put_surely, runtime};
use proa_test_support::message_bus::{Bus, client};
use proa_test_support::updater::{Engine, Machine, Publisher, Release, Server, Wish, proa, system};
use proa_update_model::slots::SlotFlags;

const MIB: u64 = 1 << 20;
const NEVER: &str = "--poll-interval=24h";

/// A machine that has installed 2.0.0.
struct World {
    bus: Bus,
    machine: Machine,
    release: Release,
    server: Server,
    _folder: tempfile::TempDir,
}

impl World {
    /// It has yet to boot into it.
    fn installed() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let publisher = Publisher::new(&folder.path().join("keys"));
        let release = publisher.release(&system(MIB, 2), None, &Wish::default());
        let machine = Machine::new(&folder.path().join("machine"), 4, &publisher, &system(MIB, 1));
        let server = Server::honest(release.clone());
        let bus = Bus::start(folder.path());
        let world = Self { bus, machine, release, server, _folder: folder };
        let mut engine = world.start(NEVER);
        assert_eq!(client(&world.bus, &["-update"]).2, "");
        engine.wait_for("the update", |_| world.machine.is_updated());
        world
    }

    /// It has booted into it and found it good.
    fn new() -> Self {
        let world = Self::installed();
        world.machine.boots("B", &world.release);
        world.slotctl(&["good", "B"]);
        drop(world.start(NEVER));
        world
    }

    /// Starts the updater and waits until it takes orders.
    fn start(&self, flags: &str) -> Engine {
        let flags = format!("{} {flags}", self.bus.flag());
        let mut engine = self.machine.start(&self.server, &Vec::from_iter(flags.split(' ')));
        engine.wait_for("the updater on the bus", |_| {
            let (is_there, ..) = client(&self.bus, &["-status"]);
            is_there
        });
        engine.wait_for("where it is", |engine| engine.log().contains("INFO polling "));
        engine
    }

    fn slotctl(&self, words: &[&str]) -> String {
        let output = Command::new(proa())
            .args(["slotctl", "--disk"])
            .arg(&self.machine.disk)
            .args(words)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// The slot that `slotctl show` says will boot.
    fn next(&self) -> String {
        let shown = self.slotctl(&["show"]);
        let lines: Vec<&str> = shown.lines().filter(|line| line.contains("next")).collect();
        assert_eq!(lines.len(), 1, "{shown}");
        lines[0].split_whitespace().next().unwrap().to_owned()
    }

    fn kept(&self) -> String {
        fs::read_to_string(self.machine.folder.join("state/state.json")).unwrap()
    }

    fn roll_back(&self) {
        let want = (true, "the other slot will be used at the next boot\n".to_owned(), String::new());
        assert_eq!(client(&self.bus, &["-rollback"]), want);
    }
}

fn both_good() -> [SlotFlags; 2] {
    [SlotFlags::new(1, 0, true), SlotFlags::new(2, 0, true)]
}

/// Who restarts a machine says nothing against the release that it tries; a release that
/// restarts the machine by itself does.
#[test]
fn a_restart_during_the_trial_costs_no_try_once() {
    let world = World::installed();
    world.machine.boots("B", &world.release);
    for tries_left in [1, 0] {
        world.slotctl(&["set", "B", "--tries", "0"]);
        let bus = world.bus.flag();
        // Without systemd on the bus no boot is good; it must not be given up on this host.
        let flags = [&*bus, NEVER, "--boot-deadline=1000000h"];
        let mut engine = world.machine.start(&world.server, &flags);
        engine.wait_for("the trial", |engine| engine.log().contains("waiting for the boot health check"));
        engine.terminate();
        assert_eq!(world.machine.flags()[1], SlotFlags::new(2, tries_left, false));
    }
}

#[test]
fn what_was_rolled_back_is_not_installed_again() {
    let world = World::new();
    let mut engine = world.start(NEVER);
    assert_eq!(world.machine.flags(), both_good());
    world.roll_back();
    // A has to show again that it is good, or falls back to B.
    assert_eq!(world.machine.flags(), [SlotFlags::new(3, 1, false), SlotFlags::new(2, 0, true)]);
    assert!(world.next().contains('A'), "{}", world.slotctl(&["show"]));
    let status = client(&world.bus, &["-status"]).1;
    assert!(status.contains("CURRENT_OP=UPDATE_STATUS_UPDATED_NEED_REBOOT\nNEW_VERSION=1.0.0\n"), "{status}");

    // It outlives the updater, which would install into the slot that boots next otherwise.
    drop(engine);
    engine = world.start("--poll-interval=150ms");
    let status = client(&world.bus, &["-status"]).1;
    assert!(status.contains("CURRENT_OP=UPDATE_STATUS_UPDATED_NEED_REBOOT\nNEW_VERSION=1.0.0\n"), "{status}");
    drop(engine);

    // What a person went back to stays, whatever the others have become.
    world.machine.boots("A", &world.release);
    engine = world.start("--poll-interval=150ms");
    let why = "not reinstalling version 2.0.0: it failed on this machine: it was rolled back manually";
    engine.wait_for("the offer to be refused", |engine| engine.log().contains(why));
    assert_eq!(world.machine.flags(), [SlotFlags::new(3, 0, true), SlotFlags::new(2, 0, true)]);
    let failure = client(&world.bus, &["-last_failure"]).1;
    assert!(failure.contains("it was rolled back manually") && failure.contains("2.0.0"), "{failure}");
}

#[test]
fn a_rollback_that_would_strand_a_feature_is_refused() {
    let (world, store) = (World::new(), Cluster::start(1, &[]));
    let _engine = world.start(&format!("{NEVER} --endpoints={}", store.endpoints().join(",")));
    runtime().block_on(put_surely(&store.client(), "/proa/features/a drill", "9.9"));
    let (is_done, _, error) = client(&world.bus, &["-rollback"]);
    assert!(!is_done && error.contains("the cluster uses a drill, which needs Proa 9.9"), "{error}");
    assert_eq!(world.machine.flags(), both_good());

    runtime().block_on(put_surely(&store.client(), "/proa/features/a drill", "0.2"));
    world.roll_back();
}

#[test]
fn a_rollback_is_taken_back_by_reset_status() {
    let world = World::new();
    let _engine = world.start(NEVER);
    world.roll_back();
    assert_eq!(client(&world.bus, &["-reset_status"]), (true, String::new(), String::new()));
    assert!(world.next().contains('B'), "{}", world.slotctl(&["show"]));
    // The other one has its proof again: it is what B falls back to.
    assert_eq!(world.machine.flags(), [SlotFlags::new(3, 0, true), SlotFlags::new(4, 0, true)]);
    assert!(client(&world.bus, &["-status"]).1.contains("CURRENT_OP=UPDATE_STATUS_IDLE\n"));
    assert_eq!(client(&world.bus, &["-last_failure"]).1, "no release has failed on this machine\n");
    assert!(!world.kept().contains("rolled back"), "{}", world.kept());
}

#[test]
fn a_rollback_to_what_does_not_run_any_more_is_told() {
    let world = World::new();
    let engine = world.start(NEVER);
    world.roll_back();
    drop(engine);
    // Its try is spent, and the machine is back.
    world.slotctl(&["set", "A", "--tries=0"]);
    let engine = world.start(NEVER);
    assert!(engine.log().contains("the requested rollback to version 1.0.0 did not take effect"));
    assert!(client(&world.bus, &["-status"]).1.contains("CURRENT_OP=UPDATE_STATUS_IDLE\n"));
    assert!(world.next().contains('B'), "{}", world.slotctl(&["show"]));
}

#[test]
fn a_rollback_that_cannot_be_remembered_changes_nothing() {
    let world = World::new();
    let _engine = world.start(NEVER);
    // As on a full /var: the file cannot be replaced.
    let state = world.machine.folder.join("state");
    let aside = world.machine.folder.join("aside");
    fs::rename(&state, &aside).unwrap();
    fs::write(&state, "").unwrap();
    let (done, out, error) = client(&world.bus, &["-rollback"]);
    let want = format!("update_engine_client: cannot write {}/state.json: ", state.display());
    assert!(!done && out.is_empty() && error.starts_with(&want) && error.lines().count() == 1, "{error}");
    assert_eq!(world.machine.flags(), both_good());
    assert!(client(&world.bus, &["-status"]).1.contains("CURRENT_OP=UPDATE_STATUS_IDLE\n"));

    // There is room again.
    fs::remove_file(&state).unwrap();
    fs::rename(&aside, &state).unwrap();
    world.roll_back();
}

#[test]
fn a_failure_keeps_what_the_kernel_said_of_it() {
    let world = World::installed();
    // Its try is spent, and the machine is back.
    world.slotctl(&["set", "B", "--tries=0"]);
    let logs = world.machine.folder.join("boot");
    fs::create_dir_all(&logs).unwrap();
    fs::write(logs.join("pstore-1.txt"), "Kernel panic - not syncing: no").unwrap();
    fs::write(logs.join("pstore-2.txt"), "all is well").unwrap();
    let record = world.machine.folder.join("boot.json");
    let told = fs::read_to_string(&record).unwrap();
    for (boot, log) in [("the one after it", "pstore-1.txt"), ("a later one", "pstore-2.txt")] {
        fs::write(&record, told.replace('}', &format!(r#","log":"{log}"}}"#))).unwrap();
        let _engine = world.start(NEVER);
        let failure = client(&world.bus, &["-last_failure"]).1;
        assert!(failure.contains("kernel crash: Kernel panic"), "{boot}: {failure}");
        assert!(failure.contains(r#""kernel_log":"Kernel panic - not syncing: no""#), "{boot}: {failure}");
    }
}
