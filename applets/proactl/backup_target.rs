//! The commands of `proactl backup` that set, show and maintain the cluster's target.

use std::io::Read;
use std::path::{Path, PathBuf};

use argh::{ArgsInfo, FromArgs};
use proa_admin_client::contexts::variable;
use proa_backup_client::commands::{self, Maintenance};
use proa_backup_model::records::{Overview, Record, Settings};
use proa_backup_model::target::{Credentials, Location, Target};
use proa_backup_model::{api::Foreign, api::Setup, time};
use proa_base::{secret::SecretBytes, text::decode_any};
use proa_fleet_model::service::backup::INTERVALS_S;
use proa_machine_api::{About, Result, age};
use proa_machine_client::{Cluster, say};
use proa_volume_model::inventory::size;

use super::{consent, output};

/// A bundle of all public CAs has a third of this.
const MAX_FILE_BYTES: u64 = 512 << 10;

/// Set or remove the place that receives the cluster's backups.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "target")]
pub struct TargetCommands {
    #[argh(subcommand)]
    command: TargetCommand,
}

#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand)]
#[allow(clippy::large_enum_variant, reason = "argh cannot parse into a box")]
enum TargetCommand {
    Set(Set),
    Remove(Remove),
}

/// Back up all volumes, the store and the machines' settings to a target from now on, or change the schedule. The
/// S3 access key comes from $AWS_ACCESS_KEY_ID and $AWS_SECRET_ACCESS_KEY, and the region from $AWS_DEFAULT_REGION.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "set")]
struct Set {
    /// interval between backups, at least 1m (default 6h)
    #[argh(option, arg_name = "duration", from_str_fn(interval_s))]
    every: Option<u64>,
    /// interval between checks that the backups can be read (default 7d)
    #[argh(option, arg_name = "duration", from_str_fn(interval_s))]
    check_every: Option<u64>,
    /// interval between restore drills of each volume, or never (default 7d)
    #[argh(option, arg_name = "duration", from_str_fn(optional_interval_s))]
    verify_every: Option<u64>,
    /// number of newest backups to keep, at least 1 (default 10)
    #[argh(option, arg_name = "count", from_str_fn(positive))]
    keep_last: Option<usize>,
    /// number of hours for which one backup is kept (default 24)
    #[argh(option, arg_name = "count")]
    keep_hourly: Option<usize>,
    /// number of days for which one backup is kept (default 7)
    #[argh(option, arg_name = "count")]
    keep_daily: Option<usize>,
    /// number of weeks for which one backup is kept (default 4)
    #[argh(option, arg_name = "count")]
    keep_weekly: Option<usize>,
    /// number of months for which one backup is kept (default 6)
    #[argh(option, arg_name = "count")]
    keep_monthly: Option<usize>,
    /// private key for an SFTP server, without a passphrase
    #[argh(option, arg_name = "file")]
    ssh_key: Option<PathBuf>,
    /// host keys of the SFTP server (default: trust the key that it presents now)
    #[argh(option, arg_name = "file")]
    known_hosts: Option<PathBuf>,
    /// CA bundle used to verify the S3 server (default: the public CAs)
    #[argh(option, arg_name = "file")]
    ca_file: Option<PathBuf>,
    /// continue the backups that are already at the target
    #[argh(switch)]
    existing: bool,
    /// make this cluster the target's owner, so that the previous one can no longer write to it; implies --existing
    #[argh(switch)]
    take_over: bool,
    /// cluster key of those backups, if the machines have another one
    #[argh(option, arg_name = "file")]
    key_file: Option<PathBuf>,
    /// s3:https://HOST/BUCKET[/PREFIX], sftp:USER@HOST:/PATH or MACHINE:/PATH (default: the current target)
    #[argh(positional)]
    target: Option<String>,
}

/// Stop the scheduled backups. Those at the target stay there.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "remove")]
struct Remove {
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
}

/// Show the target, and the last backup of each volume.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "status")]
pub struct Status {
    /// print JSON
    #[argh(switch)]
    json: bool,
}

/// Back up to the target now.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "run")]
pub struct Run {
    /// volumes, services or projects (default: all, and the store)
    #[argh(positional)]
    pub names: Vec<String>,
}

