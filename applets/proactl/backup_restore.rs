//! `proactl backup history` and `proactl backup restore`.

use std::path::PathBuf;

use argh::{ArgsInfo, FromArgs};
use proa_admin_client::config::{DEFAULT_TIMEOUT_S, Rollout};
use proa_backup_client::restore::{Backups, Into, Subject};
use proa_backup_client::restore_cluster::Afterwards;
use proa_backup_model::time;
use proa_fleet_model::service::name::Name;
use proa_machine_api::{Result, age, inventory::find};
use proa_machine_client::{Cluster, now_unix_ms};
use proa_volume_model::inventory::size;

use super::{backup_target, consent, output, shutdown};

/// List the backups at the target that can be restored.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "history")]
pub struct History {
    /// print JSON
    #[argh(switch)]
    json: bool,
    /// target to read (default: the cluster's own)
    #[argh(option, arg_name = "target")]
    from: Option<String>,
    /// cluster key of the backups at --from, if the machines have another one
    #[argh(option, arg_name = "file")]
    key_file: Option<PathBuf>,
    /// private key for the SFTP server of --from
    #[argh(option, arg_name = "file")]
    ssh_key: Option<PathBuf>,
    /// host keys of that server
    #[argh(option, arg_name = "file")]
    known_hosts: Option<PathBuf>,
    /// CA bundle used to verify the S3 server of --from
    #[argh(option, arg_name = "file")]
    ca_file: Option<PathBuf>,
    /// volume, service or project (default: the store)
    #[argh(positional)]
    name: Option<String>,
}

/// Restore from a backup target. Replaced data goes to the trash. For S3, --from needs $AWS_ACCESS_KEY_ID and
/// $AWS_SECRET_ACCESS_KEY.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "restore")]
pub struct Restore {
    /// use the newest backup up to this time, such as "2027-01-31 12:00" (UTC) or "2h ago"
    #[argh(option, arg_name = "time", from_str_fn(until))]
    time: Option<u64>,
    /// use the backup with this ID from proactl backup history
    #[argh(option, arg_name = "id")]
    snapshot: Option<String>,
    /// restore only this file or directory, relative to the top of its volume
    #[argh(option, arg_name = "path")]
    path: Option<String>,
    /// copy the data into this project's volumes, and leave the original alone
    #[argh(option, arg_name = "project", from_str_fn(project))]
    into: Option<Name>,
    /// copy one volume's data into this volume
    #[argh(option, arg_name = "name")]
    volume: Option<String>,
    /// put the volumes or the settings on this machine
    #[argh(option, arg_name = "machine")]
    to: Option<String>,
    /// restore the services of this lost machine on other machines
    #[argh(option, arg_name = "machine")]
    lost: Option<String>,
    /// apply this machine's saved settings to it, or to the machine of --to
    #[argh(option, arg_name = "machine")]
    settings: Option<String>,
    /// replace the store, and restore all volumes that no machine has; requires --from
    #[argh(switch)]
    cluster: bool,
    /// with --cluster, continue the backups at that target, and stop those of the original cluster
    #[argh(switch)]
    take_over: bool,
    /// with --cluster, leave the restored cluster without a backup target
    #[argh(switch)]
    no_backups: bool,
    /// target to read (default: the cluster's own)
    #[argh(option, arg_name = "target")]
    from: Option<String>,
    /// cluster key of the backups at --from, if the machines have another one
    #[argh(option, arg_name = "file")]
    key_file: Option<PathBuf>,
    /// private key for the SFTP server of --from
    #[argh(option, arg_name = "file")]
    ssh_key: Option<PathBuf>,
    /// host keys of that server
    #[argh(option, arg_name = "file")]
    known_hosts: Option<PathBuf>,
    /// CA bundle used to verify the S3 server of --from
    #[argh(option, arg_name = "file")]
    ca_file: Option<PathBuf>,
    /// print the plan and change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
    /// volume, service or project
    #[argh(positional)]
    name: Option<String>,
}

fn until(text: &str) -> std::result::Result<u64, String> {
    time::parse_until(text, now_unix_ms() / 1000)
}

fn project(text: &str) -> std::result::Result<Name, String> {
    let is_valid = text.chars().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit() || "-_".contains(it));
    let name = text.parse().ok().filter(|_| is_valid);
    name.ok_or("expected a project name of lowercase letters, digits, '-' and '_'".into())
}

/// The flags `--from`, those of [`backup_target::target`], and `--key-file`.
type Source<'a> = (&'a Option<String>, [&'a Option<PathBuf>; 3], &'a Option<PathBuf>);

