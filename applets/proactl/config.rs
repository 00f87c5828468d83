//! `proactl config`.

use std::io::Read;
use std::os::unix::fs::MetadataExt;

use argh::{ArgsInfo, FromArgs};
use proa_admin_client::config::{DEFAULT_TIMEOUT_S, Rollout, resolve};
use proa_admin_model::config::{
    Change, DEFAULT, Entry, File, MAX_FILES_BYTES, MAX_TIMEOUT_S, UserData, render,
};
use proa_admin_model::routes;
use proa_fleet_model::service::container::SecretBytes;
use proa_machine_api::route::{Json, Route};
use proa_machine_api::{About, Result};
use proa_machine_client::{Consent, observe};
use proa_provision_model::{Content, MAX_INPUT_BYTES};

use super::output::{self, all_succeeded, table};
use super::target::{Scope, Target};
use super::{consent, shutdown};

/// Show and change the settings and configuration files of machines.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "config")]
pub struct Config {
    #[argh(subcommand)]
    command: ConfigCommand,
}

#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand)]
enum ConfigCommand {
    Validate(super::validate::Validate),
    Show(Show),
    Set(Set),
    Unset(Unset),
    Apply(Apply),
    Confirm(Confirm),
    Revert(Revert),
}

/// Show each setting with its source.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "show")]
struct Show {
    /// include settings that have their default value
    #[argh(switch)]
    defaults: bool,
    /// print JSON
    #[argh(switch)]
    json: bool,
    /// only the settings that start with this, including defaults
    #[argh(positional)]
    prefix: Option<String>,
}

/// Change settings and files, one machine at a time. A machine that does not come back healthy reverts
/// the change, and the rollout stops.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "set")]
struct Set {
    /// install a local file with its permissions
    #[argh(option, arg_name = "/path=file")]
    file: Vec<String>,
    /// time to become healthy before a machine reverts the change, from 10s to 15m (default 3m)
    #[argh(option, arg_name = "duration", default = "DEFAULT_TIMEOUT_S", from_str_fn(seconds))]
    timeout: u64,
    /// skip the quorum check and, for a reboot, the lock and the drain
    #[argh(switch)]
    force: bool,
    /// print the plan and change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
    /// kernel parameters as KEY=VALUE; they replace all others with the same key
    #[argh(positional)]
    parameters: Vec<String>,
}

/// Remove settings and files, in the same way as set.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "unset")]
struct Unset {
    /// time to become healthy before a machine reverts the change, from 10s to 15m (default 3m)
    #[argh(option, arg_name = "duration", default = "DEFAULT_TIMEOUT_S", from_str_fn(seconds))]
    timeout: u64,
    /// skip the quorum check and, for a reboot, the lock and the drain
    #[argh(switch)]
    force: bool,
    /// print the plan and change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
    /// keys of parameters, or absolute paths of files
    #[argh(positional)]
    names: Vec<String>,
}

/// Apply a cloud-config or Ignition file to running machines, in the same way as set.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "apply")]
struct Apply {
    /// time to become healthy before a machine reverts the change, from 10s to 15m (default 3m)
    #[argh(option, arg_name = "duration", default = "DEFAULT_TIMEOUT_S", from_str_fn(seconds))]
    timeout: u64,
    /// skip the quorum check and, for a reboot, the lock and the drain
    #[argh(switch)]
    force: bool,
    /// print the plan and change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
    /// the provisioning file
    #[argh(positional)]
    file: String,
}

/// Keep an unconfirmed change, after an interrupted rollout or from a new address.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "confirm")]
struct Confirm {}

/// Revert an unconfirmed change before its timeout.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "revert")]
struct Revert {}

fn seconds(text: &str) -> std::result::Result<u64, String> {
    let seconds = proa_base::duration::parse(text).ok().map(|it| it.as_secs());
    seconds.filter(|it| (10..=MAX_TIMEOUT_S).contains(it)).ok_or("expected a duration from 10s to 15m".into())
}

impl Config {
    pub async fn run(self, target: &Target) -> Result {
        match self.command {
            ConfigCommand::Validate(validate) => validate.run(),
            ConfigCommand::Show(show) => show.run(target).await,
            ConfigCommand::Set(Set { file, timeout, force, dry_run, yes, parameters }) => {
                let files = file.iter().map(|pair| read_file(pair)).collect::<Result<_>>()?;
                let change = Change { set: parameters, files, ..Change::default() };
                roll_out(
                    target,
                    Rollout { change, timeout_s: timeout, shutdown: shutdown(force) },
                    consent(dry_run, yes),
                )
                .await
            }
            ConfigCommand::Unset(Unset { timeout, force, dry_run, yes, names }) => {
                let (paths, unset): (Vec<_>, _) = names.into_iter().partition(|name| name.starts_with('/'));
                let change = Change {
                    unset,
                    files: paths.into_iter().map(|path| (path, None)).collect(),
                    ..Change::default()
                };
                roll_out(
                    target,
                    Rollout { change, timeout_s: timeout, shutdown: shutdown(force) },
                    consent(dry_run, yes),
                )
                .await
            }
            ConfigCommand::Apply(apply) => apply.run(target).await,
            ConfigCommand::Confirm(Confirm {}) => end_trial(target, routes::CONFIRM_CONFIG).await,
            ConfigCommand::Revert(Revert {}) => end_trial(target, routes::REVERT_CONFIG).await,
        }
    }
}