/// Read all data of the backups at the target, to verify them.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "check")]
pub struct Check {
    /// volumes, services or projects (default: all, and the store)
    #[argh(positional)]
    names: Vec<String>,
}

/// Restore the newest backups into temporary volumes, and start isolated copies of their services on them.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "verify")]
pub struct Verify {
    /// volumes, services or projects (default: all)
    #[argh(positional)]
    pub names: Vec<String>,
}

/// Declare that a backup which has shrunk, or is of a new volume, is as intended.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "accept")]
pub struct Accept {
    /// volume, service or project
    #[argh(positional)]
    pub name: String,
}

/// Delete the expired backups at the target now.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "prune")]
pub struct Prune {
    /// volumes, services or projects (default: all, and the store)
    #[argh(positional)]
    names: Vec<String>,
}

/// Delete all backups of volumes that have been removed.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "delete")]
pub struct Delete {
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
    /// volume, service or project
    #[argh(positional)]
    name: String,
}

fn positive(text: &str) -> std::result::Result<usize, String> {
    text.parse().ok().filter(|it| *it > 0).ok_or("expected a number of at least 1".into())
}

fn interval_s(text: &str) -> std::result::Result<u64, String> {
    let seconds = time::parse_duration_s(text).filter(|it| INTERVALS_S.contains(it));
    seconds.ok_or("expected a duration from 1m to 366d, such as 6h or 7d".into())
}

fn optional_interval_s(text: &str) -> std::result::Result<u64, String> {
    if text == "never" { Ok(0) } else { interval_s(text).map_err(|error| format!("{error}, or never")) }
}

/// A file's text with Unix line endings, however an editor has saved it. `marker` must be in it.
fn read_text(path: Option<&Path>, marker: &str, expected: &str) -> Result<String> {
    let (Some(path), mut bytes) = (path, Vec::new()) else { return Ok(String::new()) };
    std::fs::File::open(path)
        .and_then(|it| it.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes))
        .about(path.display())?;
    let text: String = decode_any(&bytes).lines().map(|line| format!("{}\n", line.trim())).collect();
    match bytes.len() as u64 <= MAX_FILE_BYTES && text.contains(marker) {
        true => Ok(text),
        false => {
            Err(format!("{}: expected {expected}, of at most {} KiB", path.display(), MAX_FILE_BYTES >> 10)
                .into())
        }
    }
}

/// A target from the command line and the environment. The files are `--ssh-key`, `--known-hosts` and `--ca-file`.
pub async fn target(
    cluster: &Cluster,
    text: Option<&str>,
    files: [&Option<PathBuf>; 3],
) -> Result<Option<Target>> {
    let [ssh_key, known_hosts, ca] = files.map(Option::as_deref);
    let Some(location) = text.map(str::parse::<Location>).transpose()? else {
        return match files.iter().all(|it| it.is_none()) {
            true => Ok(None),
            false => Err("--ssh-key, --known-hosts and --ca-file need the target that they belong to".into()),
        };
    };
    let is_s3 = matches!(location, Location::S3(_));
    let aws = |name| variable(name).filter(|_| is_s3).map(|it| it.trim().to_owned());
    if aws("AWS_SESSION_TOKEN").is_some() {
        return Err(
            "AWS_SESSION_TOKEN is set, and temporary credentials would expire; use a long-term access key"
                .into(),
        );
    }
    let credentials = Credentials {
        access_key_id: aws("AWS_ACCESS_KEY_ID").unwrap_or_default(),
        secret_access_key: SecretBytes(aws("AWS_SECRET_ACCESS_KEY").unwrap_or_default().into()),
        region: aws("AWS_DEFAULT_REGION").or(aws("AWS_REGION")).unwrap_or_default(),
        ca: SecretBytes(read_text(ca, "BEGIN CERTIFICATE", "certificates in PEM")?.into()),
        ssh_key: SecretBytes(read_text(ssh_key, "PRIVATE KEY", "a private key in OpenSSH's format")?.into()),
        known_hosts: read_text(known_hosts, " AAAA", "host keys, as ssh-keyscan prints them")?,
    };
    commands::resolve(cluster, Target { location, credentials }).await.map(Some)
}

