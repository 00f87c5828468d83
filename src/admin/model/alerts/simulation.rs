//! Random faults, senders that take over from each other, and receivers that fail.

use std::collections::BTreeMap;
use std::ops::Range;

use proa_test_mutation::Random;

use super::tests::{STEP_S, observe};
use super::*;

/// The quiet time after each story, in which its alert must end and every receiver recovers.
const PAUSE_S: u64 = 1500;

/// A sequence of steps with their faults, and the key of the one alert that it must cause.
fn story(random: &mut Random) -> (Vec<&'static str>, Option<&'static str>) {
    let mut phase = |faults, seconds: Range<u64>| {
        let duration_s = seconds.start + random.below((seconds.end - seconds.start) as usize) as u64;
        vec![faults; (duration_s / STEP_S) as usize]
    };
    let (fault, key) =
        [("c", "machine/c"), ("degraded", "service/db"), ("stopped", "service/db")][phase("", 0..15).len()];
    match phase("", 0..30).len() {
        0 => (phase(fault, 60..4000), Some(key)),
        1 => {
            let mut all = Vec::new();
            while all.len() as u64 * STEP_S < 600 {
                let bad = phase(fault, 5..300);
                let good = phase("", 0..bad.len() as u64 * STEP_S);
                all.extend([bad, good].concat());
            }
            (all, Some(key))
        }
        2 => (phase(fault, 0..30), None),
        3 => (phase("updating", 5..900), None),
        4 => ([phase("reboot updating", 5..120), phase("reboot", 5..30)].concat(), None),
        _ => (
            [phase("reboot", 5..60), phase("reboot b degraded", 20..600), phase("degraded", 0..80)].concat(),
            None,
        ),
    }
}

#[derive(Default)]
struct Webhook {
    backoff: Backoff,
    /// The end of its outage, and the time before which it has asked for no request.
    down_until_s: u64,
    retry_after_s: u64,
    accepted: Vec<(String, Event)>,
}

#[test]
fn each_lasting_problem_is_delivered_once_and_resolved_once() {
    let mut random = Random::seeded();
    let target = Target { webhook: Some("a".into()), more_webhooks: vec!["b".into()], ..Target::default() };
    let mut webhooks = BTreeMap::from_iter(target.webhooks().map(|it| (it.0, Webhook::default())));
    let (mut ledgers, mut evaluator, mut sender, mut now_s) =
        ([(); 3].map(|()| Ledger::default()), Evaluator::default(), 0, 0);
    for number in 0..120 {
        let ((steps, key), start_s) = (story(&mut random), now_s);
        for webhook in webhooks.values_mut() {
            webhook.down_until_s =
                now_s + (random.below(2) * random.below(steps.len() * STEP_S as usize + 900)) as u64;
        }
        let takeover = steps.len() + random.below((PAUSE_S / STEP_S) as usize * 2);
        for (index, faults) in steps.iter().copied().chain(vec![""; (PAUSE_S / STEP_S) as usize]).enumerate()
        {
            // A new sender restarts the timers, and does not know of a reboot that has just ended.
            if index == takeover {
                let other = (sender + 1 + random.below(2)) % 3;
                let known = ledgers[sender].clone();
                ledgers[other].merge(known, now_s);
                (sender, evaluator) = (other, Evaluator::default());
            }
            let mut observation = observe(faults, now_s);
            observation
                .view
                .iter_mut()
                .flat_map(|it| &mut it.locks)
                .for_each(|it| it.since_unix_s = Some(start_s));
            // A machine that was away has an old ledger.
            let old = ledgers[random.below(3)].clone();
            let ledger = &mut ledgers[sender];
            ledger.merge(old, now_s);
            let change = evaluator.evaluate(ledger, &target, &observation, now_s);
            evaluator.recorded(&change);
            ledger.merge(change, now_s);
            for (id, webhook) in webhooks.iter_mut().filter(|it| it.1.backoff.is_due(now_s)) {
                let all = ledger.undelivered(*id);
                if all.is_empty() {
                    continue;
                }
                assert!(now_s >= webhook.retry_after_s, "a request came before its Retry-After");
                if now_s < webhook.down_until_s {
                    let delay_s = (random.below(2) == 0).then(|| random.below(200) as u64);
                    webhook.retry_after_s = now_s + delay_s.unwrap_or(0);
                    webhook.backoff.fail(delay_s, now_s);
                } else {
                    webhook.accepted.extend(all.iter().map(|it| (it.key.clone(), it.notice.event)));
                    ledger.merge(ledger.delivered(*id, &all), now_s);
                }
            }
            now_s += STEP_S;
        }
        let want = Vec::from_iter(
            key.into_iter().flat_map(|key| [Event::Firing, Event::Resolved].map(|it| (key.to_owned(), it))),
        );
        for webhook in webhooks.values_mut() {
            assert_eq!(std::mem::take(&mut webhook.accepted), want, "story {number}: {}", steps.join(","));
        }
    }
}
