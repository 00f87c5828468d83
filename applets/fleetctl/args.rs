//! fleetctl's command line.
//!
//! Flags are written as Go programs take them, global ones before or after the
//! command, and each global one is also `FLEETCTL_NAME` in the environment.

use argh::{ArgsInfo, EarlyExit, FromArgs};
use proa_base::flags;

use super::compose::{Config, Verify};
use super::globals::{self, command_word, with_globals_first};
use super::services::args::{
    Down, ListRoutes, ListServices, ListVolumes, Replace, RetryCertificate, Scale, Unpin, Up,
};
use super::services::login::{Login, Logout};
use super::services::releases::{History, Inspect, Rollback};
use super::services::secrets::Secret;
use super::{old_flags, services};

/// Run and manage services and units on the cluster.
#[derive(FromArgs, ArgsInfo, Debug)]
pub struct Fleetctl {
    /// URL of fleetd: unix:///PATH, or comma-separated http://HOST:PORT or https://HOST:PORT (default: the
    /// current context's, or unix:///var/run/fleet.sock)
    #[argh(option)]
    pub endpoint: Option<String>,
    /// cluster to use (default: $PROA_CONTEXT, or the current one of proactl context)
    #[argh(option)]
    pub context: Option<String>,
    /// identity file for an authenticated cluster (default: $PROA_IDENTITY or ~/.config/proa/identity)
    #[argh(option)]
    pub identity: Option<String>,
    /// CA bundle used to verify an https endpoint
    #[argh(option)]
    pub ca_file: Option<String>,
    /// client certificate for an https endpoint
    #[argh(option)]
    pub cert_file: Option<String>,
    /// private key file for --cert-file
    #[argh(option)]
    pub key_file: Option<String>,
    /// timeout for each request to fleetd, in seconds (default 10)
    #[argh(option)]
    pub request_timeout: Option<f64>,
    /// reach fleetd and the machines through SSH to this HOST or HOST:PORT
    #[argh(option)]
    pub tunnel: Option<String>,
    /// user for SSH (default core)
    #[argh(option)]
    pub ssh_username: Option<String>,
    /// port of the machine for fleetctl ssh (default 22)
    #[argh(option)]
    pub ssh_port: Option<u16>,
    /// timeout for an SSH connection attempt, in seconds (default 10)
    #[argh(option)]
    pub ssh_timeout: Option<f64>,
    /// file of known SSH host keys (default: ~/.ssh/known_hosts and ~/.fleetctl/known_hosts)
    #[argh(option)]
    pub known_hosts_file: Option<String>,
    /// verify SSH host keys (the default); append =false to accept any key
    #[argh(switch)]
    pub strict_host_key_checking: bool,
    /// a file of the Compose project; repeat to merge several; -f only before the command
    #[argh(option, short = 'f')]
    pub file: Vec<String>,
    /// name of the Compose project; -p only before the command
    #[argh(option, short = 'p')]
    pub project_name: Option<String>,
    /// profile to activate; can be repeated
    #[argh(option)]
    pub profile: Vec<String>,
    /// file of variables to read instead of .env; can be repeated
    #[argh(option)]
    pub env_file: Vec<String>,
    /// print the version
    #[argh(switch)]
    pub version: bool,
    #[argh(subcommand)]
    pub command: Option<Command>,
}

#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand)]
pub enum Command {
    Build(services::build::Build),
    Cat(Cat),
    Config(Config),
    Cordon(Cordon),
    Cp(services::copy::Cp),
    Destroy(Destroy),
    Down(Down),
    Drain(Drain),
    Events(services::logs::Events),
    Exec(super::exec::Exec),
    FdForward(FdForward),
    History(History),
    Image(services::image::Image),
    Inspect(Inspect),
    Journal(Journal),
    ListMachines(ListMachines),
    ListRoutes(ListRoutes),
    ListServices(ListServices),
    ListUnitFiles(ListUnitFiles),
    ListUnits(ListUnits),
    ListVolumes(ListVolumes),
    Load(Load),
    Login(Login),
    Logout(Logout),
    Logs(services::logs::Logs),
    Move(super::moves::MoveUnits),
    Outdated(services::outdated::Outdated),
    PortForward(services::port_forward::PortForward),
    Ps(services::ps::Ps),
    Rebalance(super::moves::Rebalance),
    Replace(Replace),
    Restart(Restart),
    RetryCertificate(RetryCertificate),
    Rollback(Rollback),
    Run(services::run::Run),
    Scale(Scale),
    Secret(Secret),
    Ssh(super::ssh::Ssh),
    Start(Start),
    Stats(services::stats::Stats),
    Status(Status),
    Stop(Stop),
    Submit(Submit),
    Uncordon(Uncordon),
    Unload(Unload),
    Unpin(Unpin),
    Up(Up),
    Verify(Verify),
    Version(Version),
}

