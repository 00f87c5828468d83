//! `proactl volume`.

use std::path::PathBuf;

use argh::{ArgsInfo, FromArgs};
use proa_backup_client::{export, import};
use proa_machine_api::{Result, inventory::find};
use proa_machine_client::say;
use proa_volume_operations_client::operation;

use super::target::{Scope, Target};
use super::{backup::consistency, consent, output};

/// Move, export, import and remove volumes.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "volume")]
pub struct Volume {
    #[argh(subcommand)]
    command: VolumeCommand,
}

#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand)]
enum VolumeCommand {
    Export(Export),
    Import(Import),
    Move(Move),
    Remove(Remove),
    Status(Status),
    Cancel(Cancel),
}

/// Save a service's volumes on this computer.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "export")]
struct Export {
    /// do not stop services; files that change during the copy may be inconsistent
    #[argh(switch)]
    live: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
    /// service or volume
    #[argh(positional)]
    service: String,
    /// new directory
    #[argh(positional)]
    directory: PathBuf,
}

/// Create or replace volumes from an export, a directory or a tar file. Replaced data goes to the trash.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "import")]
struct Import {
    /// move the volumes to this machine
    #[argh(option, arg_name = "machine")]
    to: Option<String>,
    /// import only this service's volumes
    #[argh(option, arg_name = "name")]
    service: Option<String>,
    /// volume, service or PROJECT:./PATH that gets the data; required unless that is an export
    #[argh(option, arg_name = "name")]
    volume: Option<String>,
    /// give all files to this numeric user and group (default: keep their owners)
    #[argh(option, arg_name = "uid:gid", from_str_fn(owner))]
    owner: Option<(u32, u32)>,
    /// print the plan and change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
    /// directory from proactl volume export or proactl backup save, any other directory, or a tar file
    #[argh(positional)]
    path: PathBuf,
}

/// Move a service to another machine with its volumes. It stops only for the final pass.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "move")]
struct Move {
    /// the new machine
    #[argh(option, arg_name = "machine")]
    to: String,
    /// print the plan and change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
    /// service or volume
    #[argh(positional)]
    service: String,
}

/// Move an unused volume or an old copy to the trash.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "remove")]
struct Remove {
    /// print the plan and change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
    /// name from fleetctl list-volumes
    #[argh(positional)]
    volume: String,
}

/// List current and recent moves, imports and exports.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "status")]
struct Status {
    /// print JSON
    #[argh(switch)]
    json: bool,
}

/// Undo a move, import or export that is in progress.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "cancel")]
struct Cancel {
    /// number from proactl volume status
    #[argh(positional)]
    id: u64,
}

fn owner(text: &str) -> std::result::Result<(u32, u32), String> {
    let (user, group) = text.split_once(':').unwrap_or((text, text));
    user.parse().ok().zip(group.parse().ok()).ok_or("expected numbers, such as 999:999".into())
}

impl Volume {
    pub async fn run(self, target: &Target) -> Result {
        if !matches!(self.command, VolumeCommand::Remove(_)) {
            target.reject_selection()?;
        }
        let (cluster, machines) = &target.machines(Scope::AllByDefault).await?;
        match self.command {
            VolumeCommand::Export(it) => {
                export::run(cluster, &it.service, &it.directory, consistency(it.live), consent(false, it.yes))
                    .await
            }
            VolumeCommand::Import(it) => {
                let to = it.to.map(|name| find(machines, &name)).transpose()?;
                let options = import::Options {
                    service: it.service.as_deref(),
                    volume: it.volume.as_deref(),
                    to,
                    owner: it.owner,
                };
                import::run(cluster, &it.path, options, consent(it.dry_run, it.yes)).await
            }
            VolumeCommand::Move(it) => {
                proa_volume_operations_client::relocate(
                    cluster,
                    &it.service,
                    find(machines, &it.to)?,
                    consent(it.dry_run, it.yes),
                )
                .await
            }
            VolumeCommand::Remove(it) => {
                let selected = target.has_selector().then_some(&machines[..]);
                proa_volume_operations_client::remove(
                    cluster,
                    &it.volume,
                    selected,
                    consent(it.dry_run, it.yes),
                )
                .await
            }
            VolumeCommand::Status(Status { json: true }) => output::json(&operation::list(cluster).await?),
            VolumeCommand::Status(Status { json: false }) => {
                let rows = operation::list(cluster).await?.into_iter().map(|(id, it)| {
                    let machine = find(machines, &it.target.to_string())
                        .map_or(it.target.short().to_string(), |it| it.name.clone());
                    let sources = Vec::from_iter(it.items.iter().map(|it| it.source.as_str())).join(",");
                    let state =
                        it.error.map_or(it.phase.describe().into(), |error| format!("undone: {error}"));
                    [id.to_string(), it.kind.noun().into(), sources, machine, state]
                });
                output::table(["ID", "KIND", "VOLUMES", "MACHINE", "STATE"], rows);
                Ok(())
            }
            VolumeCommand::Cancel(Cancel { id }) => {
                operation::cancel(cluster, id).await.map(|()| say(format!("Canceled {id}")))
            }
        }
    }
}
