//! `proactl`: operate machines and the cluster through the machine API.

mod alert;
mod backup;
mod backup_restore;
mod backup_target;
mod config;
mod context;
mod disk;
mod identity;
mod init;
mod inspect;
mod output;
mod power;
mod project;
mod security;
mod shell;
mod target;
mod trash;
mod unsaved_files;
mod update;
mod validate;
mod volume;

use std::process::ExitCode;

use argh::{ArgsInfo, FromArgs};
use proa_admin_client::power::Shutdown;
use proa_base::usage::Usage;
use proa_machine_api::{Result, inventory::Selector};
use proa_machine_client::Consent;

use crate::Applet;
use target::Target;

/// This applet's row.
pub const APPLET: Applet = Applet { name: "proactl", link: "/usr/bin/proactl", main, usage };

/// The global flags that have a value.
const GLOBAL: [&str; 6] = ["--context", "--endpoints", "--identity", "-m", "--machine", "--metadata"];

const STATUSES: &[(u8, &str)] = &[
    (0, "Success."),
    (1, "Failure. The error is printed to standard error."),
    (
        inspect::PROBLEMS_FOUND,
        "`doctor` found a problem. `exec` and `shell` return the status of their command.",
    ),
];

/// Operate a cluster and its machines from your own computer.
#[derive(FromArgs, ArgsInfo)]
struct Proactl {
    /// comma-separated machines, by host name, address or ID prefix
    #[argh(option, short = 'm')]
    machine: Vec<String>,
    /// select the machines with this fleet metadata
    #[argh(option, arg_name = "key=value")]
    metadata: Vec<String>,
    /// select all machines (the default for commands that only read)
    #[argh(switch)]
    all: bool,
    /// name of the cluster's context (default: $PROA_CONTEXT, or the current one)
    #[argh(option)]
    context: Option<String>,
    /// comma-separated HOST or HOST:PORT of some machines (default: the context's)
    #[argh(option)]
    endpoints: Option<String>,
    /// identity file (default: $PROA_IDENTITY, or the context's)
    #[argh(option, arg_name = "file")]
    identity: Option<String>,
    #[argh(subcommand)]
    command: Command,
}

#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand)]
enum Command {
    Init(init::Init),
    Context(context::Context),
    Discover(context::Discover),
    Status(inspect::Status),
    Doctor(inspect::Doctor),
    Alert(alert::Alert),
    Dashboard(inspect::Dashboard),
    Audit(inspect::Audit),
    Support(inspect::Support),
    Logs(shell::Logs),
    Shell(shell::Shell),
    Exec(shell::Exec),
    Cp(shell::Cp),
    Disk(disk::Disk),
    Config(config::Config),
    Update(update::Update),
    Reboot(power::Reboot),
    Poweroff(power::Poweroff),
    Retire(power::Retire),
    Backup(backup::Backup),
    Restore(backup::Restore),
    Store(backup::Store),
    Volume(volume::Volume),
    Trash(trash::Trash),
    Identity(identity::Identity),
    Project(project::Project),
    Key(security::Key),
    Auth(security::Auth),
}

