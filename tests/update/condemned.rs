//! A release that waits for its reboot while it fails on another machine.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use proa_test_support::etcd::{Cluster, put_surely, runtime};
use proa_test_support::updater::{
    Machine, Publisher, Server, Wish, nothing, offer, payload_part, respond, system,
};
use proa_update_model::slots::SlotFlags;

const MIB: u64 = 1 << 20;

/// Whether the updater has noted that nothing waits for a reboot any more.
fn has_none(machine: &Machine) -> bool {
    let state = std::fs::read_to_string(machine.folder.join("state/state.json"));
    state.is_ok_and(|state| !state.contains("is_active"))
}

/// What is left when the other slot boots no more.
fn only_a() -> [SlotFlags; 2] {
    [SlotFlags::new(1, 0, true), SlotFlags::new(0, 0, false)]
}

#[test]
fn a_staged_release_that_failed_elsewhere_boots_no_more_and_is_not_taken_again() {
    let record =
        r#"{"version":"2.0.0","reason":"fleetd.service is not active","machine":"other","unix_s":1}"#;
    let why = "it failed on machine other: fleetd.service is not active";
    is_given_up_for(|root_hash| format!("/proa/update/failed/{root_hash}"), record, why);
}

#[test]
fn so_is_one_into_which_a_machine_vanished() {
    let record = r#"{"version":"2.0.0","reason":"machine other is gone","machine":"other","unix_s":1}"#;
    is_given_up_for(|_| "/proa/reboot/suspects/2.0.0".to_owned(), record, "machine other is gone");
}

/// A machine has installed 2.0.0, and then this is written into the store.
fn is_given_up_for(key: impl Fn(&str) -> String, record: &str, why: &str) {
    let folder = tempfile::tempdir().unwrap();
    let store = Cluster::start(1, &[]);
    let publisher = Publisher::new(&folder.path().join("keys"));
    let release = publisher.release(&system(MIB, 2), None, &Wish::default());
    let machine = Machine::new(&folder.path().join("machine"), 4, &publisher, &system(MIB, 1));
    let server = Server::honest(release.clone());
    let endpoints = format!("--endpoints={}", store.endpoints().join(","));
    let mut engine = machine.start(&server, &[&endpoints]);
    engine.wait_for("the update", |_| machine.is_updated());
    machine.assert_updated(&release);

    let key = key(&release.root_hash.to_string());
    runtime().block_on(put_surely(&store.client(), &key, record));
    engine.wait_for("the slot to be retired", |_| has_none(&machine));
    assert_eq!(machine.flags(), only_a());
    let told = format!("canceled the pending update to version 2.0.0: {why}");
    assert!(engine.log().contains(&told), "{}", engine.log());

    // The server, which has not heard of it, goes on to offer the release.
    engine.wait_for("the offer to be refused", |engine| {
        engine.log().contains(&format!("not reinstalling version 2.0.0: {why}"))
    });
    assert_eq!(machine.flags(), only_a());
}

#[test]
fn a_staged_release_that_the_server_takes_back_boots_no_more() {
    let folder = tempfile::tempdir().unwrap();
    let publisher = Publisher::new(&folder.path().join("keys"));
    let release = publisher.release(&system(MIB, 2), None, &Wish::default());
    let machine = Machine::new(&folder.path().join("machine"), 4, &publisher, &system(MIB, 1));
    let is_halted = Arc::new(AtomicBool::new(false));
    let (published, halted) = (release.clone(), Arc::clone(&is_halted));
    let server = Server::start(move |got, stream| {
        let answer = match got.method.as_str() {
            "POST" if halted.load(Ordering::Relaxed) => nothing(got)
                .replace("status=\"noupdate\"", "status=\"noupdate\" reason=\"halted\" withdrawn=\"true\""),
            "POST" => offer(got, &published),
            _ => return payload_part(stream, got, &published.payload),
        };
        respond(stream, "200 OK", "", answer.as_bytes());
    });
    let mut engine = machine.start(&server, &[]);
    engine.wait_for("the update", |_| machine.is_updated());
    machine.assert_updated(&release);
    is_halted.store(true, Ordering::Relaxed);
    engine.wait_for("the slot to be retired", |_| has_none(&machine));
    assert_eq!(machine.flags(), only_a());
    assert!(
        engine.log().contains("canceled the pending update to version 2.0.0: halted"),
        "{}",
        engine.log()
    );
}