async fn end_trial(target: &Target, route: Route<(), Json<()>>) -> Result {
    let (cluster, machines) = target.machines(Scope::One).await?;
    resolve(&cluster, &machines[0], route).await
}

fn read_file(pair: &str) -> Result<(String, Option<File>)> {
    let (path, local) =
        pair.split_once('=').ok_or_else(|| format!("--file {pair:?}: expected /PATH=LOCAL-FILE"))?;
    let (file, mut content) = (std::fs::File::open(local).about(local)?, Vec::new());
    (&file).take(MAX_FILES_BYTES as u64 + 1).read_to_end(&mut content).about(local)?;
    Ok((path.to_owned(), Some(File::new(content, file.metadata()?.mode() & 0o755))))
}

async fn roll_out(target: &Target, rollout: Rollout, consent: Consent) -> Result {
    let change = &rollout.change;
    if change.set.is_empty() && change.unset.is_empty() && change.files.is_empty() {
        return Err("specify at least one parameter or file".into());
    }
    let words = change.words();
    if words.iter().any(proa_admin_model::holds_key) {
        return Err("a parameter cannot contain a cluster key; use proactl key rotate".into());
    }
    change.validate(&crate::KNOWN[..])?;
    let (cluster, machines) = target.machines(Scope::Explicit).await?;
    check_unique(static_address(change), machines.len())?;
    rollout.run(&cluster, &machines, consent).await
}

/// A parameter that contains the address of one machine.
fn static_address(change: &Change) -> Option<String> {
    let is_address = |value: &str| value.starts_with(|first: char| first.is_ascii_digit() || first == '[');
    let word = change.words().into_iter().find(|it| {
        ["ip", "fleet.public-ip"].contains(&it.key.as_str()) && it.value.as_deref().is_some_and(is_address)
    });
    word.as_ref().map(render)
}

/// The path of a file that contains the name or a static address of one machine.
fn machine_specific_file(config: &proa_provision_model::Config) -> Option<&String> {
    let is_specific = |path: &str, part: &Content| {
        let Content::Inline(bytes) = part else { return false };
        path == "/etc/hostname"
            || (path.ends_with(".network") && String::from_utf8_lossy(&bytes.0).contains("\nAddress="))
    };
    Some(config.files.iter().find(|(path, entry)| entry.parts().iter().any(|it| is_specific(path, it)))?.0)
}

fn check_unique(setting: Option<String>, machines: usize) -> Result {
    let Some(setting) = setting.filter(|_| machines > 1) else { return Ok(()) };
    let value = if setting == "/etc/hostname" { "name" } else { "address" };
    Err(format!("{setting} would give {machines} machines the same {value}; select one").into())
}

impl Apply {
    async fn run(self, target: &Target) -> Result {
        let (file, mut content) = (std::fs::File::open(&self.file).about(&self.file)?, Vec::new());
        file.take(MAX_INPUT_BYTES as u64 + 1).read_to_end(&mut content).about(&self.file)?;
        let file = UserData { name: self.file, content: SecretBytes(content) };
        let config = super::validate::translate(&file.name, &file.content.0)?;
        let (cluster, machines) = target.machines(Scope::Explicit).await?;
        let path = machine_specific_file(&config).cloned();
        check_unique(
            path.or(static_address(&Change { set: config.parameters, ..Change::default() })),
            machines.len(),
        )?;
        let change = Change { user_data: Some(file), ..Change::default() };
        let rollout = Rollout { change, timeout_s: self.timeout, shutdown: shutdown(self.force) };
        rollout.run(&cluster, &machines, consent(self.dry_run, self.yes)).await
    }
}

impl Show {
    async fn run(self, target: &Target) -> Result {
        let (cluster, machines) = target.machines(Scope::AllByDefault).await?;
        let results =
            observe::gather(machines.iter().map(|it| cluster.on(it).get(routes::CONFIG, "")).collect()).await;
        let is_shown = |it: &&Entry| {
            self.prefix
                .as_ref()
                .map_or(self.defaults || it.source != DEFAULT, |prefix| it.name.starts_with(prefix))
        };
        let rows = machines.iter().zip(&results).flat_map(|(machine, entries)| {
            entries
                .iter()
                .flatten()
                .filter(is_shown)
                .map(|it| [&machine.name, &it.name, &it.source, &it.value].map(String::clone))
        });
        let object = |[machine, name, source, value]: [String; 4]| serde_json::json!({"machine": machine, "name": name, "source": source, "value": value});
        match self.json {
            true => output::json(&rows.map(object).collect::<Vec<_>>())?,
            false => table(["MACHINE", "SETTING", "SOURCE", "VALUE"], rows),
        }
        all_succeeded(results.into_iter().map(|result| result.map(drop)))
    }
}
