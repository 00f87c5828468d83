//! The machines' trash.

use proa_machine_api::{Result, inventory::Machine};
use proa_machine_client::{Cluster, Consent, observe, say};
use proa_volume_model::operation::{Item, Kind};
use proa_volume_model::source;
use proa_volume_model::trash::{DELETED, Entry};
use proa_volume_operations_model::{destination::Destination, routes};

use super::{label, operation::Planned};

/// The entries of some machines, oldest first. Those that do not respond cause a warning.
pub async fn list<'a>(cluster: &Cluster, machines: &'a [Machine]) -> Vec<(&'a Machine, Entry)> {
    let results = observe::gather(machines.iter().map(|it| cluster.on(it).get(routes::TRASH, "")).collect());
    let mut all = Vec::new();
    for (machine, result) in machines.iter().zip(results.await) {
        all.extend(
            result
                .inspect_err(|error| eprintln!("warning: {error}"))
                .into_iter()
                .flatten()
                .map(|it| (machine, it)),
        );
    }
    all.sort_by_key(|(_, it)| it.removed_unix_s);
    all
}

/// The name of an entry's volume in `fleetctl list-volumes`.
pub fn name(entry: &Entry) -> String {
    let stack = entry.markers.iter().find_map(|it| it.identity.stacks.first());
    stack.map_or(entry.source.clone(), |stack| source::id(stack, &entry.source))
}

/// The entries with these IDs, of these volumes, or that these projects have deleted.
fn select<'a>(all: &[(&'a Machine, Entry)], words: &[String]) -> Result<Vec<(&'a Machine, Entry)>> {
    let matches = |entry: &Entry, word: &String| {
        let is_of_project =
            entry.reason == DELETED && entry.markers.iter().any(|it| it.identity.stacks.contains(word));
        entry.id == *word || name(entry) == source::expand(word) || is_of_project
    };
    if let Some(word) = words.iter().find(|word| !all.iter().any(|(_, it)| matches(it, word))) {
        return Err(format!("the trash has no entry {word:?}; see proactl trash list").into());
    }
    let selected =
        Vec::from_iter(all.iter().filter(|(_, it)| words.iter().any(|word| matches(it, word))).cloned());
    for (machine, entry) in selected.iter().filter(|(_, it)| !words.contains(&it.id)) {
        let copies = selected.iter().filter(|(other, it)| {
            it.source == entry.source && (other.id == machine.id || !it.was_deleted_with(entry))
        });
        let copies = Vec::from_iter(
            copies.map(|(machine, it)| format!("{} ({} on {})", it.id, it.reason, machine.name)),
        );
        if copies.len() > 1 {
            return Err(format!(
                "the trash has several copies of {}; specify one, oldest first: {}",
                name(entry),
                copies.join(", ")
            )
            .into());
        }
    }
    Ok(selected)
}

fn describe(entry: &Entry) -> String {
    format!("{} from {}", label(&name(entry), entry.size_bytes), proa_base::utc::utc(entry.removed_unix_s))
}

/// Makes entries the current data of their volumes.
///
/// # Errors
/// The operation is refused or undone.
pub async fn restore(cluster: &Cluster, machines: &[Machine], words: &[String], consent: Consent) -> Result {
    let (entries, volumes) = (select(&list(cluster, machines).await, words)?, super::list(cluster).await?);
    entries.first().ok_or("specify the entries to restore; see proactl trash list")?;
    let (mut plan, mut operations) = (Vec::new(), Vec::new());
    for machine in machines {
        let (mut names, mut items) = (Vec::new(), Vec::new());
        for (_, entry) in entries.iter().filter(|(it, _)| it.id == machine.id) {
            let destination = Destination::of_trash(name(entry), entry, machine, &volumes);
            plan.extend([
                format!("Restore {}.", describe(entry)),
                destination.describe(&machine.name, &volumes),
            ]);
            items.push(Item { trash: Some(entry.id.clone()), ..destination.item });
            names.push(destination.name);
        }
        if !items.is_empty() {
            let planned = Planned::check(cluster, Kind::Restore, machine, items).await?;
            plan.extend(planned.describe("while its data is replaced"));
            operations.push((planned, names));
        }
    }
    if consent.approves(&cluster.context, &plan)? {
        for (planned, names) in operations {
            planned.run(cluster, async |_| Ok(())).await?;
            names.iter().for_each(|it| say(format!("Restored {it} on {}", planned.target.name)));
            planned.wait_for_services(cluster).await?;
        }
    }
    Ok(())
}

/// Destroys some entries, or with `None` all.
///
/// # Errors
/// An entry does not exist, or is being restored.
pub async fn purge(
    cluster: &Cluster,
    machines: &[Machine],
    words: Option<&[String]>,
    consent: Consent,
) -> Result {
    let all = list(cluster, machines).await;
    let entries = words.map_or_else(|| Ok(all.clone()), |words| select(&all, words))?;
    let plan = Vec::from_iter(
        entries.iter().map(|(machine, it)| format!("Destroy {} on {} for good.", describe(it), machine.name)),
    );
    if entries.is_empty() {
        say("The trash is empty.");
    } else if consent.approves(&cluster.context, &plan)? {
        for (machine, entry) in entries {
            cluster.on(machine).call(routes::PURGE_TRASH, &entry.id, &()).await?;
            say(format!("Purged {}", entry.id));
        }
    }
    Ok(())
}
