//! Logs, commands and files on machines.

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use argh::{ArgsInfo, FromArgs};
use proa_admin_model::logs::{Query, journal_time};
use proa_admin_model::routes;
use proa_base::percent::component;
use proa_fleet_model::exec::{CONTENT_TYPE, Frame, Start};
use proa_machine_api::{About, Result, inventory};
use proa_machine_client::wire::{self, MODE_HEADER};
use proa_machine_client::{Peer, observe};

use super::output::{all_succeeded, exit_status, printer, run_on_all};
use super::target::{Scope, Target};
use crate::fleetctl::exec;

/// Print the system or kernel log.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "logs")]
pub struct Logs {
    /// only this systemd unit, such as etcd
    #[argh(option, short = 'u', arg_name = "unit")]
    unit: Vec<String>,
    /// only kernel messages
    #[argh(switch, short = 'k')]
    kernel: bool,
    /// wait for new entries
    #[argh(switch, short = 'f')]
    follow: bool,
    /// number of entries from each machine (default 100, or all with --since)
    #[argh(option, short = 'n', arg_name = "count")]
    lines: Option<u32>,
    /// earliest time, such as 10m or "2027-01-31 12:00"
    #[argh(option, arg_name = "time")]
    since: Option<String>,
    /// only the boot before the current one
    #[argh(switch)]
    previous_boot: bool,
}

/// Open a root shell on a machine.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "shell")]
pub struct Shell {}

/// Run a command as root. On one machine, this forwards standard input and the exit status.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "exec")]
pub struct Exec {
    /// allocate a terminal
    #[argh(switch, short = 't')]
    tty: bool,
    /// program to run
    #[argh(positional)]
    program: String,
    /// its arguments
    #[argh(positional)]
    arguments: Vec<String>,
}

/// Copy a file to or from machines.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "cp")]
pub struct Cp {
    /// local file, MACHINE:/PATH, or :/PATH on the selected machine
    #[argh(positional)]
    source: String,
    /// local path, MACHINE:/PATH, or :/PATH on all selected machines
    #[argh(positional)]
    destination: String,
}

const DEFAULT_LINES: u32 = 100;

impl Logs {
    pub async fn run(self, target: &Target) -> Result {
        let Self { unit: units, kernel, follow, lines, since, previous_boot } = self;
        let (cluster, machines) = target.machines(Scope::AllByDefault).await?;
        if follow && machines.len() > observe::CONCURRENCY {
            return Err(format!(
                "at most {} machines can be followed; select some, or set proad.log-forward",
                observe::CONCURRENCY
            )
            .into());
        }
        let since = since.map(|it| journal_time(&it));
        let lines = lines.or(since.is_none().then_some(DEFAULT_LINES));
        run_on_all(
            &cluster,
            &machines,
            routes::LOGS,
            &Query { units, kernel, previous_boot, since, lines, follow },
        )
        .await
    }
}

async fn open(peer: Peer<'_>) -> Result<(tokio::sync::mpsc::Sender<Frame>, hyper::body::Incoming)> {
    let (sender, body) = exec::input();
    Ok((
        sender,
        peer.send(peer.request(routes::EXEC, "").header("content-type", CONTENT_TYPE), body)
            .await?
            .into_body(),
    ))
}

/// Runs a command as root, passes each line of its output to `line`, and returns its exit status.
pub async fn run_without_input(peer: Peer<'_>, command: Vec<String>, line: impl FnMut(&str)) -> Result<u8> {
    let (sender, output) = open(peer).await?;
    sender.send(Frame::Start(Start { command, user: None, terminal: None })).await?;
    sender.send(Frame::Stdin(Vec::new())).await?;
    peer.lines(output, line).await
}

impl Shell {
    pub async fn run(self, target: &Target) -> Result<u8> {
        let shell = Exec {
            tty: io::stdin().is_terminal(),
            program: "bash".into(),
            arguments: vec!["--login".into()],
        };
        shell.run_in(target, Scope::One).await
    }
}

impl Exec {
    pub async fn run(self, target: &Target) -> Result<u8> {
        let scope = if self.tty { Scope::One } else { Scope::Explicit };
        self.run_in(target, scope).await
    }

    async fn run_in(self, target: &Target, scope: Scope) -> Result<u8> {
        let (cluster, machines) = target.machines(scope).await?;
        let start = Start {
            command: [vec![self.program], self.arguments].concat(),
            user: None,
            terminal: self.tty.then(exec::size),
        };
        if let [machine] = &machines[..] {
            let (sender, output) = open(cluster.on(machine)).await?;
            return exec::session(start, sender, output).await.about(&machine.name);
        }
        let runs = machines.iter().map(|machine| async {
            let print = printer(machine, &machines);
            exit_status(machine, run_without_input(cluster.on(machine), start.command.clone(), print).await?)
        });
        all_succeeded(observe::gather(runs.collect()).await).map(|()| 0)
    }
}

/// The machine and path of a remote file.
fn remote(word: &str) -> Option<(&str, &str)> {
    let (machine, path) = word.split_at(word.find(":/")?);
    (!machine.contains('/')).then_some((machine, &path[1..]))
}

impl Cp {
    pub async fn run(self, target: &Target) -> Result {
        let (name, path, scope) = match (remote(&self.source), remote(&self.destination)) {
            (Some((name, path)), None) => (name, path, Scope::One),
            (None, Some((name, path))) => (name, path, Scope::Explicit),
            _ => return Err("expected one local path and one MACHINE:/PATH".into()),
        };
        let (cluster, machines) = if name.is_empty() {
            target.machines(scope).await?
        } else {
            let cluster = target.cluster().await?;
            let machine = inventory::find(&cluster.machines().await?, name)?.clone();
            (cluster, vec![machine])
        };
        let file_name = Path::new(&self.source).file_name().unwrap_or_default();
        if scope == Scope::One {
            let response = cluster.on(&machines[0]).open(routes::READ_FILE, &component(path)).await?;
            let mode = response
                .headers()
                .get(MODE_HEADER)
                .and_then(|mode| mode.to_str().ok()?.parse().ok())
                .unwrap_or(0o600);
            let local = PathBuf::from(&self.destination);
            let local = if local.is_dir() { local.join(file_name) } else { local };
            return wire::save(response.into_body(), &local, mode & 0o755).await.map(drop);
        }
        let path = component(&if path.ends_with('/') {
            format!("{path}{}", file_name.display())
        } else {
            path.to_owned()
        });
        let uploads = machines.iter().map(|machine| async {
            let (peer, (body, mode)) = (cluster.on(machine), wire::open(self.source.as_ref()).await?);
            peer.send(peer.request(routes::WRITE_FILE, &path).header(MODE_HEADER, mode), body).await.map(drop)
        });
        all_succeeded(observe::gather(uploads.collect()).await)
    }
}
