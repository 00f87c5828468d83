//! The command lines of the service commands.

use std::time::Duration;

use argh::{ArgsInfo, FromArgs};
use proa_fleet_model::service::name::Name;

pub const COUNT_USAGE: &str = "expected SERVICE=COUNT, such as shop-web=3";

pub fn count(text: &str) -> Result<(Name, u32), String> {
    text.split_once('=')
        .and_then(|(name, count)| name.parse().ok().zip(count.parse().ok()))
        .ok_or(COUNT_USAGE.into())
}

fn duration(text: &str) -> Result<Duration, String> {
    proa_base::duration::parse(text).map_err(|error| error.to_string())
}

/// Deploy a Compose project or a unit file as services, with a rolling update.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "up")]
pub struct Up {
    /// a Compose file; repeat to merge several
    #[argh(option, short = 'f')]
    pub file: Vec<String>,
    /// project name (default: the file's name key, or its directory's name)
    #[argh(option, short = 'p')]
    pub project_name: Option<String>,
    /// profile to activate; can be repeated
    #[argh(option)]
    pub profile: Vec<String>,
    /// file of variables to read instead of .env; can be repeated
    #[argh(option)]
    pub env_file: Vec<String>,
    /// print the generated units and the changes, without deploying
    #[argh(switch)]
    pub dry_run: bool,
    /// build from the current files, also the services that have an image to pull
    #[argh(switch)]
    pub build: bool,
    /// deploy the last build of each service, even if its files have changed
    #[argh(switch)]
    pub no_build: bool,
    /// set a build argument, or pass on the variable of that name; can be repeated
    #[argh(option, arg_name = "name[=value]")]
    pub build_arg: Vec<String>,
    /// set the replica count of a service; can be repeated
    #[argh(option, arg_name = "service=count", from_str_fn(count))]
    pub scale: Vec<(Name, u32)>,
    /// replace a project that came from another repository or environment, without asking
    #[argh(switch, short = 'y')]
    pub yes: bool,
    /// neither deploy nor wait for the dependencies of the named services
    #[argh(switch)]
    pub no_deps: bool,
    /// resolve image tags again, and update the services whose image has changed
    #[argh(switch)]
    pub pull: bool,
    /// replace the replicas of unchanged services too
    #[argh(switch)]
    pub force_recreate: bool,
    /// remove the project's services that are no longer in the file
    #[argh(switch)]
    pub remove_orphans: bool,
    /// start with empty volumes, although another project or an earlier version seems to have their data
    #[argh(switch)]
    pub new_volumes: bool,
    /// do not wait for the deployment
    #[argh(switch)]
    pub no_block: bool,
    /// accepted for compatibility with Docker Compose; up never follows the logs
    #[argh(switch, short = 'd', long = "detach")]
    _detach: bool,
    /// wait for the deployment (the default)
    #[argh(switch)]
    pub wait: bool,
    /// maximum time to wait, such as 10m; the deployment continues afterwards
    #[argh(option, from_str_fn(duration))]
    pub timeout: Option<Duration>,
    /// the Compose files to merge, a directory, or one .service or .container file (default: compose.yaml and
    /// compose.override.yaml), and the services to deploy (default: all)
    #[argh(positional, arg_name = "files|services")]
    pub files: Vec<String>,
}

/// Stop and remove a stack or a service. Its volumes are kept.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "down")]
pub struct Down {
    /// a Compose file; repeat to merge several
    #[argh(option, short = 'f')]
    pub file: Vec<String>,
    /// project name (default: the file's name key, or its directory's name)
    #[argh(option, short = 'p')]
    pub project_name: Option<String>,
    /// file of variables to read instead of .env; can be repeated
    #[argh(option)]
    pub env_file: Vec<String>,
    /// also move its volumes and relative data directories to the trash
    #[argh(switch, short = 'v')]
    pub volumes: bool,
    /// also remove the stack's services that are no longer in the file (always on; accepted for compatibility)
    #[argh(switch, long = "remove-orphans")]
    _remove_orphans: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    pub yes: bool,
    /// do not wait until the replicas have stopped
    #[argh(switch)]
    pub no_block: bool,
    /// name of a stack or a service, or the file that deployed it (default: compose.yaml)
    #[argh(positional, arg_name = "name|file")]
    pub target: Option<String>,
}

/// Set the replica counts of services.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "scale")]
pub struct Scale {
    /// do not wait for the replicas
    #[argh(switch)]
    pub no_block: bool,
    /// services and their counts
    #[argh(positional, arg_name = "service=count")]
    pub counts: Vec<String>,
}

/// List the services with their states and restart counts.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "list-services")]
pub struct ListServices {
    /// list each replica
    #[argh(switch)]
    pub replicas: bool,
    /// omit the header line
    #[argh(switch)]
    pub no_legend: bool,
    /// print a JSON array
    #[argh(switch)]
    pub json: bool,
    /// stack or service to list (default: all, or the project that an option selects)
    #[argh(positional)]
    pub name: Option<String>,
}

/// List the HTTP routes of all services and the state of their certificates.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "list-routes")]
pub struct ListRoutes {
    /// omit the header line
    #[argh(switch)]
    pub no_legend: bool,
    /// print a JSON array
    #[argh(switch)]
    pub json: bool,
}

/// Repeat the failed ACME order for a host now, instead of at its next scheduled time.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "retry-certificate")]
pub struct RetryCertificate {
    /// host name of a route, such as shop.example.com
    #[argh(positional)]
    pub host: String,
}

/// List the data on all machines, with sizes, unused volumes and old copies.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "list-volumes")]
pub struct ListVolumes {
    /// omit the header line
    #[argh(switch)]
    pub no_legend: bool,
    /// print a JSON array
    #[argh(switch)]
    pub json: bool,
}

/// Replace a lost or broken replica of a stateful service with an empty one. Its data goes to the trash.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "replace")]
pub struct Replace {
    /// do not wait for the new replica
    #[argh(switch)]
    pub no_block: bool,
    /// name of the replica, such as shop-db-2
    #[argh(positional)]
    pub replica: String,
}

/// Let a service or a pinned unit start on another machine. Its data is not copied.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "unpin")]
pub struct Unpin {
    /// machine to pin it to instead, such as one to which you have restored the data
    #[argh(option, arg_name = "machine")]
    pub to: Option<String>,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    pub yes: bool,
    /// service, stateful replica, unit or volume
    #[argh(positional)]
    pub name: String,
}
