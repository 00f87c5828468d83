//! Tells the registry what changed on this machine, under the machine's lease.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use proa_base::ids::MachineId;
use proa_fleet_model::{
    registry::{LeaseId, StateRecord},
    txn::report_states,
    unit_name::UnitName,
};
use tokio::{sync::watch, time::sleep};

use crate::store::Store;

/// Between two attempts to reach a store that did not answer.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The states of this machine's units, as last observed.
pub type States = BTreeMap<UnitName, StateRecord>;

/// What the registry holds under the current lease.
#[derive(Default)]
struct Published {
    states: States,
    /// The units whose last write has failed, and may have been applied nevertheless.
    uncertain: BTreeSet<UnitName>,
}

/// Publishes `states` until the other side of a channel is gone.
///
/// `states` holds `None` until systemd was first asked: then nothing is known,
/// and nothing is taken back.
pub async fn run(
    store: Store,
    machine: MachineId,
    mut lease: watch::Receiver<Option<LeaseId>>,
    mut states: watch::Receiver<Option<Arc<States>>>,
) {
    let mut published = Published::default();
    let mut under = None;
    loop {
        let changed = tokio::select! {
            changed = states.changed() => changed,
            changed = lease.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
        loop {
            let current = *lease.borrow_and_update();
            let Some(now) = states.borrow_and_update().clone() else { break };
            let Some(id) = current else { break };
            if under != current {
                // What lived under the old lease is gone or will be.
                published = Published::default();
                under = current;
            }
            if publish(&store, machine, id, &now, &mut published).await {
                break;
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Whether everything is published.
async fn publish(
    store: &Store,
    machine: MachineId,
    lease: LeaseId,
    now: &States,
    published: &mut Published,
) -> bool {
    let changes = difference(now, published);
    for txn in report_states(machine, lease, changes.iter().map(|(name, state)| (name, state.as_ref()))) {
        // The same puts and deletes again are harmless when the outcome is not known.
        if let Err(error) = store.commit(&txn).await {
            tracing::debug!("cannot publish unit states: {error}");
            published.uncertain.extend(changes.into_keys());
            return false;
        }
    }
    published.states.clone_from(now);
    published.uncertain.clear();
    true
}

/// What is new, and `None` for what is no more.
fn difference(now: &States, published: &Published) -> BTreeMap<UnitName, Option<StateRecord>> {
    let known = now.keys().chain(published.states.keys());
    let changed = known.filter(|name| published.states.get(*name) != now.get(*name));
    changed.chain(&published.uncertain).map(|name| (name.clone(), now.get(name).cloned())).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn states(text: &str) -> States {
        let state = |word: &str| {
            let (name, active) = word.split_once('=').unwrap();
            let json = format!(
                r#"{{"load":"loaded","active":"{active}","sub":"x","hash":"{}","reached":"loaded","since":1}}"#,
                "0".repeat(40)
            );
            (format!("{name}.service").parse().unwrap(), serde_json::from_str(&json).unwrap())
        };
        text.split_whitespace().map(state).collect()
    }

    #[test]
    fn only_what_changed_is_told() {
        #[rustfmt::skip]
        let cases = [
            ("nothing new",        "a=active",          "a=active",          "",                  ""),
            ("first",              "a=active b=failed", "",                  "",                  "a=active b=failed"),
            ("one changed",        "a=active b=failed", "a=active b=active", "",                  "b=failed"),
            ("one is gone",        "a=active",          "a=active b=active", "",                  "b"),
            ("undone after error", "a=active",          "a=active",          "a=failed b=active", "a=active b"),
        ];
        for (name, now, published, failed, want) in cases {
            let published =
                Published { states: states(published), uncertain: states(failed).into_keys().collect() };
            let got: Vec<String> = difference(&states(now), &published)
                .iter()
                .map(|(unit, state)| match state {
                    Some(state) => format!("{}={}", unit.stem(), state.active),
                    None => unit.stem().to_owned(),
                })
                .collect();
            assert_eq!(got.join(" "), want, "{name}");
        }
    }
}