fn usage() -> Usage {
    let notes = vec!["Contexts are stored in ~/.config/proa, or in $PROA_CONFIG_DIR.".to_owned()];
    Usage { is_global: true, notes, statuses: STATUSES, ..proa_base::usage::of::<Proactl>(APPLET.name) }
        .with_examples(&[
            "proactl init prod --ssh-key id_ed25519.pub --image proa.iso",
            "proactl context add prod --endpoints 10.0.0.11,10.0.0.12 --key-file key.txt",
            "proactl context use prod",
            "proactl context list",
            "proactl context remove prod",
            "proactl discover",
            "proactl status --metadata region=eu",
            "proactl doctor",
            "proactl alert set https://ntfy.example.com/proa --heartbeat https://ping.example.com/4f1d",
            "proactl alert test",
            "proactl alert status",
            "proactl alert history",
            "proactl alert silence 'shop-*' --for 2h --reason migration",
            "proactl alert unsilence 'shop-*'",
            "proactl alert remove",
            "proactl dashboard",
            "proactl audit",
            "proactl support",
            "proactl logs -m 4f1d7c02 -u etcd -f",
            "proactl shell -m 4f1d7c02",
            "proactl exec --all uname -r",
            "proactl cp 4f1d7c02:/etc/hosts .",
            "proactl disk usage -m 4f1d7c02",
            "proactl disk prune -m 4f1d7c02",
            "proactl disk encryption",
            "proactl disk unlock 10.0.0.13 --key-file key.txt",
            "proactl disk recovery-key --key-file key.txt 0b6ee4f1-51a3-4c2d-9d60-7f1c2f6f2a11",
            "proactl config validate user-data",
            "proactl config show -m 4f1d7c02",
            "proactl config set --all update.group=beta --file /etc/hosts=hosts",
            "proactl config apply --all user-data",
            "proactl config unset --all update.group",
            "proactl config confirm -m 4f1d7c02",
            "proactl config revert -m 4f1d7c02",
            "proactl update follow https://updates.example.com/proa/",
            "proactl update publish build/releases/0.2.1",
            "proactl update status",
            "proactl update show -m 4f1d7c02",
            "proactl update now -m 4f1d7c02",
            "proactl update rollback --all",
            "proactl update retry 0.2.1",
            "proactl reboot --all",
            "proactl poweroff -m 4f1d7c02",
            "proactl retire -m 4f1d7c02",
            "proactl backup target set s3:https://s3.example.com/backups/prod",
            "proactl backup target remove",
            "proactl backup status",
            "proactl backup run shop",
            "proactl backup history shop-db",
            "proactl backup restore shop-db --time 2027-01-31",
            "proactl backup verify shop-db",
            "proactl backup accept shop_cache",
            "proactl backup check",
            "proactl backup prune",
            "proactl backup delete shop_cache",
            "proactl backup list",
            "proactl backup create",
            "proactl backup save --volumes monday",
            "proactl restore --dry-run monday",
            "proactl store recover --dry-run",
            "proactl store rejoin -m 4f1d7c02",
            "proactl volume export shop-db db-monday",
            "proactl volume import db-monday",
            "proactl volume move shop-db --to 4f1d7c02",
            "proactl volume import --volume shop_data --to 4f1d7c02 data.tar.gz",
            "proactl volume remove shop_cache",
            "proactl volume status",
            "proactl volume cancel 812",
            "proactl trash list",
            "proactl trash restore shop_data",
            "proactl trash purge --all",
            "proactl identity issue ci --role deployer --project shop --host shop.example.com --ci",
            "proactl identity request anna.key",
            "proactl identity list",
            "proactl identity renew",
            "proactl identity revoke ci",
            "proactl identity offboard bob --key-file new-key.txt",
            "proactl project grant shop --host shop.example.com --port 8080",
            "proactl project revoke shop --port 8080",
            "proactl project limit shop --cpus 4 --memory 8g --replicas 20",
            "proactl project list",
            "proactl key rotate --key-file new-key.txt",
            "proactl key readmit --key-file new-key.txt 10.0.0.13",
            "proactl auth enable --key-file key.txt",
            "proactl auth disable",
        ])
}

/// Inserts `--` before the program of `exec`, so that its flags are not read as proactl's.
pub fn separate_program(mut words: Vec<String>) -> Vec<String> {
    let is_value = |index: usize| index > 0 && GLOBAL.contains(&words[index - 1].as_str());
    let indexes = (0..words.len()).take_while(|index| words[*index] != "--");
    let positionals: Vec<usize> =
        indexes.filter(|index| !words[*index].starts_with('-') && !is_value(*index)).collect();
    if let [command, program, ..] = positionals[..]
        && words[command] == "exec"
    {
        words.insert(program, "--".into());
    }
    words
}

