//! `proactl key` and `proactl auth`.

use std::path::PathBuf;

use argh::{ArgsInfo, FromArgs};
use proa_admin_client::{auth, contexts, rotation};
use proa_machine_api::{Result, context::parse_endpoint};

use super::{consent, target::Target};

/// Change the cluster key.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "key")]
pub struct Key {
    #[argh(subcommand)]
    command: KeyCommand,
}

#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand)]
enum KeyCommand {
    Rotate(Rotate),
    Readmit(Readmit),
}

/// Replace the key on all machines without downtime. Run it again to resume after an interruption.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "rotate")]
struct Rotate {
    /// file of the new cluster key, which is generated if it does not exist
    #[argh(option, arg_name = "file")]
    key_file: PathBuf,
    /// print the plan and change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
}

/// Give the current key to a machine that was down during a rotation.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "readmit")]
struct Readmit {
    /// file of the current cluster key
    #[argh(option, arg_name = "file")]
    key_file: PathBuf,
    /// an operator's identity from the machine's key (default: the one that the rotation has kept)
    #[argh(option, arg_name = "file")]
    old_identity: Option<PathBuf>,
    /// print the plan and change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
    /// HOST or HOST:PORT of the machine
    #[argh(positional)]
    address: String,
}

/// Enable or disable authentication on a running cluster.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "auth")]
pub struct Auth {
    #[argh(subcommand)]
    command: AuthCommand,
}

#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand)]
enum AuthCommand {
    Enable(Enable),
    Disable(Disable),
}

/// Give all machines a cluster key, and the context an identity. Run it again to resume.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "enable")]
struct Enable {
    /// file of the new cluster key, which is generated if it does not exist
    #[argh(option, arg_name = "file")]
    key_file: PathBuf,
    /// print the plan and change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
}

/// Remove the cluster key from all machines.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "disable")]
struct Disable {
    /// print the plan and change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
}

impl Key {
    pub async fn run(self, target: &Target) -> Result {
        let cluster = target.cluster().await?;
        match self.command {
            KeyCommand::Rotate(it) => {
                rotation::rotate(&cluster, &it.key_file, consent(it.dry_run, it.yes)).await
            }
            KeyCommand::Readmit(Readmit { key_file, old_identity, dry_run, yes, address }) => {
                rotation::readmit(
                    &cluster,
                    parse_endpoint(&address)?,
                    &key_file,
                    old_identity.as_deref(),
                    consent(dry_run, yes),
                )
                .await
            }
        }
    }
}

impl Auth {
    pub async fn run(self, target: &Target) -> Result {
        target.reject_selection()?;
        let (name, context) = target.context()?;
        let name = name.ok_or(
            "this command updates a context; create one with proactl context add NAME --endpoints HOST",
        )?;
        match self.command {
            AuthCommand::Enable(it) => {
                auth::enable(&name, context, &it.key_file, consent(it.dry_run, it.yes)).await?
            }
            AuthCommand::Disable(it) => {
                if auth::disable(&target.cluster().await?, consent(it.dry_run, it.yes)).await? {
                    contexts::save(&name, context, None)?;
                }
            }
        }
        Ok(())
    }
}
