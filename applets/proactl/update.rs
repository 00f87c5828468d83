//! `proactl update`.

use std::path::PathBuf;

use argh::{ArgsInfo, FromArgs};
use proa_admin_client::updates;
use proa_admin_model::{publish, routes};
use proa_base::utc::now_unix_s;
use proa_machine_api::{PORT, Result, SOCKET, age, feed, status::reachable, task::Task};
use proa_machine_client::{Consent, observe, say};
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
    Follow(Follow),
    Publish(Publish),
    Status(Status),
    Show(Show),
    Now(Now),
    Rollback(Rollback),
    Retry(Retry),
}

/// Install the releases of a feed automatically, or stop that.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "follow")]
struct Follow {
    /// the fingerprint that the feed's keys must have; --yes needs it for another publisher's keys
    #[argh(option)]
    fingerprint: Option<String>,
    /// print the plan and change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
    /// the feed's URL, "image" for that of the image's publisher, or "off"
    #[argh(positional)]
    url: String,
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

/// Show each machine's version, age and progress, the rollouts, and the releases that wait in the feed.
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
            UpdateCommand::Follow(follow) => follow.run(target).await,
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
            status.update.packages_unix_s.map_or("unknown".into(), |it| age(now_unix_s().saturating_sub(it))),
            updates::describe(status),
        ],
        None => [it.machine.name.clone(), String::new(), String::new(), String::new(), "unreachable".into()],
    });
    table(["NAME", "VERSION", "GROUP", "AGE", "STATE"], rows);
    let view = cluster.view().await?;
    for it in view.rollouts {
        let group = reachable(&reports).filter(|(_, status)| status.update.group == it.group);
        let done = group.clone().filter(|(_, status)| status.version == it.version).count();
        let state =
            it.halt.map(|reason| format!("; halted: {reason}")).or(it.is_paused.then(|| "; paused".into()));
        let progress = match it.version.as_str() {
            "" => "its channel has no release".into(),
            version => format!("{done} of {} machines run {version}", group.count()),
        };
        say(format!("Group {}: {progress}{}", it.group, state.unwrap_or_default()));
    }
    publish::describe_feed(view.feed.as_ref(), now_unix_s()).iter().for_each(say);
    Ok(())
}

impl Follow {
    async fn run(self, target: &Target) -> Result {
        target.reject_selection()?;
        let (cluster, consent) = (target.cluster().await?, consent(self.dry_run, self.yes));
        let explain = |error: proa_machine_api::Error| match error.code {
            proa_machine_api::Code::UnknownRoute => {
                "following a feed needs Proa 0.3; update the machines first".into()
            }
            _ => error,
        };
        if self.url == "off" {
            let plan = ["Follow no feed. Security fixes then need proactl update publish. A rollout in progress continues.".into()];
            if consent.approves(&cluster.context, &plan)? {
                let request = feed::Follow { url: None, fingerprint: String::new() };
                cluster.any().call(routes::FOLLOW_FEED, "", &request).await.map_err(explain)?;
                say("The cluster follows no feed.");
            }
            return Ok(());
        }
        let probe = cluster.any().call(routes::PROBE_FEED, "", &self.url).await.map_err(explain)?;
        let (reports, actual) = (observe::all(&cluster).await?, &probe.fingerprint);
        match &self.fingerprint {
            Some(given) if !given.eq_ignore_ascii_case(actual) => {
                return Err(format!("the feed's keys have the fingerprint {actual}, not {given}").into());
            }
            None if probe.is_adoption && consent == Consent::Given => {
                let remedy = "compare it with the published one, and pass it with --fingerprint";
                return Err(format!(
                    "the feed has another publisher's keys, with the fingerprint {actual}; {remedy}"
                )
                .into());
            }
            Some(_) | None => {}
        }
        if !consent.approves(&cluster.context, &publish::follow_plan(&probe, &reports))? {
            return Ok(());
        }
        // First, because the check that the request starts considers only the machines with this server.
        updates::configure(&cluster, &updates::unconfigured(&reports)).await?;
        let request = feed::Follow { url: Some(probe.url.clone()), fingerprint: probe.fingerprint };
        cluster.any().call(routes::FOLLOW_FEED, "", &request).await.map_err(explain)?;
        say(format!("The cluster follows {}. See proactl update status.", probe.url));
        Ok(())
    }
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