/// Print a unit file as it is stored in the cluster.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "cat")]
pub struct Cat {
    /// unit to print
    #[argh(positional)]
    pub unit: String,
}

/// Stop scheduling new units on machines. Their current units keep running.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "cordon")]
pub struct Cordon {
    /// reason to show to other users
    #[argh(option, default = "String::new()")]
    pub reason: String,
    /// machine IDs, unique ID prefixes, or self
    #[argh(positional)]
    pub machines: Vec<String>,
}

/// Stop units and remove them from the cluster.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "destroy")]
pub struct Destroy {
    /// do not wait until the units are removed
    #[argh(switch)]
    pub no_block: bool,
    /// maximum number of status checks while waiting; 0 means no limit
    #[argh(option, default = "0")]
    pub block_attempts: u64,
    /// unit names, or glob patterns that match existing units
    #[argh(positional)]
    pub units: Vec<String>,
}

/// Cordon machines and move their units to other machines.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "drain")]
pub struct Drain {
    /// reason to show to other users
    #[argh(option, default = "String::new()")]
    pub reason: String,
    /// do not wait until the machines are drained
    #[argh(switch)]
    pub no_block: bool,
    /// maximum number of status checks while waiting; 0 means no limit
    #[argh(option, default = "0")]
    pub block_attempts: u64,
    /// machine IDs, unique ID prefixes, or self
    #[argh(positional)]
    pub machines: Vec<String>,
}

/// Connect standard input and output to a local socket. CoreOS fleetctl uses this for --tunnel.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "fd-forward")]
pub struct FdForward {
    /// path of the socket
    #[argh(positional, arg_name = "file")]
    pub socket: String,
}

/// Print the log of a unit, or of all replicas of a service or a stack.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "journal")]
pub struct Journal {
    /// number of recent lines to print (default: 10, or all with --since)
    #[argh(option)]
    pub lines: Option<u32>,
    /// keep printing new log entries
    #[argh(switch, short = 'f')]
    pub follow: bool,
    /// output format: short, short-iso, short-precise, cat, json, verbose or with-unit (default short)
    #[argh(option, default = "String::from(\"short\")")]
    pub output: String,
    /// only entries from this time on, such as 2h or 2027-01-31T12:00:00Z
    #[argh(option, from_str_fn(services::logs::time))]
    pub since: Option<u64>,
    /// unit, stateful replica, service or stack whose journal to print
    #[argh(positional)]
    pub unit: String,
}

impl Journal {
    pub fn lines(&self) -> u32 {
        self.lines.unwrap_or(if self.since.is_some() { proa_fleet_model::journal::MAX_LINES } else { 10 })
    }
}

/// List the machines of the cluster.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "list-machines")]
pub struct ListMachines {
    /// do not truncate IDs and values
    #[argh(switch, short = 'l')]
    pub full: bool,
    /// omit the header line
    #[argh(switch)]
    pub no_legend: bool,
    /// comma-separated columns: machine,ip,metadata,state,reason
    #[argh(option)]
    pub fields: Option<String>,
    /// print a JSON array of objects with the selected fields
    #[argh(switch)]
    pub json: bool,
}

/// List the cluster's unit files with their desired and current states.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "list-unit-files")]
pub struct ListUnitFiles {
    /// do not truncate IDs and values
    #[argh(switch, short = 'l')]
    pub full: bool,
    /// omit the header line
    #[argh(switch)]
    pub no_legend: bool,
    /// comma-separated columns: unit,hash,dstate,state,target,tmachine,desc,global
    #[argh(option)]
    pub fields: Option<String>,
    /// print a JSON array of objects with the selected fields
    #[argh(switch)]
    pub json: bool,
}

/// List the scheduled units with their systemd states.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "list-units")]
pub struct ListUnits {
    /// do not truncate IDs and values
    #[argh(switch, short = 'l')]
    pub full: bool,
    /// omit the header line
    #[argh(switch)]
    pub no_legend: bool,
    /// comma-separated columns: unit,machine,active,sub,load,hash,restarts
    #[argh(option)]
    pub fields: Option<String>,
    /// print a JSON array of objects with the selected fields
    #[argh(switch)]
    pub json: bool,
}

/// Schedule units without starting them. Local unit files and .container files are submitted first.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "load")]
pub struct Load {
    /// do not wait until the units are loaded
    #[argh(switch)]
    pub no_block: bool,
    /// maximum number of status checks while waiting; 0 means no limit
    #[argh(option, default = "0")]
    pub block_attempts: u64,
    /// replace the cluster's unit file with the local one
    #[argh(switch)]
    pub replace: bool,
    /// unit names, unit files, or glob patterns that match existing units
    #[argh(positional, arg_name = "units|files")]
    pub units: Vec<String>,
}