impl TargetCommands {
    pub async fn run(self, cluster: &Cluster) -> Result {
        let it = match self.command {
            TargetCommand::Set(it) => it,
            TargetCommand::Remove(it) => return commands::remove(cluster, consent(false, it.yes)).await,
        };
        if it.key_file.is_some() && !it.existing && !it.take_over {
            return Err("--key-file requires --existing".into());
        }
        let key = it
            .key_file
            .as_deref()
            .map(proa_transport::tls::read_keys)
            .transpose()?
            .map(|keys| keys.own.reveal());
        let target =
            target(cluster, it.target.as_deref(), [&it.ssh_key, &it.known_hosts, &it.ca_file]).await?;
        let mut settings = commands::overview(cluster).await?.settings.unwrap_or_default();
        let Settings { every_s, check_every_s, keep, .. } = &mut settings;
        (*every_s, *check_every_s) = (it.every.unwrap_or(*every_s), it.check_every.unwrap_or(*check_every_s));
        keep.last = it.keep_last.unwrap_or(keep.last);
        (keep.hourly, keep.daily) =
            (it.keep_hourly.unwrap_or(keep.hourly), it.keep_daily.unwrap_or(keep.daily));
        (keep.weekly, keep.monthly) =
            (it.keep_weekly.unwrap_or(keep.weekly), it.keep_monthly.unwrap_or(keep.monthly));
        settings.verify_every_s = it.verify_every.unwrap_or(settings.verify_every_s);
        let foreign = if it.take_over { Foreign::TakeOver } else { Foreign::Refuse };
        commands::set(
            cluster,
            Setup { target, settings, may_exist: it.existing || it.take_over, key, foreign },
        )
        .await
    }
}

impl Status {
    pub async fn run(self, cluster: &Cluster) -> Result {
        let overview = commands::overview(cluster).await?;
        let Overview { settings, records, now_unix_s, .. } = &overview;
        if self.json {
            return output::json(&overview);
        }
        let Some(Settings { location, keep, .. }) = settings else {
            say("The cluster has no backup target. Set one with proactl backup target set.");
            return Ok(());
        };
        say(format!(
            "Target: {location}\nRetention: the last {}, {} hourly, {} daily, {} weekly, {} monthly\n",
            keep.last, keep.hourly, keep.daily, keep.weekly, keep.monthly
        ));
        let ago = |time: Option<u64>| {
            time.map(|it| age(now_unix_s.saturating_sub(it)) + " ago").unwrap_or_default()
        };
        let rows = records.iter().map(|(path, it)| {
            let (machine, every) = (format!("{:.8}", it.volume.machine), age(it.every_s));
            let (state, saved, checked) =
                (it.state(*now_unix_s).into(), ago(it.protected_unix_s()), ago(it.checked_unix_s));
            let is_data_only = it.proven_unix_s.is_some() && !it.was_started;
            let proven = ago(it.proven_unix_s) + if is_data_only { " (files)" } else { "" };
            [
                it.name().to_owned(),
                machine,
                state,
                saved,
                every,
                size(it.size_bytes),
                checked,
                proven,
                path.clone(),
            ]
        });
        output::table(
            ["NAME", "MACHINE", "STATE", "SAVED", "EVERY", "SIZE", "CHECKED", "PROVEN", "REPOSITORY"],
            rows,
        );
        for record in records.values().filter(|it| it.is_current) {
            let Record { error, check_error, prune_error, drill_error, suspicion, obstacle, .. } = record;
            let errors = [error, check_error, prune_error, drill_error, suspicion].into_iter().flatten();
            let errors = errors.chain(obstacle.iter().filter(|_| error.is_none()));
            errors.for_each(|error| say(format!("{}: {error}", record.name())));
        }
        Ok(())
    }
}

impl Check {
    pub async fn run(self, cluster: &Cluster) -> Result {
        commands::maintain(cluster, &self.names, Maintenance::Check).await
    }
}

impl Prune {
    pub async fn run(self, cluster: &Cluster) -> Result {
        commands::maintain(cluster, &self.names, Maintenance::Prune).await
    }
}

impl Delete {
    pub async fn run(self, cluster: &Cluster) -> Result {
        commands::delete(cluster, &self.name, consent(false, self.yes)).await
    }
}