async fn open<'a>(
    cluster: &'a Cluster,
    (from, files, key_file): Source<'_>,
    until_unix_s: Option<u64>,
) -> Result<Backups<'a>> {
    if key_file.is_some() && from.is_none() {
        return Err("--key-file requires --from TARGET".into());
    }
    let from = backup_target::target(cluster, from.as_deref(), files).await?;
    let key = key_file.as_deref().map(proa_transport::tls::read_keys).transpose()?.map(|keys| keys.own);
    Backups::open(cluster, (from, key), until_unix_s).await
}

impl History {
    pub async fn run(self, cluster: &Cluster) -> Result {
        let files = [&self.ssh_key, &self.known_hosts, &self.ca_file];
        let all = open(cluster, (&self.from, files, &self.key_file), None)
            .await?
            .history(self.name.as_deref())
            .await?;
        if self.json {
            let row = |(name, it): &(String, proa_backup_model::history::Snapshot)| serde_json::json!({"name": name, "id": it.id, "timeUnixS": it.time_unix_s, "sizeBytes": it.size_bytes});
            return output::json(&Vec::from_iter(all.iter().map(row)));
        }
        let rows = all.into_iter().map(|(name, it)| {
            let age = age((now_unix_ms() / 1000).saturating_sub(it.time_unix_s));
            [name, proa_base::utc::utc(it.time_unix_s), age, size(it.size_bytes), format!("{:.8}", it.id)]
        });
        output::table(["NAME", "TIME (UTC)", "AGE", "SIZE", "SNAPSHOT"], rows);
        Ok(())
    }
}

impl Restore {
    fn check(&self) -> std::result::Result<(), &'static str> {
        let subjects = [self.name.is_some(), self.lost.is_some(), self.settings.is_some(), self.cluster];
        let copies = usize::from(self.into.is_some()) + usize::from(self.volume.is_some());
        #[rustfmt::skip]
        let faults = [
            (subjects.iter().filter(|it| **it).count() != 1, "specify one of NAME, --lost MACHINE, --settings MACHINE and --cluster"),
            (copies > usize::from(self.name.is_some()), "specify at most one of --into and --volume, and only with NAME"),
            (self.cluster && self.from.is_none(), "--cluster requires --from TARGET, because it replaces the store that knows the target"),
            (self.cluster && self.to.is_some(), "--to does not apply to --cluster"),
            (self.no_backups && !self.cluster, "--no-backups requires --cluster"),
            (self.take_over && (self.no_backups || !self.cluster), "--take-over requires --cluster, and excludes --no-backups"),
            (self.snapshot.is_some() && (self.time.is_some() || self.lost.is_some()), "--snapshot excludes --time and --lost"),
            (self.path.is_some() && (self.name.is_none() || copies > 0 || self.to.is_some()), "--path requires NAME, and excludes --into, --volume and --to"),
        ];
        faults.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, message)| Err(message))
    }

    pub async fn run(self, cluster: &Cluster) -> Result {
        self.check()?;
        let (machines, consent) = (cluster.machines().await?, consent(self.dry_run, self.yes));
        let to = self.to.as_ref().map(|name| find(&machines, name)).transpose()?;
        let files = [&self.ssh_key, &self.known_hosts, &self.ca_file];
        let mut backups = open(cluster, (&self.from, files, &self.key_file), self.time).await?;
        if let Some(id) = &self.snapshot {
            backups.pin(self.name.as_deref(), id).await?;
        }
        if let Some((name, path)) = self.name.as_ref().zip(self.path.as_ref()) {
            return backups.restore_path(name, path, consent).await;
        }
        let into = match (&self.into, &self.volume) {
            (Some(project), _) => Into::Project(project.as_str()),
            (None, Some(volume)) => Into::Volume(volume),
            (None, None) => Into::Original,
        };
        match (&self.name, &self.lost, &self.settings) {
            (Some(name), ..) => backups.restore_volumes(Subject::Named(name), (into, to), consent).await,
            (_, Some(name), _) => {
                backups.restore_volumes(Subject::LostMachine(name), (into, to), consent).await
            }
            (.., Some(name)) => {
                let machine = to.map_or_else(|| find(&machines, name), Ok);
                let machine =
                    machine.map_err(|error| format!("{error}; name its successor with --to MACHINE"))?;
                let change = backups.settings(name).await?;
                let rollout = Rollout { change, timeout_s: DEFAULT_TIMEOUT_S, shutdown: shutdown(false) };
                rollout.run(cluster, std::slice::from_ref(machine), consent).await
            }
            (None, None, None) => {
                let afterwards = match (self.no_backups, self.take_over) {
                    (true, _) => Afterwards::Stop,
                    (_, true) => Afterwards::TakeOver,
                    (false, false) => Afterwards::Undecided,
                };
                proa_admin_client::recovery::restore_from_target(cluster, backups, afterwards, consent).await
            }
        }
    }
}
