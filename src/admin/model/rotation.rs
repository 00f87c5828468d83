//! The rotation of the cluster key, as a function from the machines' keys to the next step.

use proa_machine_api::status::{Report, reachable, unreachable};

use crate::keys::Step;

/// Checks that a cluster can change its key.
///
/// # Errors
/// The reason why a rotation would lock machines out or cost the quorum.
pub fn check(reports: &[Report]) -> Result<(), String> {
    if reachable(reports).any(|(_, status)| status.keys.is_empty()) {
        return Err("the cluster has no key; run proactl auth enable".into());
    }
    if let Some(machine) = unreachable(reports).find(|machine| !machine.has_api()) {
        return Err(format!("{} runs a release without the machine API; update it first", machine.name));
    }
    let members = reachable(reports).filter(|(_, status)| status.store.member.is_some()).count();
    if !reachable(reports).any(|(_, it)| it.store.has_quorum && members > it.store.members.len() / 2) {
        return Err("a majority of the store's members must be reachable; see proactl doctor".into());
    }
    Ok(())
}

/// Whether a key was rotated out. Its identities would work again.
pub fn is_retired(reports: &[Report], name: &String) -> bool {
    reachable(reports).any(|(_, it)| it.retired_keys.contains(name) && !it.keys.contains(name))
}

/// The step that all machines take next; `None` when they have only the key `new`. Each list of names starts with the
/// machine's own key. The operator's identity changes before the first step after [`Step::Trust`].
pub fn next(machines: &[Vec<String>], new: &String) -> Option<Step> {
    if machines.iter().any(|keys| !keys.contains(new)) {
        Some(Step::Trust)
    } else if machines.iter().any(|keys| keys.first() != Some(new)) {
        Some(Step::Switch)
    } else {
        machines.iter().any(|keys| keys.len() > 1).then_some(Step::Finish)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proa_key::{ClusterKey, Keys};

    use super::*;

    #[test]
    fn nobody_is_locked_out_wherever_a_rotation_is_interrupted_and_whichever_key_follows() {
        let [old, new, other] = [1, 2, 3].map(|byte| ClusterKey::from_random([byte; 16]));
        for (limit, last) in (0..=9).flat_map(|limit| [(limit, &new), (limit, &other)]) {
            let (mut machines, mut identity) = (vec![Keys::new(old.clone()); 3], &old);
            let names = |all: &[Keys]| {
                Vec::from_iter(all.iter().map(|it| it.all().map(ClusterKey::cluster).collect()))
            };
            for (key, mut requests) in [(&new, 0..limit), (last, 0..9)] {
                while let Some(step) =
                    next(&names(&machines), &key.cluster()).filter(|_| !requests.is_empty())
                {
                    identity = if step == Step::Trust { identity } else { key };
                    for (index, _) in (0..3).zip(&mut requests) {
                        machines[index] =
                            crate::keys::apply(&machines[index], step, Some(key.clone())).unwrap().unwrap();
                        let mut callers = machines.iter().map(|it| &it.own).chain([identity]);
                        assert!(
                            callers.all(|caller| machines.iter().all(|it| it.all().any(|key| key == caller)))
                        );
                    }
                }
            }
            assert_eq!((machines, identity), (vec![Keys::new(last.clone()); 3], last));
        }
    }
}
