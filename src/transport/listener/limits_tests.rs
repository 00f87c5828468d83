//! The decisions of the connection table.

use proptest::prelude::*;

use super::*;

const LIMITS: Limits = Limits { shared: 8, reserved: 2, pending: 4, ..Limits::of(8) };

fn ip(last: u8) -> IpAddr {
    IpAddr::from([10, 0, 0, last])
}

/// `O`, `P`, `Q`: operators. `a` to `c`: apps. `l`: local programs. Digits: addresses without a role.
fn client(letter: char) -> Client {
    match letter {
        'O'..='Q' => Client::Identity(Tier::Privileged, letter.into()),
        'a'..='c' => Client::Identity(Tier::Restricted, letter.into()),
        'l' => Client::Address(Tier::Restricted, ip(0)),
        digit => Client::Address(Tier::Unranked, ip(digit as u8)),
    }
}

/// The decision on `newcomer`, `later` after `held` were admitted.
fn check(held: &str, newcomer: char, later: Duration) -> Admission {
    let (mut table, start) = (Table::new(LIMITS), Instant::now());
    for (id, letter) in (0..).zip(held.chars()) {
        assert_eq!(table.admit(Id(id), &client(letter), start), Admission::Admitted, "{held}: {id}");
    }
    table.admit(Id(99), &client(newcomer), start + later)
}

#[test]
fn admission_follows_the_limits() {
    let replaces = |id, letter| Admission::Replaces(Id(id), client(letter));
    let at_limit = |letter, limit| Admission::Full(Full::Client(client(letter), limit));
    let full = |total| Admission::Full(Full::Listener(total));
    let (old, young) = (MIN_AGE, Duration::ZERO);
    #[rustfmt::skip]
    let rows = [
        ("an identity at its limit",               "aaaa",       'a', old,   at_limit('a', 4)),
        ("does not affect another",                "aaaa",       'b', young, Admission::Admitted),
        ("an operator has a limit too",            "OOOO",       'O', old,   at_limit('O', 4)),
        ("an address replaces its own",            "llll",       'l', old,   replaces(2, 'l')),
        ("but not within a burst",                 "llll",       'l', young, at_limit('l', 4)),
        ("no roles: all shared capacity",          "1111111",    '1', young, Admission::Admitted),
        ("which it yields to another address",     "11111111",   '2', old,   replaces(4, '1')),
        ("the reserve is for operators",           "aaaabbbb",   'O', young, Admission::Admitted),
        ("and for nobody else",                    "aaaabbbb",   'c', young, full(8)),
        ("the largest client gives way",           "aaabbbbc",   'c', old,   replaces(5, 'b')),
        ("equal clients do not evict each other",  "12345678",   '9', old,   full(8)),
        ("apps give way to operators",             "aaaabbbbOO", 'O', old,   replaces(2, 'a')),
        ("operators never give way to apps",       "OOOOPPPPQQ", 'a', old,   full(10)),
        ("but they do to each other",              "OOOOPPPPQQ", 'Q', old,   replaces(2, 'O')),
    ];
    for (name, held, newcomer, later, want) in rows {
        assert_eq!(check(held, newcomer, later), want, "{name}");
    }
}

#[test]
fn a_flood_displaces_only_its_own_pending_connections() {
    // The flood, and the stage of an earlier connection from 10.0.0.1.
    let rows = [
        ((ip(2), Stage::Silent), Stage::Silent),
        ((ip(2), Stage::Handshaking), Stage::Handshaking),
        ((ip(1), Stage::Silent), Stage::Handshaking),
        ((ip(1), Stage::Queued), Stage::Handshaking),
    ];
    for ((address, stage), earlier) in rows {
        let (mut table, now) = (Table::new(LIMITS), Instant::now());
        assert_eq!(table.set_pending(Id(0), ip(1), earlier, now), None);
        let evicted: Vec<Id> =
            (1..=6).filter_map(|id| table.set_pending(Id(id), address, stage, now)).collect();
        assert_eq!(evicted, [Id(1), Id(2), Id(3)], "{address} {stage:?}");
    }
}

#[test]
fn limits_shrink_to_the_file_descriptors() {
    let limits = Limits::of(8192);
    assert_eq!(limits.fit(65_536), limits);
    for descriptors in [256, 1024, 4096, 10_000] {
        let Limits { shared, reserved, pending, .. } = limits.fit(descriptors);
        assert!(shared + reserved + pending < descriptors, "{descriptors}");
        assert!(shared > descriptors / 2 && reserved >= 16, "{descriptors}");
    }
    let secondary = Limits { is_secondary: true, ..Limits::of(128) };
    for descriptors in [512, 1024, 4096, 10_000] {
        let total = |limits: Limits| limits.shared + limits.reserved + limits.pending;
        let both = total(limits.fit(descriptors)) + total(secondary.fit(descriptors));
        assert!(both < descriptors * 9 / 10, "{descriptors}");
    }
}

proptest! {
    #[test]
    fn no_history_exceeds_a_limit_or_locks_out_an_operator(
        steps in proptest::collection::vec(("[OPabcl123]", any::<bool>(), 0..40_u64), 0..80),
    ) {
        let (mut table, mut now) = (Table::new(LIMITS), Instant::now());
        let mut open = BTreeMap::new();
        for (id, (letter, waits, closes)) in (0..).map(Id).zip(steps) {
            let newcomer = client(letter.chars().next().expect("one letter"));
            now += if waits { MIN_AGE } else { Duration::ZERO };
            table.remove(Id(closes));
            open.remove(&Id(closes));
            let privileged = open.values().filter(|one: &&Client| one.tier() == Tier::Privileged).count();
            match table.admit(id, &newcomer, now) {
                Admission::Admitted => {}
                Admission::Replaces(victim, owner) => prop_assert_eq!(open.remove(&victim), Some(owner)),
                Admission::Full(_) => {
                    prop_assert!(newcomer.tier() != Tier::Privileged || privileged >= LIMITS.reserved);
                    continue;
                }
            }
            open.insert(id, newcomer.clone());
            let count = |wanted: &dyn Fn(&Client) -> bool| open.values().filter(|one| wanted(one)).count();
            prop_assert!(open.len() <= LIMITS.shared + LIMITS.reserved);
            prop_assert!(count(&|one| one.tier() != Tier::Privileged) <= LIMITS.shared);
            prop_assert!(count(&|one| *one == newcomer) <= LIMITS.per_client(newcomer.tier()));
        }
    }
}
