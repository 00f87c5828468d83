//! `proactl disk`.

use std::path::PathBuf;

use argh::{ArgsInfo, FromArgs};
use proa_admin_model::{
    encryption::{Binding, is_uuid},
    routes,
};
use proa_machine_api::{Result, status::Report, task::Task};
use proa_machine_client::{observe, say, unlock};
use proa_transport::tls::read_keys;

use super::output::{self, run_on_all, table};
use super::target::{Scope, Target};

/// Inspect and free disk space, and unlock encrypted disks.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "disk")]
pub struct Disk {
    #[argh(subcommand)]
    command: DiskCommand,
}

#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand)]
enum DiskCommand {
    Usage(Usage),
    Prune(Prune),
    Encryption(Encryption),
    Unlock(Unlock),
    RecoveryKey(RecoveryKey),
}

/// Show the largest directories and files in /var.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "usage")]
struct Usage {}

/// Remove untagged images and all but 32 MiB of logs. Volumes and containers are kept.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "prune")]
struct Prune {}

/// List the encrypted disks, and what unlocks them.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "encryption")]
struct Encryption {}

/// Send a locked machine the key of its disk.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "unlock")]
struct Unlock {
    /// file of the cluster key (default: a running machine derives the disk's key)
    #[argh(option, arg_name = "file")]
    key_file: Option<PathBuf>,
    /// the fingerprint on the machine's console (default: ask for confirmation)
    #[argh(option)]
    fingerprint: Option<String>,
    /// show the changes to its kernel parameters, and confirm them; with --fingerprint, without asking
    #[argh(switch)]
    confirm_parameters: bool,
    /// host name, ID, or address of the machine; only an address works while no other machine runs
    #[argh(positional)]
    machine: Option<String>,
}

/// Print a disk's passphrase for cryptsetup or the console.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "recovery-key")]
struct RecoveryKey {
    /// file of the cluster key (default: the cluster derives a line for its current key, and for each retired one)
    #[argh(option, arg_name = "file")]
    key_file: Option<PathBuf>,
    /// the disk's UUID, from the console or from cryptsetup luksUUID
    #[argh(positional)]
    uuid: String,
}

impl Disk {
    pub async fn run(self, target: &Target) -> Result {
        let (scope, task) = match self.command {
            DiskCommand::Usage(Usage {}) => (Scope::AllByDefault, Task::DiskUsage),
            DiskCommand::Prune(Prune {}) => (Scope::Explicit, Task::Prune),
            DiskCommand::Encryption(Encryption {}) => return list(target).await,
            DiskCommand::Unlock(it) => return it.run(target).await,
            DiskCommand::RecoveryKey(it) => return it.run(target).await,
        };
        let (cluster, machines) = target.machines(scope).await?;
        run_on_all(&cluster, &machines, routes::TASK, &task).await
    }
}

async fn list(target: &Target) -> Result {
    let (cluster, machines) = target.machines(Scope::AllByDefault).await?;
    let reports = observe::reports(&cluster, machines).await;
    table(["MACHINE", "DISK", "UUID", "CLUSTER KEY", "UNLOCKED BY"], reports.iter().flat_map(rows));
    for Report { machine, status, error, .. } in &reports {
        let problems = status.iter().flat_map(|it| &it.encryption.problems);
        problems.map(|it| format!("{}: {it}", machine.name)).chain(error.clone()).for_each(output::warn);
    }
    Ok(())
}

fn rows(Report { machine, status, locked, .. }: &Report) -> Vec<[String; 5]> {
    let row = |disk: &str, uuid: &str, keys: &[String], state: &str| {
        [&machine.name, disk, uuid, &keys.join(","), state].map(str::to_owned)
    };
    let state = match (status, locked) {
        (None, Some(locked)) => return vec![row("var", &locked.uuid, &locked.cluster_keys, "(locked)")],
        (None, None) => return vec![row("", "", &[], "(unreachable)")],
        (Some(status), _) => &status.encryption,
    };
    if state.disks.is_empty() {
        return vec![row("var", "", &[], if state.is_encrypted { "(checking)" } else { "(not encrypted)" })];
    }
    let mut unlockers =
        if state.unlockers.is_empty() { "(only an operator)".into() } else { state.unlockers.join(",") };
    if state.unlockers.iter().any(|it| it == "tpm") && state.binding != Some(Binding::Bound) {
        unlockers += " (the TPM is unbound)";
    }
    let describe = |index, keys: &[String]| {
        if index == 0 {
            &unlockers
        } else if keys.is_empty() {
            "(absent)"
        } else {
            "var"
        }
    };
    let disks = state.disks.iter().enumerate();
    disks
        .map(|(index, it)| row(&it.name, &it.uuid, &it.cluster_keys, describe(index, &it.cluster_keys)))
        .collect()
}

impl Unlock {
    async fn run(self, target: &Target) -> Result {
        let names = Vec::from_iter(self.machine.iter().chain(&target.selector.names));
        let ([name], false) = (&names[..], target.all || !target.selector.metadata.is_empty()) else {
            return Err("name one machine, as in proactl disk unlock ADDRESS".into());
        };
        let keys = self.key_file.map(|path| read_keys(&path)).transpose()?;
        let consent = unlock::Consent {
            fingerprint: self.fingerprint.as_deref(),
            confirms_parameters: self.confirm_parameters,
        };
        Box::pin(unlock::unlock(target.connect().await, name, keys.as_ref(), consent)).await
    }
}

impl RecoveryKey {
    async fn run(self, target: &Target) -> Result {
        target.reject_selection()?;
        if !is_uuid(&self.uuid) {
            return Err(
                format!("invalid UUID {:?}: expected the output of cryptsetup luksUUID", self.uuid).into()
            );
        }
        let (current, all) = match self.key_file {
            Some(path) => {
                read_keys(&path).map(|keys| (Some(keys.own.cluster()), unlock::derive(&keys, &self.uuid)))?
            }
            None => {
                let cluster = target.cluster().await?;
                (
                    cluster.any().status().await?.keys.into_iter().next(),
                    unlock::fetch(&cluster, &self.uuid).await?,
                )
            }
        };
        let mut all = Vec::from_iter(all);
        all.sort_by_key(|(name, _)| Some(name) != current.as_ref());
        for (name, key) in &all {
            if all.len() > 1 {
                eprintln!("For the cluster key {}:", proa_base::text::printable(name));
            }
            say(key);
        }
        Ok(())
    }
}
