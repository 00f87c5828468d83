//! `proactl trash`.

use argh::{ArgsInfo, FromArgs};
use proa_machine_api::Result;
use proa_volume_model::inventory::size;
use proa_volume_operations_client::trash;
use serde_json::json;

use super::target::{Scope, Target};
use super::{consent, output};

/// List, restore and purge deleted or replaced volume data.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "trash")]
pub struct Trash {
    #[argh(subcommand)]
    command: TrashCommand,
}

#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand)]
enum TrashCommand {
    List(List),
    Restore(Restore),
    Purge(Purge),
}

/// List the entries, oldest first. They are kept for proad.trash-retention, by default 7 days.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "list")]
struct List {
    /// print JSON
    #[argh(switch)]
    json: bool,
}

/// Make entries the current data of their volumes. The data that they replace goes to the trash.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "restore")]
struct Restore {
    /// print the plan and change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
    /// IDs or volumes from proactl trash list, or projects
    #[argh(positional)]
    entries: Vec<String>,
}

/// Destroy entries now, or with --all or -m all entries of those machines.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "purge")]
struct Purge {
    /// print the plan and change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
    /// IDs or volumes from proactl trash list, or projects
    #[argh(positional)]
    entries: Vec<String>,
}

impl Trash {
    pub async fn run(self, target: &Target) -> Result {
        let (cluster, machines) = &target.machines(Scope::AllByDefault).await?;
        match self.command {
            TrashCommand::List(List { json: true }) => {
                let rows = trash::list(cluster, machines).await.into_iter().map(|(machine, it)| {
                    json!({"id": it.id, "volume": trash::name(&it), "machine": machine.name, "size_bytes": it.size_bytes,
                           "removed_unix_s": it.removed_unix_s, "reason": it.reason, "path": it.directory + "/data"})
                });
                output::json(&Vec::from_iter(rows))
            }
            TrashCommand::List(List { json: false }) => {
                let rows = trash::list(cluster, machines).await.into_iter().map(|(machine, it)| {
                    let (name, removed) = (trash::name(&it), proa_base::utc::utc(it.removed_unix_s));
                    [it.id, name, machine.name.clone(), size(it.size_bytes), removed, it.reason]
                });
                output::table(["ID", "VOLUME", "MACHINE", "SIZE", "SINCE", "REASON"], rows);
                Ok(())
            }
            TrashCommand::Restore(it) => {
                trash::restore(cluster, machines, &it.entries, consent(it.dry_run, it.yes)).await
            }
            TrashCommand::Purge(it) if it.entries.is_empty() && !target.all && !target.has_selector() => {
                Err("specify entries from proactl trash list, or select machines with -m MACHINE or --all"
                    .into())
            }
            TrashCommand::Purge(it) => {
                let entries = Some(&it.entries[..]).filter(|it| !it.is_empty());
                trash::purge(cluster, machines, entries, consent(it.dry_run, it.yes)).await
            }
        }
    }
}
