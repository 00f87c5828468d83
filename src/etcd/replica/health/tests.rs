//! Monitors that exchange heartbeats under a fixed leader, member 1.

use super::DiskSpace::{Ample, Exhausted, Full, Low};
use super::*;

const PERIOD: u64 = 10;

#[derive(Clone, Copy)]
enum Member {
    Has(DiskSpace),
    /// Each log write takes this many ticks; the second number is the phase.
    Slow(u64, u64),
    ApplierHangs,
    /// A release without reports.
    Old,
    Down,
}
use Member::{ApplierHangs, Down, Has, Old, Slow};
const WELL: Member = Has(Ample);
const HANGS: Member = Slow(u64::MAX, 0);

struct Outcome {
    monitors: Vec<Monitor>,
    actions: Vec<(u64, Action)>,
    ever_withdrawn: Vec<bool>,
}

fn run(members: &[Member], ticks: u64) -> Outcome {
    let ids = 1..=members.len() as u64;
    let voters: Vec<Voter> = ids.clone().map(|id| Voter { id, lag: 0 }).collect();
    let mut monitors: Vec<Monitor> = ids.map(|id| Monitor::new(id, PERIOD)).collect();
    let (mut actions, mut ever_withdrawn) = (Vec::new(), vec![false; members.len()]);
    for tick in 1..=ticks {
        for (at, (member, monitor)) in members.iter().zip(&mut monitors).enumerate() {
            let role = if at == 0 { Role::Leader } else { Role::Follower };
            let standing = Standing { role, leader_id: 1, term: 1 };
            let mut observed = Observed { standing, voters: &voters, ..Observed::default() };
            let pending = |done| Progress { done, is_pending: true, is_lengthy: false };
            match *member {
                Has(space) => observed.space = space,
                Slow(ticks, phase) => observed.log = pending((tick + phase) / ticks),
                ApplierHangs => observed.apply = pending(0),
                Old | Down => continue,
            }
            actions.extend(monitor.tick(&observed).map(|action| (tick, action)));
            ever_withdrawn[at] |= monitor.health().is_withdrawn;
        }
        for (at, member) in members.iter().enumerate().skip(1).filter(|(_, member)| !matches!(member, Down)) {
            let message = |msg_type, from, to| Message { msg_type, from, to, term: 1, ..Message::default() };
            let mut heartbeat = message(MessageType::MsgHeartbeat, 1, at as u64 + 1);
            if !matches!(members[0], Old) {
                monitors[0].annotate(&mut heartbeat);
            }
            monitors[at].receive(&heartbeat);
            let mut response = message(MessageType::MsgHeartbeatResponse, at as u64 + 1, 1);
            if !matches!(member, Old) {
                monitors[at].annotate(&mut response);
            }
            let response = monitors[at].paused_report().unwrap_or(response);
            monitors[0].receive(&response);
        }
    }
    Outcome { monitors, actions, ever_withdrawn }
}

#[test]
#[rustfmt::skip]
fn a_leader_hands_over_only_to_a_better_member() {
    let cases: [(&str, &[Member], _); 12] = [
        ("healthy",                  &[WELL, WELL, WELL],                      None),
        ("log hangs",                &[HANGS, WELL, WELL],                     Some((20, 2))),
        ("applier hangs",            &[ApplierHangs, Has(Low), WELL],          Some((20, 3))),
        ("among older releases",     &[HANGS, Old, Old],                       Some((20, 2))),
        ("merely slow",              &[Slow(19, 0), WELL, WELL],               None),
        ("all equally slow",         &[Slow(30, 0), Slow(30, 9), Slow(30, 21)], None),
        ("alone",                    &[HANGS],                                 None),
        ("needed for the majority",  &[HANGS, WELL, Down],                     None),
        ("one of two",               &[HANGS, WELL],                           None),
        ("full",                     &[Has(Full), Has(Low), WELL],             Some((2, 3))),
        ("low",                      &[Has(Low), Has(Low), WELL],              Some((2, 3))),
        ("all low",                  &[Has(Low), Has(Low), Has(Low)],          None),
    ];
    for (name, members, want) in cases {
        let first = run(members, 200).actions.first().copied();
        assert_eq!(first, want.map(|(tick, to)| (tick, Action::HandOver(to))), "{name}");
    }
}

#[test]
fn a_stalled_leader_steps_down_if_the_handover_fails() {
    assert_eq!(run(&[HANGS, WELL, WELL], 30).actions, [(20, Action::HandOver(2)), (30, Action::StepDown)]);
}

#[test]
fn storage_that_is_slow_for_all_withdraws_nobody() {
    for members in [[Slow(30, 0), Slow(30, 9), Slow(30, 21)], [WELL, Slow(40, 0), Slow(40, 20)]] {
        assert_eq!(run(&members, 500).ever_withdrawn, [false; 3]);
    }
}

#[test]
fn a_stall_is_reported_even_if_the_member_cannot_withdraw() {
    let health = |ticks| run(&[HANGS], ticks).monitors[0].health();
    assert_eq!(health(49), Health::default());
    assert_eq!(health(50), Health { fault: Some(Fault::LogStalled), ..Health::default() });
}

#[test]
#[rustfmt::skip]
fn growth_is_refused_only_without_a_majority_that_has_space() {
    // Whether the last member is paused, and the shortage as it knows it.
    let cases: [(&str, &[Member], bool, _); 9] = [
        ("one low",            &[WELL, WELL, Has(Low)],           false, None),
        ("one full",           &[WELL, WELL, Has(Full)],          true,  None),
        ("older leader",       &[Old, WELL, Has(Full)],           true,  None),
        ("low and down",       &[WELL, Down, Has(Low)],           false, None),
        ("full and down",      &[WELL, Down, Has(Full)],          false, Some((3, Full))),
        ("low and full",       &[WELL, Has(Low), Has(Full)],      true,  Some((2, Low))),
        ("two full",           &[WELL, Has(Exhausted), Has(Full)], false, Some((3, Full))),
        ("two full of five",   &[WELL, WELL, WELL, Has(Full), Has(Full)], true, None),
        ("alone",              &[Has(Full)],                      false, Some((1, Full))),
    ];
    for (name, members, is_paused, want) in cases {
        let monitors = run(members, 50).monitors;
        let last = &monitors[members.len() - 1];
        let want = want.map(|(member_id, space)| Shortage { member_id, space });
        assert_eq!((last.is_paused(), last.health().shortage), (is_paused, want), "{name}");
    }
}

#[test]
fn silent_and_paused_members_are_absent() {
    let absent = |ticks| {
        let monitors = run(&[WELL, WELL, Old, Down, Has(Full)], ticks).monitors;
        (1..=5).filter(|id| monitors[0].is_absent(*id)).collect::<Vec<u64>>()
    };
    assert_eq!(absent(10), [5]);
    assert_eq!(absent(30), [4, 5]);
}
