//! `proactl update`.

use std::path::PathBuf;

use argh::{ArgsInfo, FromArgs};
use proa_admin_client::updates;
use proa_admin_model::{publish, routes};
use proa_machine_api::{PORT, Result, SOCKET, status::reachable, task::Task};
use proa_machine_client::{observe, say};
use proa_transport::tls::Pass;
use proa_update_model::omaha::PROA_APP;

use super::consent;
use super::output::{run_on_all, table};
use super::target::{Scope, Target};
use crate::omahactl::{Remote, read_release, set_channel, verify_payloads};

/// Update the OS, or roll it back.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "update")]
pub struct Update {
    #[argh(subcommand)]
    command: UpdateCommand,
}

#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand)]
enum UpdateCommand {
    Publish(Publish),
    Status(Status),
    Show(Show),
    Now(Now),
    Rollback(Rollback),
    Retry(Retry),
}

/// Upload a signed release to the cluster, roll it out and show the progress.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "publish")]
struct Publish {
    /// channel that gets the release (default stable)
    #[argh(option, default = "String::from(\"stable\")")]
    channel: String,
    /// publish even if the reboots discard writes to files that 0.2.0 has mounted
    #[argh(switch)]
    discard_file_changes: bool,
    /// do not follow the rollout
    #[argh(switch)]
    no_wait: bool,
    /// print the plan and change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
    /// directory with release.json and its payloads
    #[argh(positional)]
    release: PathBuf,
}

/// Show the rollouts, and each machine's version and progress.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "status")]
struct Status {}

/// Show a machine's slots, its updater's status and the last failure.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "show")]
struct Show {}

/// Install an update and reboot, one machine at a time.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "now")]
struct Now {
    /// install this version, even if it is older (default: the channel's)
    #[argh(option, arg_name = "version")]
    to: Option<String>,
}

/// Reboot into the release in the other slot, one machine at a time.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "rollback")]
struct Rollback {}

/// Allow a failed or rolled-back release again, and resume its rollout.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "retry")]
struct Retry {
    /// version of the release
    #[argh(positional)]
    version: String,
}

impl Update {
    pub async fn run(self, target: &Target) -> Result {
        let switch = |task| async move {
            let (cluster, machines) = target.machines(Scope::Explicit).await?;
            updates::switch(&cluster, &machines, &task).await
        };
        match self.command {
            UpdateCommand::Publish(publish) => publish.run(target).await,
            UpdateCommand::Status(Status {}) => status(target).await,
            UpdateCommand::Show(Show {}) => {
                let (cluster, machines) = target.machines(Scope::AllByDefault).await?;
                run_on_all(&cluster, &machines, routes::TASK, &Task::ShowUpdate).await
            }
            UpdateCommand::Now(Now { to }) => switch(Task::Update(to)).await,
            UpdateCommand::Rollback(Rollback {}) => switch(Task::RollBack).await,
            UpdateCommand::Retry(Retry { version }) => {
                version.parse::<proa_update_model::version::Version>()?;
                updates::retry(&target.cluster().await?, PROA_APP, &version).await
            }
        }
    }
}

async fn status(target: &Target) -> Result {
    let (cluster, machines) = target.machines(Scope::AllByDefault).await?;
    let reports = observe::reports(&cluster, machines).await;
    let rows = reports.iter().map(|it| match &it.status {
        Some(status) => [
            it.machine.name.clone(),
            status.version.clone(),
            status.update.group.clone(),
            updates::describe(status),
        ],
        None => [it.machine.name.clone(), String::new(), String::new(), "unreachable".into()],
    });
    table(["NAME", "VERSION", "GROUP", "STATE"], rows);
    for it in cluster.view().await?.rollouts {
        let group = reachable(&reports).filter(|(_, status)| status.update.group == it.group);
        let done = group.clone().filter(|(_, status)| status.version == it.version).count();
        let state =
            it.halt.map(|reason| format!("; halted: {reason}")).or(it.is_paused.then(|| "; paused".into()));
        say(format!(
            "Group {}: {done} of {} machines run {}{}",
            it.group,
            group.count(),
            it.version,
            state.unwrap_or_default()
        ));
    }
    Ok(())
}

impl Publish {
    async fn run(self, target: &Target) -> Result {
        let metadata = if self.release.is_dir() { self.release.join("release.json") } else { self.release };
        let (envelope, release) = read_release(&metadata)?;
        let payloads: Vec<String> = release
            .payloads
            .iter()
            .map(|it| metadata.with_file_name(&it.name).display().to_string())
            .collect();
        // The upload checks them again, but only after the confirmation and not in a dry run.
        verify_payloads(&release, &payloads)?;
        let (cluster, version) = (target.cluster().await?, release.version.to_string());
        cluster.any().call(routes::VERIFY_RELEASE, "", &envelope).await?;
        let reports = observe::all(&cluster).await?;
        let unconfigured = updates::unconfigured(&reports);
        let view = cluster.view().await?;
        if !self.discard_file_changes {
            Box::pin(super::unsaved_files::check(&cluster, &view, &reports)).await?;
        }
        let plan = publish::plan(&version, &self.channel, &view.rollouts, &reports);
        if !consent(self.dry_run, self.yes).approves(&cluster.context, &plan)? {
            return Ok(());
        }
        let pass = cluster
            .identity()
            .map_or_else(|| Pass::Machine(proa_base::machine::key_file()), |path| Pass::Person(path.into()));
        let remote = Remote::of_cluster(
            &cluster.context.endpoints[0].replace(SOCKET, &format!("127.0.0.1:{PORT}")),
            pass,
        )?;
        say(remote.add_release(metadata, &payloads).await?.trim_end());
        updates::prepare(&cluster, &unconfigured).await?;
        say(set_channel(&remote, &self.channel, &version).await?.trim_end());
        if self.no_wait { Ok(()) } else { updates::follow(&cluster, &self.channel, &version).await }
    }
}
