//! Which release of a feed a cluster installs, and whose keys it trusts.

use super::feed::{entry, feed, signed};
use super::{release, rooted, sign};
use crate::follow::{AdoptedKeys, Channel, DELAY_S, Subscription, Verdict, payloads, plan};
use crate::hash::Sha256;
use crate::metadata::feed::{Entry, Feed, Position};
use crate::version::Version;

fn versions(text: &str) -> Vec<Version> {
    text.split_whitespace().map(|it| it.parse().expect("a version")).collect()
}

/// In `listed`, `!` marks a security release, `*` one that is a second too young, and `^` one that needs version 2.
#[test]
fn the_newest_release_that_is_due_is_delivered() {
    #[rustfmt::skip]
    let cases = [
        // name                            listed      running current delivered failed
        ("up to date",                     "2 1",      "2 2",  "",     "",       "",  ""),
        ("no machines",                    "2",        "",     "",     "",       "",  ""),
        ("two days old",                   "3 2 1",    "1",    "",     "",       "",  "deliver superseded"),
        ("too young",                      "2*",       "1",    "",     "",       "",  "wait"),
        ("security does not wait",         "2*!",      "1",    "",     "",       "",  "deliver"),
        ("daily releases starve nobody",   "4* 3* 2",  "1",    "",     "",       "",  "wait wait deliver"),
        ("a skipped fix is urgent",        "3* 2*!",   "1",    "",     "",       "",  "deliver superseded"),
        ("one on its way is not",          "3* 2*!",   "1 2",  "2",    "2",      "",  "wait deliver"),
        ("nor an installed one",           "3* 2*!",   "2",    "",     "",       "",  "wait"),
        ("a failure is not repeated",      "3! 2",     "1",    "3",    "3",      "3", "failed superseded"),
        ("its successor goes out",         "3 2",      "1",    "2",    "2",      "2", "deliver failed"),
        ("at once, for a security fix",    "3* 2!",    "1",    "2",    "2",      "2", "deliver failed"),
        ("failed on another channel",      "3 2",      "1",    "",     "",       "3", "failed deliver"),
        ("an operator went back",          "3 2",      "1",    "1",    "3",      "",  "back back"),
        ("and the next one comes",         "4 3",      "1",    "1",    "3",      "",  "deliver superseded"),
        ("an operator went ahead",         "3!",       "1",    "9",    "",       "",  "superseded"),
        ("a step in between",              "3^ 2",     "1 2",  "",     "",       "",  "minimum deliver"),
    ];
    for (name, listed, running, current, delivered, failed, want) in cases {
        let listed = Vec::from_iter(listed.split(' ').map(|it| Entry {
            is_security: it.contains('!'),
            published_unix_s: it.contains('*').into(),
            minimum: versions(if it.contains('^') { "2" } else { "0" }).remove(0),
            ..entry(&it[..1])
        }));
        let (current, delivered) = (versions(current).pop(), versions(delivered).pop());
        let channel = Channel { current, delivered, running: versions(running) };
        let plan = plan(&Vec::from_iter(&listed), &channel, &[format!("{failed}.0")], DELAY_S);
        let words = plan.iter().map(|(_, verdict)| match verdict {
            Verdict::Deliver => "deliver",
            Verdict::Wait(_) => "wait",
            Verdict::BelowMinimum(_) => "minimum",
            Verdict::Failed => "failed",
            Verdict::TakenBack => "back",
            Verdict::Superseded => "superseded",
        });
        assert_eq!(Vec::from_iter(words).join(" "), want, "{name}");
    }
}

#[test]
fn the_full_payload_is_downloaded_only_for_a_machine_without_a_usable_delta() {
    let (release, delta, full) = (release(), "proa-0.1.0-0.2.0.delta", "proa-0.2.0.gz");
    for (running, misfit, want) in [
        ("0.1.0 0.1.0 0.2.0", "", vec![delta]),
        ("0.1.0 0.1.5", "", vec![delta, full]),
        ("0.1.0", "0.1.0", vec![full]),
        ("0.2.0 0.3.0", "", vec![]),
    ] {
        let got = payloads(&release, &versions(running), &[misfit.to_owned()].into());
        assert_eq!(Vec::from_iter(got.iter().map(|it| &it.name)), want, "{running}");
    }
}

#[test]
fn only_another_publishers_feed_is_an_adoption() {
    let (image, theirs) = (rooted(1, 1, 100), rooted(1, 9, 99));
    let own = Subscription { seen: Position { epoch: 1, sequence: 5 }, ..Subscription::default() };
    let switch = |from: &Subscription, bytes: Vec<u8>| from.switch(&bytes, image.clone()).map(|it| it.0);
    assert_eq!(switch(&own, signed(&feed(), 1, vec![])).as_ref(), Ok(&own));
    let forged = rooted(2, 9, 99);
    let chain = vec![sign(forged.render(), &[1, 9, 99])];
    assert!(switch(&own, signed(&Feed { keys: forged, ..feed() }, 9, chain)).is_err());
    let rotated = Subscription { keys: Some(rooted(2, 2, 100)), ..own.clone() };
    assert!(
        switch(&rotated, signed(&feed(), 1, vec![])).is_err_and(|it| it.to_string().contains("retired key"))
    );

    let adopted =
        switch(&own, signed(&Feed { keys: theirs.clone(), ..feed() }, 9, vec![])).expect("self-signed");
    assert_eq!((adopted.adoption, adopted.seen), (Some(theirs.fingerprint()), Position::default()));
    assert_eq!(adopted.trusted(rooted(7, 1, 100)), theirs);

    let keys = adopted.adopted().expect("adopted");
    let newer = AdoptedKeys { keys: rooted(2, 8, 99), ..keys.clone() };
    assert_eq!(keys.or_newer(Some(&newer)), newer.keys);
    assert_eq!(keys.or_newer(Some(&AdoptedKeys { adoption: Sha256::of(b"earlier"), ..newer })), theirs);
}