/// Restart services by a rolling update, or units on their current machines, one at a time.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "restart")]
pub struct Restart {
    /// do not wait until the units have started
    #[argh(switch)]
    pub no_block: bool,
    /// maximum number of status checks while waiting; 0 means no limit
    #[argh(option, default = "0")]
    pub block_attempts: u64,
    /// services or stacks (default: the Compose project), or unit names, or glob patterns that match existing units
    #[argh(positional)]
    pub units: Vec<String>,
}

/// Start stopped services, or schedule and start units. Local unit files and .container files are submitted first.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "start")]
pub struct Start {
    /// do not wait until the units have started
    #[argh(switch)]
    pub no_block: bool,
    /// maximum number of status checks while waiting; 0 means no limit
    #[argh(option, default = "0")]
    pub block_attempts: u64,
    /// replace the cluster's unit file with the local one
    #[argh(switch)]
    pub replace: bool,
    /// services or stacks (default: the Compose project), or unit names, unit files, or glob patterns that match existing units
    #[argh(positional, arg_name = "units|files")]
    pub units: Vec<String>,
}

/// Print the systemd status of units from the machines that run them.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "status")]
pub struct Status {
    /// unit names, or glob patterns that match existing units
    #[argh(positional)]
    pub units: Vec<String>,
}

/// Stop services but keep their settings and data, or stop units but keep them scheduled on their machines.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "stop")]
pub struct Stop {
    /// do not wait until the units have stopped
    #[argh(switch)]
    pub no_block: bool,
    /// maximum number of status checks while waiting; 0 means no limit
    #[argh(option, default = "0")]
    pub block_attempts: u64,
    /// services or stacks (default: the Compose project), or unit names, or glob patterns that match existing units
    #[argh(positional)]
    pub units: Vec<String>,
}

/// Upload unit files to the cluster without scheduling them.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "submit")]
pub struct Submit {
    /// replace the cluster's unit file with the local one
    #[argh(switch)]
    pub replace: bool,
    /// systemd unit files, or Quadlet .container files
    #[argh(positional, arg_name = "files")]
    pub units: Vec<String>,
}

/// Allow new units on cordoned or drained machines again.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "uncordon")]
pub struct Uncordon {
    /// machine IDs, unique ID prefixes, or self
    #[argh(positional)]
    pub machines: Vec<String>,
}

/// Stop units and unschedule them, but keep their unit files in the cluster.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "unload")]
pub struct Unload {
    /// do not wait until the units are unloaded
    #[argh(switch)]
    pub no_block: bool,
    /// maximum number of status checks while waiting; 0 means no limit
    #[argh(option, default = "0")]
    pub block_attempts: u64,
    /// unit names, or glob patterns that match existing units
    #[argh(positional)]
    pub units: Vec<String>,
}

/// Print the version.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "version")]
pub struct Version {}

/// Flags without a value, of all commands.
const SWITCHES: [&str; 40] = [
    "no-build",
    "password-stdin",
    "quiet-build",
    "quiet-pull",
    "all",
    "build",
    "detach",
    "no-cache",
    "no-color",
    "no-deps",
    "no-log-prefix",
    "no-stream",
    "quiet",
    "rm",
    "services",
    "timestamps",
    "wait",
    "dry-run",
    "pull",
    "force-recreate",
    "remove-orphans",
    "new-volumes",
    "yes",
    "volumes",
    "replicas",
    "version",
    "full",
    "l",
    "json",
    "no-legend",
    "no-block",
    "replace",
    "follow",
    "f",
    "help",
    "debug",
    "sudo",
    "experimental-api",
    "forward-agent",
    "A",
];

/// Reads a command line.
///
/// # Errors
/// What to print in place of doing anything, and whether that is a failure.
pub fn parse(args: &[String], env: &dyn Fn(&str) -> Option<String>) -> Result<Fleetctl, EarlyExit> {
    let (args, host_key_checking) = globals::take_host_key_checking(args);
    let words = old_flags::take_out(flags::normalise(&globals::split_short_flags(&args), &SWITCHES))?;
    let words = with_globals_first(&super::habits::translate(words)?);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let words = match words.as_slice() {
        ["help", command] => vec![*command, "--help"],
        ["help"] | ["-h" | "--h"] | [] => vec!["--help"],
        words => {
            let (own, rest) = words.split_at(words.iter().take_while(|word| **word != "--").count());
            let own = own.iter().map(|word| if matches!(*word, "-h" | "--h") { "--help" } else { word });
            own.chain(rest.iter().copied()).collect()
        }
    };
    let words = super::compose::with_stdin_path(command_word(&words), words);
    let mut parsed = Fleetctl::from_args(&["fleetctl"], &words)?;
    globals::complete(&mut parsed, host_key_checking, env)?;
    Ok(parsed)
}

pub fn stop(output: String) -> EarlyExit {
    EarlyExit { output, status: Err(()) }
}

#[cfg(test)]
#[path = "args_test.rs"]
mod tests;
