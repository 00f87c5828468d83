//! How a machine without data becomes the member that a static list names.
//!
//! It cannot tell by itself whether it is new or has lost its disk. In the second case it may have acknowledged
//! writes, and starting under its old ID would let it elect a leader that lacks them. So it takes that ID only
//! if **every** other listed member says that it has never run; one that does not respond may know better.
//! If any says that it has, the leader replaces the old member with a learner under a new ID.
//!
//! While it waits, its peer port responds with an empty member list, because a closed port could be a member that
//! is restarting. Outside a Proa machine, etcd's weaker check applies.

/// A running member's record of the member at this machine's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Record {
    /// There is none.
    Missing,
    /// One of the first members, which has never run.
    Founder,
    /// A member that was added later and has never run.
    Added,
    /// A member that has run.
    Used,
}

/// The response of another listed member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Response {
    /// None.
    Silent,
    /// It has no data either, and is waiting too.
    Blank,
    /// It runs a member of the listed cluster, or of one that was restored from it.
    Running(Record),
    /// It runs a member of another cluster.
    Foreign,
}

/// The machine's next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Start as one of the first members.
    Bootstrap,
    /// Start as the member that was added for it.
    Join,
    /// Ask the leader for a new membership.
    Rejoin,
    /// Ask the others again.
    Wait,
}

/// The step that follows from the responses of all other listed members.
pub fn decide(responses: &[Response]) -> Step {
    let any = |record| responses.contains(&Response::Running(record));
    if any(Record::Used) {
        Step::Rejoin
    } else if any(Record::Added) {
        Step::Join
    } else if any(Record::Missing) {
        Step::Rejoin
    } else if responses.contains(&Response::Silent) {
        Step::Wait
    } else {
        Step::Bootstrap
    }
}

#[cfg(test)]
mod tests {
    use super::Record::{Added, Founder, Missing, Used};
    use super::Response::{Blank, Foreign, Running, Silent};
    use super::*;

    #[test]
    fn an_old_id_is_taken_only_if_all_others_deny_that_it_has_run() {
        #[rustfmt::skip]
        let cases: [(&str, &[Response], Step); 11] = [
            ("a single member",             &[],                                  Step::Bootstrap),
            ("all are new",                 &[Blank, Blank],                      Step::Bootstrap),
            ("the others have started",     &[Running(Founder), Running(Founder)], Step::Bootstrap),
            ("one belongs elsewhere",       &[Blank, Foreign],                    Step::Bootstrap),
            ("cut off",                     &[Silent, Silent],                    Step::Wait),
            ("two are new, one is down",    &[Blank, Silent],                     Step::Wait),
            ("only a stale one responds",   &[Running(Founder), Silent],          Step::Wait),
            ("recreated",                   &[Running(Used), Silent],             Step::Rejoin),
            ("only one remembers it",       &[Running(Founder), Running(Used)],   Step::Rejoin),
            ("removed",                     &[Running(Missing), Blank],           Step::Rejoin),
            ("added, and one lags behind",  &[Running(Missing), Running(Added)],  Step::Join),
        ];
        for (name, responses, want) in cases {
            assert_eq!(decide(responses), want, "{name}");
        }
    }
}
