//! `proactl backup`, `restore` and `store`.

use std::path::PathBuf;

use argh::{ArgsInfo, FromArgs};
use proa_admin_client::recovery;
use proa_backup_client::{commands, export::Consistency, snapshots};
use proa_machine_api::{Result, status::reachable};
use proa_machine_client::observe;

use super::output::{self, table};
use super::target::{Scope, Target};
use super::{backup_restore, backup_target, consent};

/// Back up volumes and the store to a target, restore them, and manage the snapshots on the machines.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "backup")]
pub struct Backup {
    #[argh(subcommand)]
    command: BackupCommand,
}

#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand)]
enum BackupCommand {
    Target(backup_target::TargetCommands),
    Status(backup_target::Status),
    Run(backup_target::Run),
    History(backup_restore::History),
    Restore(backup_restore::Restore),
    Check(backup_target::Check),
    Verify(backup_target::Verify),
    Accept(backup_target::Accept),
    Prune(backup_target::Prune),
    Delete(backup_target::Delete),
    List(List),
    Create(Create),
    Save(Save),
}

/// List the store's snapshots on the machines.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "list")]
struct List {
    /// print JSON
    #[argh(switch)]
    json: bool,
}

/// Create a snapshot of the store now, on each machine that keeps them.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "create")]
struct Create {}

/// Save a snapshot on this computer, for proactl restore.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "save")]
struct Save {
    /// also export all volumes; each service is stopped while its own are copied
    #[argh(switch)]
    volumes: bool,
    /// do not stop services; files that change during the copy may be inconsistent
    #[argh(switch)]
    live: bool,
    /// snapshot from proactl backup list (default: a new one)
    #[argh(option, arg_name = "name")]
    name: Option<String>,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
    /// new directory
    #[argh(positional)]
    directory: PathBuf,
}

/// Replace the store with a backup, and import the volumes of lost machines. Run it again to resume.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "restore")]
pub struct Restore {
    /// cluster key of the backup, if the machines have another one
    #[argh(option, arg_name = "file")]
    key_file: Option<PathBuf>,
    /// print the plan and change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
    /// directory from proactl backup save, name from proactl backup list, or snapshot file
    #[argh(positional)]
    backup: String,
    /// directories from proactl volume export
    #[argh(positional)]
    exports: Vec<String>,
}

/// Repair the store.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "store")]
pub struct Store {
    #[argh(subcommand)]
    command: StoreCommand,
}

#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand)]
enum StoreCommand {
    Recover(Recover),
    Rejoin(Rejoin),
}

/// Recover from quorum loss with the data of a surviving member. Run it again to resume.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "recover")]
struct Recover {
    /// print the plan and change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
}

/// Set a machine's store data aside, and make it join the other machines' store.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "rejoin")]
struct Rejoin {
    /// print the plan and change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
}

pub fn consistency(live: bool) -> Consistency {
    if live { Consistency::Live } else { Consistency::Stopped }
}

impl Backup {
    pub async fn run(self, target: &Target) -> Result {
        match self.command {
            BackupCommand::Target(it) => it.run(&target.cluster().await?).await,
            BackupCommand::Status(it) => it.run(&target.cluster().await?).await,
            BackupCommand::Run(it) => commands::run(&target.cluster().await?, &it.names).await,
            BackupCommand::History(it) => it.run(&target.cluster().await?).await,
            BackupCommand::Restore(it) => it.run(&target.cluster().await?).await,
            BackupCommand::Check(it) => it.run(&target.cluster().await?).await,
            BackupCommand::Verify(it) => commands::verify(&target.cluster().await?, &it.names).await,
            BackupCommand::Accept(it) => commands::accept(&target.cluster().await?, &it.name).await,
            BackupCommand::Prune(it) => it.run(&target.cluster().await?).await,
            BackupCommand::Delete(it) => it.run(&target.cluster().await?).await,
            BackupCommand::List(list) => list.run(target).await,
            BackupCommand::Create(Create {}) => snapshots::create(&target.cluster().await?).await.map(drop),
            BackupCommand::Save(it) if it.live && !it.volumes => Err("--live requires --volumes".into()),
            BackupCommand::Save(it) => {
                let volumes = it.volumes.then(|| consistency(it.live));
                snapshots::save(
                    &target.cluster().await?,
                    &it.directory,
                    it.name.as_deref(),
                    volumes,
                    consent(false, it.yes),
                )
                .await
            }
        }
    }
}

impl List {
    async fn run(self, target: &Target) -> Result {
        let (cluster, machines) = target.machines(Scope::AllByDefault).await?;
        let reports = observe::reports(&cluster, machines).await;
        reports.iter().filter_map(|report| report.error.as_ref()).for_each(output::warn);
        if self.json {
            return output::json(
                &reachable(&reports)
                    .map(|(it, status)| (&it.name, &status.backups))
                    .collect::<std::collections::BTreeMap<_, _>>(),
            );
        }
        let rows = reachable(&reports).flat_map(|(machine, status)| {
            status.backups.iter().map(|it| {
                let age =
                    proa_machine_api::age((status.time_unix_ms / 1000).saturating_sub(it.created_unix_s));
                [
                    it.name.clone(),
                    machine.name.clone(),
                    age,
                    it.revision.to_string(),
                    format!("{} KiB", it.size_bytes.div_ceil(1024)),
                ]
            })
        });
        table(
            ["NAME", "MACHINE", "AGE", "REVISION", "SIZE"],
            rows.collect::<std::collections::BTreeSet<_>>(),
        );
        Ok(())
    }
}

impl Restore {
    pub async fn run(self, target: &Target) -> Result {
        let sources = [vec![self.backup], self.exports].concat();
        recovery::restore(
            &target.cluster().await?,
            &sources,
            self.key_file.as_deref(),
            consent(self.dry_run, self.yes),
        )
        .await
    }
}

impl Store {
    pub async fn run(self, target: &Target) -> Result {
        match self.command {
            StoreCommand::Recover(it) => {
                recovery::recover(&target.cluster().await?, consent(it.dry_run, it.yes)).await
            }
            StoreCommand::Rejoin(it) => {
                let (cluster, machines) = target.machines(Scope::One).await?;
                recovery::rejoin(&cluster, &machines[0], consent(it.dry_run, it.yes)).await
            }
        }
    }
}
