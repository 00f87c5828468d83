//! `proactl reboot`, `poweroff` and `retire`.

use std::io::{self, IsTerminal};
use std::path::PathBuf;

use argh::{ArgsInfo, FromArgs};
use proa_admin_client::power;
use proa_machine_api::Result;

use super::target::{Scope, Target};
use super::{consent, shutdown};

/// Drain and reboot machines one at a time, and wait until each is healthy.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "reboot")]
pub struct Reboot {
    /// skip the drain and the checks that protect the cluster
    #[argh(switch)]
    force: bool,
    /// print the plan and change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask on the terminal before rebooting several machines
    #[argh(switch, short = 'y')]
    yes: bool,
}

/// Drain and power off machines.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "poweroff")]
pub struct Poweroff {
    /// skip the drain and the checks that protect the cluster
    #[argh(switch)]
    force: bool,
    /// print the plan and change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
}

/// Remove a machine from the cluster, erase its disks and power it off.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "retire")]
pub struct Retire {
    /// volume on the machine whose data may be destroyed
    #[argh(option, arg_name = "volume")]
    discard: Vec<String>,
    /// mount point or device of a data disk that is not to be erased
    #[argh(option, arg_name = "disk")]
    keep_disk: Vec<String>,
    /// new file for the cluster key that replaces the one on an unreachable machine (default: key-without-ID.txt)
    #[argh(option, arg_name = "file")]
    key_file: Option<PathBuf>,
    /// do not rotate the cluster key if the machine is unreachable
    #[argh(switch)]
    keep_key: bool,
    /// skip the drain
    #[argh(switch)]
    force: bool,
    /// print the plan and change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
}

impl Reboot {
    pub async fn run(self, target: &Target) -> Result {
        let (cluster, machines) = target.machines(Scope::Explicit).await?;
        let yes = self.yes || machines.len() == 1 || !io::stdin().is_terminal();
        power::reboot(&cluster, &machines, shutdown(self.force), consent(self.dry_run, yes)).await
    }
}

impl Poweroff {
    pub async fn run(self, target: &Target) -> Result {
        let (cluster, machines) = target.machines(Scope::Explicit).await?;
        power::power_off(&cluster, machines, shutdown(self.force), consent(self.dry_run, self.yes)).await
    }
}

impl Retire {
    pub async fn run(self, target: &Target) -> Result {
        let (cluster, machines) = target.machines(Scope::One).await?;
        let key_file =
            self.key_file.unwrap_or_else(|| format!("key-without-{:.8}.txt", machines[0].id).into());
        power::retire(
            &cluster,
            &machines[0],
            shutdown(self.force),
            power::Disposal { discarded: &self.discard, kept_disks: &self.keep_disk },
            (!self.keep_key).then_some(&*key_file),
            consent(self.dry_run, self.yes),
        )
        .await
    }
}
