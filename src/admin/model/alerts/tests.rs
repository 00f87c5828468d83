//! Timelines of observations, and the notifications that they cause.

use proa_fleet_model::api::{Machine, UnitState};
use proa_machine_api::status::{Member, Report, Status};
use proa_machine_api::view::{Lock, View};
use serde_json::{from_value, json};

use super::*;
use crate::doctor::Observation;

pub(super) const STEP_S: u64 = 5;

/// Machines `a`, `b` and `c`, with a database on `b`. The words of `faults` name what is wrong.
pub(super) fn observe(faults: &str, now_s: u64) -> Observation {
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
        units: vec![UnitState {
            name: "db@1.service".into(),
            restarts: (now_s / 70) as u32 * u32::from(has("crashes")),
            ..UnitState::default()
        }],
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
        let target = Target { id: faults.contains("receiver").into(), ..Target::default() };
        if faults.contains("silence") {
            let silence = Silence { pattern: "d*".into(), until_unix_s: now_s + 300, reason: String::new() };
            ledger.merge(ledger.with_silence(silence, now_s), now_s);
        }
        for _ in 0..duration_s / STEP_S {
            let due = evaluator.evaluate(&ledger, &target, &observe(faults, now_s), now_s);
            let sign = |it: &Notification| ['+', '!', '-'][it.notice.event as usize];
            sent.extend(due.history().iter().map(|it| format!("{now_s}{}{}", sign(it), it.key)));
            evaluator.recorded(&due);
            ledger.merge(due, now_s);
            now_s += STEP_S;
        }
    }
    sent.join(" ")
}

#[test]
fn each_problem_is_reported_once_and_planned_work_never() {
    #[rustfmt::skip]
    let cases: [(&str, &[_], &str); 17] = [
        ("a blip",             &[(25, "c"), (5, ""), (25, "c"), (60, "")],                       ""),
        ("a dead machine",     &[(600, "c"), (10, ""), (60, "c"), (400, "")],                    "30+machine/c 985-machine/c"),
        ("an overload",        &[(140, "c busy"), (60, "busy"), (200, "c busy")],                "350+machine/c"),
        ("an expiring lease",  &[(35, "c busy"), (60, "c")],                                     "35+machine/c"),
        ("a new sender",       &[(60, "a"), (60, "a takeover"), (200, "takeover")],              "30+machine/a 210-machine/a"),
        ("a new receiver",     &[(60, "a"), (60, "a receiver"), (200, "receiver")],              "30+machine/a 60+machine/a 240-machine/a"),
        ("other symptoms",     &[(60, "degraded"), (60, "stopped"), (200, "")],                  "30+service/db 240-service/db"),
        ("short episodes",     &[[(20, "degraded"), (5, "")].repeat(20), vec![(400, "")]].concat(), "75+service/db 810-service/db"),
        ("long episodes",      &[[(40, "degraded"), (35, "")].repeat(9), vec![(400, "")]].concat(), "30+service/db 955-service/db"),
        ("crashes",            &[(600, "crashes"), (900, "")],                                   "215+service/db 1175-service/db"),
        ("a silence",          &[(600, "degraded silence")],                                     "300+service/db"),
        ("an open error",      &[(180_000, "degraded")],                                         "30+service/db 86430!service/db 172830!service/db"),
        ("a deployment",       &[(900, "updating")],                                             ""),
        ("an OS update",       &[(5, "reboot"), (300, "reboot b degraded"), (80, "degraded"), (60, "updated")], ""),
        ("no return",          &[(1000, "reboot b")],                                            "930+machine/b"),
        ("a fault meanwhile",  &[(60, "reboot c")],                                              "30+machine/c"),
        ("unknown is not well", &[(60, "degraded"), (60, "a c"), (90, "degraded")],
         "30+service/db 90+machine/a 90+machine/c 90+no-quorum/ 180-machine/a 180-machine/c 180-no-quorum/"),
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
fn an_alert_of_the_last_release_is_resolved_and_not_repeated() {
    let alert = json!({"firing": true, "kind": "degraded-service", "severity": "error", "subject": "db", "cause": "a",
                       "remedy": "b", "time_unix_s": 0, "sequence": 3, "target_id": 0});
    let ledger: Ledger = from_value(json!({"service/db": alert})).expect("it is a ledger");
    let events = |faults| {
        let mut evaluator = Evaluator::default();
        let mut all = (0..100).flat_map(|it| {
            evaluator.evaluate(&ledger, &Target::default(), &observe(faults, it), it).history()
        });
        all.next().map(|it| (it.notice.event, it.notice.sequence))
    };
    assert_eq!([events("degraded"), events("")], [None, Some((Event::Resolved, 4))]);
}

#[test]
fn a_message_is_bounded_and_its_text_stays_text() {
    let notification = |sequence: u64| {
        let (kind, severity, remedy, undelivered) = Default::default();
        let cause = format!("<!channel> {{{{.x}}}} {sequence}");
        let notice = Notice {
            sequence,
            event: Event::Firing,
            time_unix_s: 0,
            kind,
            severity,
            cause,
            remedy,
            undelivered,
        };
        Notification { key: String::new(), firing: true, subject: String::new(), notice }
    };
    let body = payload("prod", &Vec::from_iter((0..1000).map(notification)), 0);
    let [text, message] = ["text", "message"].map(|key| body[key].as_str().unwrap_or_default());
    assert!(text.contains("&lt;!channel&gt;") && !text.contains('<'));
    assert!(
        message.len() < 4096
            && message.contains("<!channel>")
            && message.ends_with("more; run proactl alert history")
    );
    assert_eq!(origin("https://user:word@example.com:8/a?b"), Ok("https://example.com:8".into()));
    assert!(["file:///etc/passwd", "http://", "http://a\"\noutput=/x"].iter().all(|it| origin(it).is_err()));
}