/// Moves the global flags before the command, where the parser expects them.
fn hoist(words: &[String]) -> Vec<&str> {
    let (mut global, mut rest, mut words) = (Vec::new(), Vec::new(), words.iter().map(String::as_str));
    while let Some(word) = words.next() {
        match word {
            "--" => rest.extend([word].into_iter().chain(words.by_ref())),
            "--all" => global.push(word),
            _ if GLOBAL.contains(&word) => match words.next() {
                Some(value) => global.extend([word, value]),
                None => return vec![word],
            },
            _ => rest.push(word),
        }
    }
    [global, rest].concat()
}

fn consent(dry_run: bool, yes: bool) -> Consent {
    match (dry_run, yes) {
        (true, _) => Consent::DryRun,
        (false, true) => Consent::Given,
        (false, false) => Consent::Ask,
    }
}

fn shutdown(force: bool) -> Shutdown {
    if force { Shutdown::Forced } else { Shutdown::Graceful }
}

fn main(args: Vec<String>) -> ExitCode {
    proa_base::cli::end_with_reader();
    let switches = [
        "all",
        "ci",
        "cluster",
        "confirm-parameters",
        "defaults",
        "discard-file-changes",
        "dry-run",
        "encrypt",
        "existing",
        "follow",
        "force",
        "json",
        "kernel",
        "live",
        "no-backups",
        "no-browser",
        "no-encrypt",
        "no-renewal",
        "no-wait",
        "previous-boot",
        "strict",
        "tty",
        "volumes",
        "yes",
    ];
    // Unlike other switches, this one is not off by default.
    let is_init = args.iter().any(|it| it == "init") && !args.iter().any(|it| it == "exec");
    let spell = |it: String| {
        if is_init && ["-encrypt=false", "--encrypt=false"].contains(&it.as_str()) {
            "--no-encrypt".into()
        } else {
            it
        }
    };
    let args = Vec::from_iter(args.into_iter().map(spell));
    let words =
        if args.is_empty() { vec!["--help".into()] } else { proa_base::flags::normalise(&args, &switches) };
    let parsed = match Proactl::from_args(&[APPLET.name], &hoist(&words)) {
        Ok(parsed) => parsed,
        Err(exit) => return crate::start::early(&APPLET, &args, &exit),
    };
    let result = || {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(Box::pin(run(parsed)))
    };
    result().map_err(output::warn).map_or(ExitCode::FAILURE, ExitCode::from)
}

async fn run(
    Proactl { machine, metadata, all, context, endpoints, identity, command }: Proactl,
) -> Result<u8> {
    // An empty item stays, so that an unset shell variable selects nothing instead of everything.
    let [names, metadata] = [machine, metadata]
        .map(|lists| lists.iter().flat_map(|it| it.split(',')).map(str::to_owned).collect());
    let target = &Target { context, endpoints, identity, selector: Selector { names, metadata }, all };
    let result = match command {
        Command::Doctor(it) => return it.run(target).await,
        Command::Shell(it) => return it.run(target).await,
        Command::Exec(it) => return it.run(target).await,
        Command::Init(it) => it.run(target),
        Command::Discover(it) => it.run(target),
        Command::Context(it) => it.run(target).await,
        Command::Status(it) => it.run(target).await,
        Command::Alert(it) => it.run(target).await,
        Command::Dashboard(it) => it.run(target).await,
        Command::Audit(it) => it.run(target).await,
        Command::Support(it) => it.run(target).await,
        Command::Logs(it) => it.run(target).await,
        Command::Cp(it) => it.run(target).await,
        Command::Disk(it) => it.run(target).await,
        Command::Config(it) => it.run(target).await,
        Command::Update(it) => it.run(target).await,
        Command::Reboot(it) => it.run(target).await,
        Command::Poweroff(it) => it.run(target).await,
        Command::Retire(it) => it.run(target).await,
        Command::Backup(it) => it.run(target).await,
        Command::Restore(it) => it.run(target).await,
        Command::Store(it) => it.run(target).await,
        Command::Volume(it) => it.run(target).await,
        Command::Trash(it) => it.run(target).await,
        Command::Identity(it) => it.run(target).await,
        Command::Project(it) => it.run(target).await,
        Command::Key(it) => it.run(target).await,
        Command::Auth(it) => it.run(target).await,
    };
    result.map(|()| 0)
}
