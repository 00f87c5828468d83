//! Timelines of observations, and the notifications that they cause.

use proa_fleet_model::api::Machine;
use proa_machine_api::status::{Member, Report, Status};
use proa_machine_api::view::{Lock, View};
use serde_json::from_value;

use super::*;

const STEP_S: u64 = 5;

/// Machines `a`, `b` and `c`, with a database on `b`. The words of `faults` name what is wrong.
fn observe(faults: &str, now_s: u64) -> Observation {
    let (ids, has) = (["a", "b", "c"], |word: &str| faults.split(' ').any(|it| it == word));
    let has_quorum = ids.iter().filter(|id| !has(id)).count() >= 2;
    let machines = ids.map(|id| {
        let mut status = Status { version: (has("updated") && id == "a").to_string(), ..Status::default() };
        (status.store.has_quorum, status.store.member) =
            (has_quorum, Some(Member { id: id.into(), ..Member::default() }));
        status.store.members = ids.map(|id| (id.into(), Vec::new())).into();
        let mut report = Report { status: (!has(id)).then_some(status), ..Report::default() };
        (report.machine.id, report.machine.name, report.machine.member, report.machine.port) =
            (id.into(), id.into(), Some(id.into()), 1);
        report
    });
    let replica = json!({"unit": "db@1.service", "machine": "b", "version": 1, "phase": "running", "health": "healthy", "restarts": 0});
    let state = ["degraded", "updating"].into_iter().find(|it| has(it)).unwrap_or("running");
    let service = json!({"name": "db", "stack": "db", "state": state, "version": 1, "desired": 1, "ready": 0, "ports": [],
                         "replicas": [replica], "history": [], "stopped": has("stopped")});
    let locks = Vec::from_iter(has("reboot").then(|| Lock {
        holder: "b".into(),
        since_unix_s: Some(0),
        ..Lock::default()
    }));
    let registered = Vec::from_iter(has("busy").then(|| Machine { id: "c".into(), ..Machine::default() }));
    let view = View {
        services: vec![from_value(service).expect("it is a status")],
        locks,
        machines: registered,
        ..View::default()
    };
    Observation {
        machines: machines.into(),
        view: has_quorum.then_some(view),
        now_unix_s: now_s,
        ..Observation::default()
    }
}

/// Each phase has its duration and its faults. With `takeover`, another machine continues from the ledger.
fn notifications(phases: &[(u64, &str)]) -> String {
    let (mut evaluator, mut ledger, mut now_s, mut sent) =
        (Evaluator::default(), Ledger::default(), 0, Vec::new());
    for (duration_s, faults) in phases {
        if faults.contains("takeover") {
            evaluator = Evaluator::default();
        }
        evaluator.target_id = faults.contains("receiver").into();
        for _ in 0..duration_s / STEP_S {
            let due = evaluator.evaluate(&ledger, &observe(faults, now_s), now_s);
            sent.extend(
                due.0.iter().map(|(key, it)| format!("{now_s}{}{key}", if it.firing { '+' } else { '-' })),
            );
            evaluator.delivered(&due);
            ledger.merge(due, now_s);
            now_s += STEP_S;
        }
    }
    sent.join(" ")
}

#[test]
fn each_problem_is_reported_once_and_planned_work_never() {
    #[rustfmt::skip]
    let cases: [(&str, &[_], &str); 12] = [
        ("a blip",             &[(25, "c"), (5, ""), (25, "c"), (60, "")],                       ""),
        ("a dead machine",     &[(600, "c"), (10, ""), (60, "c"), (60, "")],                     "30+machine/c 685-machine/c"),
        ("an overload",        &[(140, "c busy"), (60, "busy"), (200, "c busy")],                "350+machine/c"),
        ("an expiring lease",  &[(35, "c busy"), (60, "c")],                                     "35+machine/c"),
        ("a new sender",       &[(60, "a"), (60, "a takeover"), (60, "takeover")],               "30+machine/a 135-machine/a"),
        ("a new receiver",     &[(60, "a"), (60, "a receiver"), (60, "receiver")],               "30+machine/a 90+machine/a 135-machine/a"),
        ("other symptoms",     &[(60, "degraded"), (60, "stopped"), (60, "")],                   "30+service/db 135-service/db"),
        ("a deployment",       &[(900, "updating")],                                             ""),
        ("an OS update",       &[(5, "reboot"), (300, "reboot b degraded"), (80, "degraded"), (60, "updated")], ""),
        ("no return",          &[(1000, "reboot b")],                                            "930+machine/b"),
        ("a fault meanwhile",  &[(60, "reboot c")],                                              "30+machine/c"),
        ("unknown is not well", &[(60, "degraded"), (60, "a c"), (60, "degraded")],
         "30+service/db 90+machine/a 90+machine/c 90+no-quorum/ 135-machine/a 135-machine/c 135-no-quorum/"),
    ];
    for (name, phases, want) in cases {
        assert_eq!(notifications(phases), want, "{name}");
    }
}

#[test]
fn a_machine_that_was_away_does_not_revive_an_alert() {
    let ledger =
        |firing, sequence| Ledger([("k".to_owned(), Alert { firing, sequence, ..Alert::default() })].into());
    for [mut own, other] in [[ledger(true, 1), ledger(false, 2)], [ledger(false, 2), ledger(true, 1)]] {
        own.merge(other, 0);
        assert_eq!(own, ledger(false, 2));
    }
}

#[test]
fn a_message_is_bounded_and_its_text_stays_text() {
    let alert = |number: u32| {
        (
            number.to_string(),
            Alert { firing: true, cause: format!("<!channel> {{{{.x}}}} {number}"), ..Alert::default() },
        )
    };
    let body = payload("prod", &Ledger((0..1000).map(alert).collect()));
    let [text, message] = ["text", "message"].map(|key| body[key].as_str().unwrap_or_default());
    assert!(text.contains("&lt;!channel&gt;") && !text.contains('<'));
    assert!(
        message.len() < 4096
            && message.contains("<!channel>")
            && message.ends_with("more; run proactl alert status")
    );
    assert_eq!(origin("https://user:word@example.com:8/a?b"), Ok("https://example.com:8".into()));
    assert!(["file:///etc/passwd", "http://", "http://a\"\noutput=/x"].iter().all(|it| origin(it).is_err()));
}
