//! Tells the registry what changed on this machine, under the machine's lease.
//!
//! A write that has timed out can still arrive, even after later ones. Each write therefore depends on the revision
//! of the machine's record, and that revision is replaced after a failure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use proa_base::ids::MachineId;
use proa_etcd_client::Error;
use proa_fleet_model::registry::{Key, LeaseId, Revision, StateRecord};
use proa_fleet_model::txn::{fence_writes, report_states};
use proa_fleet_model::unit_name::UnitName;
use proa_fleet_registry::store::Store;
use tokio::{sync::watch, time::sleep};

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
    /// The last known revision of the machine's record.
    announced_at: Option<Revision>,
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
            match publish(&store, machine, id, &now, &mut published).await {
                Ok(true) => break,
                Ok(false) => {}
                Err(error) => {
                    tracing::debug!("cannot publish unit states: {error}");
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }
}

/// Returns `false` if the machine's record has changed meanwhile.
async fn publish(
    store: &Store,
    machine: MachineId,
    lease: LeaseId,
    now: &States,
    published: &mut Published,
) -> Result<bool, Error> {
    let changes = difference(now, published);
    if changes.is_empty() {
        return Ok(true);
    }
    if published.announced_at.is_none() || !published.uncertain.is_empty() {
        let record = store.get(&Key::Machine(machine)).await?;
        published.announced_at = match record {
            Some(record) if Some(record.mod_revision) == published.announced_at => {
                let Some(revision) = store.commit(&fence_writes(record, lease)).await? else {
                    return Ok(false);
                };
                Some(revision)
            }
            record => record.map(|it| it.mod_revision),
        };
    }
    published.uncertain.extend(changes.keys().cloned());
    let changes = changes.iter().map(|(name, state)| (name, state.as_ref()));
    for txn in report_states(machine, lease, published.announced_at, changes) {
        if store.commit(&txn).await?.is_none() {
            return Ok(false);
        }
    }
    published.states.clone_from(now);
    published.uncertain.clear();
    Ok(true)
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
            let uncertain = states(failed).into_keys().collect();
            let published = Published { states: states(published), uncertain, announced_at: None };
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
