//! The commands that show the state of the cluster.

use std::path::PathBuf;

use argh::{ArgsInfo, FromArgs};
use proa_admin_client::{dashboard, diagnosis, support};
use proa_admin_model::config::TrialState;
use proa_admin_model::doctor::{diagnose, unauthenticated};
use proa_base::utc::utc;
use proa_machine_api::{Result, age, status::Report};
use proa_machine_client::{now_unix_ms, observe, say};

use super::output::{self, table};
use super::target::{Scope, Target};

/// List the machines with their health and resource usage.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "status")]
pub struct Status {
    /// print JSON
    #[argh(switch)]
    json: bool,
}

/// Find the cluster's problems, with their causes and remedies.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "doctor")]
pub struct Doctor {
    /// print JSON
    #[argh(switch)]
    json: bool,
}

/// Print the recent entries of the audit log.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "audit")]
pub struct Audit {
    /// print JSON
    #[argh(switch)]
    json: bool,
}

/// Write an archive for a bug report, without secrets.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "support")]
pub struct Support {
    /// new file (default: proa-support-TIME.tar.gz)
    #[argh(positional)]
    file: Option<PathBuf>,
}

/// Open a live, read-only view of the cluster in the browser.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "dashboard")]
pub struct Dashboard {
    /// local port (default: any free one)
    #[argh(option, default = "0")]
    port: u16,
    /// only print the address
    #[argh(switch)]
    no_browser: bool,
}

/// The exit status of `doctor` if it finds a problem.
pub const PROBLEMS_FOUND: u8 = 2;

impl Status {
    pub async fn run(self, target: &Target) -> Result {
        let (cluster, machines) = target.machines(Scope::AllByDefault).await?;
        let reports = observe::reports(&cluster, machines).await;
        if self.json {
            return output::json(&reports);
        }
        table(
            ["NAME", "ADDRESS", "VERSION", "STORE", "CPU", "MEMORY", "DISK", "UP", "METADATA", "STATE"],
            reports.iter().map(row),
        );
        reports.iter().filter_map(|report| report.error.as_ref()).for_each(output::warn);
        Ok(())
    }
}

fn row(Report { machine, status, locked, .. }: &Report) -> [String; 10] {
    let metadata =
        machine.metadata.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",");
    let [version, store, cpu, memory, disk, uptime] = status.as_ref().map_or_else(Default::default, |it| {
        let store =
            it.store.member.as_ref().map_or("", |member| if member.is_leader { "leader" } else { "member" });
        let [cpu, memory, disk] =
            [it.usage.cpu_percent, it.usage.memory_percent, it.usage.disk_percent].map(|it| format!("{it}%"));
        [it.version.clone(), store.into(), cpu, memory, disk, age(it.uptime_s)]
    });
    let state =
        status.as_ref().map_or(if locked.is_some() { "locked" } else { "unreachable" }.into(), |it| {
            let trial = it
                .trial
                .iter()
                .filter(|it| it.state != TrialState::Reverted)
                .map(|_| "unconfirmed settings".into());
            let unreliable = it.is_unreliable.then(|| "unreliable".into());
            Some(it.problems.iter().cloned().chain(unreliable).chain(trial).collect::<Vec<_>>().join(", "))
                .filter(|it| !it.is_empty())
                .unwrap_or("healthy".into())
        });
    [
        machine.name.clone(),
        machine.address.clone(),
        version,
        store,
        cpu,
        memory,
        disk,
        uptime,
        metadata,
        state,
    ]
}

impl Doctor {
    pub async fn run(self, target: &Target) -> Result<u8> {
        target.reject_selection()?;
        let (findings, gaps) = match target.cluster().await {
            Ok(cluster) => diagnosis::everything(&cluster).await.map(|it| (diagnose(&it.value), it.gaps))?,
            Err(error) => (
                vec![unauthenticated(&diagnosis::open_store(&target.context()?.1).await.ok_or(error)?)],
                Vec::new(),
            ),
        };
        gaps.iter().for_each(|it| eprintln!("warning: {it}"));
        if findings.is_empty() && !gaps.is_empty() {
            return Err("the rest of the cluster has no problem".into());
        }
        if self.json {
            output::json(&findings)?;
        } else if findings.is_empty() {
            say("No problems found.");
        } else {
            for it in &findings {
                let severity = it.severity.as_str();
                let [cause, remedy] = [&it.cause, &it.remedy].map(|text| proa_base::text::printable(text));
                say(format!("{severity} [{}]: {cause}\n  remedy: {remedy}", it.kind));
            }
        }
        Ok(if findings.is_empty() { 0 } else { PROBLEMS_FOUND })
    }
}

impl Audit {
    pub async fn run(self, target: &Target) -> Result {
        let (cluster, machines) = target.machines(Scope::AllByDefault).await?;
        let proa_base::known::Partial { value: entries, gaps } =
            diagnosis::audit_log(&cluster, &machines).await;
        match self.json {
            true => output::json(&entries)?,
            false => entries.iter().for_each(|it| {
                say(format!("{} {} {}", utc(it.time_unix_us / 1_000_000), it.machine, it.text))
            }),
        }
        output::all_succeeded(gaps.into_iter().map(|it| Err(it.to_string().into())))
    }
}

impl Support {
    pub async fn run(self, target: &Target) -> Result {
        let (cluster, machines) = target.machines(Scope::AllByDefault).await?;
        let path =
            self.file.unwrap_or_else(|| format!("proa-support-{}.tar.gz", now_unix_ms() / 1000).into());
        support::write(&cluster, &machines, &path).await?;
        say(format!("Wrote {}. It contains addresses and the names of users and services.", path.display()));
        Ok(())
    }
}

impl Dashboard {
    pub async fn run(self, target: &Target) -> Result {
        let name = target.context()?.0.unwrap_or("cluster".into());
        let open = if self.no_browser { |_: &str| {} } else { dashboard::open_browser };
        dashboard::serve(target.cluster().await?, name, self.port, open).await
    }
}
