//! fleetctl's command line.
//!
//! Flags are written as Go programs take them, global ones before or after the
//! command, and each global one is also `FLEETCTL_NAME` in the environment.

use argh::{ArgsInfo, EarlyExit, FromArgs};
use proa_base::flags;

use super::old_flags;

/// Hand units to the cluster and see what became of them.
#[derive(FromArgs, ArgsInfo, Debug)]
pub struct Fleetctl {
    /// where fleetd is: unix:///PATH, http://HOST:PORT or https://HOST:PORT (default unix:///var/run/fleet.sock)
    #[argh(option)]
    pub endpoint: Option<String>,
    /// a person's file for a closed cluster (PROA_IDENTITY, ~/.config/proa/identity)
    #[argh(option)]
    pub identity: Option<String>,
    /// CA certificates to verify an https endpoint with
    #[argh(option)]
    pub ca_file: Option<String>,
    /// client certificate for an https endpoint
    #[argh(option)]
    pub cert_file: Option<String>,
    /// private key of --cert-file
    #[argh(option)]
    pub key_file: Option<String>,
    /// seconds to wait for one answer of fleetd (default 10)
    #[argh(option)]
    pub request_timeout: Option<f64>,
    /// print the version
    #[argh(switch)]
    pub version: bool,
    #[argh(subcommand)]
    pub command: Option<Command>,
}

/// What to do.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand)]
pub enum Command {
    /// See [`Cat`].
    Cat(Cat),
    /// See [`Cordon`].
    Cordon(Cordon),
    /// See [`Destroy`].
    Destroy(Destroy),
    /// See [`Drain`].
    Drain(Drain),
    /// See [`FdForward`].
    FdForward(FdForward),
    /// See [`Journal`].
    Journal(Journal),
    /// See [`ListMachines`].
    ListMachines(ListMachines),
    /// See [`ListUnitFiles`].
    ListUnitFiles(ListUnitFiles),
    /// See [`ListUnits`].
    ListUnits(ListUnits),
    /// See [`Load`].
    Load(Load),
    /// See [`Restart`].
    Restart(Restart),
    /// See [`Start`].
    Start(Start),
    /// See [`Status`].
    Status(Status),
    /// See [`Stop`].
    Stop(Stop),
    /// See [`Submit`].
    Submit(Submit),
    /// See [`Uncordon`].
    Uncordon(Uncordon),
    /// See [`Unload`].
    Unload(Unload),
    /// See [`Verify`].
    Verify(Verify),
    /// See [`Version`].
    Version(Version),
}

/// Print the unit file of a unit as the cluster has it.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "cat")]
pub struct Cat {
    /// unit to print
    #[argh(positional)]
    pub unit: String,
}

/// Give no more units to machines; what they have stays.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "cordon")]
pub struct Cordon {
    /// why, for whoever wonders
    #[argh(option, default = "String::new()")]
    pub reason: String,
    /// machines: ids, the beginning of an id, or self
    #[argh(positional)]
    pub machines: Vec<String>,
}

/// Stop units and forget them.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "destroy")]
pub struct Destroy {
    /// do not wait until they are gone
    #[argh(switch)]
    pub no_block: bool,
    /// looks before giving up waiting; 0 means no limit
    #[argh(option, default = "0")]
    pub block_attempts: u64,
    /// units, also as patterns of existing ones
    #[argh(positional)]
    pub units: Vec<String>,
}

/// Give no more units to machines, and move those that they have to others.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "drain")]
pub struct Drain {
    /// why, for whoever wonders
    #[argh(option, default = "String::new()")]
    pub reason: String,
    /// do not wait until they are empty
    #[argh(switch)]
    pub no_block: bool,
    /// looks before giving up waiting; 0 means no limit
    #[argh(option, default = "0")]
    pub block_attempts: u64,
    /// machines: ids, the beginning of an id, or self
    #[argh(positional)]
    pub machines: Vec<String>,
}

/// Connect standard input and output to a socket on this machine, for a fleetctl with --tunnel.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "fd-forward")]
pub struct FdForward {
    /// path of the socket
    #[argh(positional, arg_name = "file")]
    pub socket: String,
}

/// Print what a unit has logged, from the machine it runs on.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "journal")]
pub struct Journal {
    /// how many of the newest lines (default 10)
    #[argh(option, default = "10")]
    pub lines: u32,
    /// go on with what is logged from now on
    #[argh(switch, short = 'f')]
    pub follow: bool,
    /// how a line looks: short, short-iso, cat, json, verbose, ... (default short)
    #[argh(option, default = "String::from(\"short\")")]
    pub output: String,
    /// unit whose journal to print
    #[argh(positional)]
    pub unit: String,
}

/// List the machines of the cluster.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "list-machines")]
pub struct ListMachines {
    /// do not shorten ids and values
    #[argh(switch, short = 'l')]
    pub full: bool,
    /// no header line
    #[argh(switch)]
    pub no_legend: bool,
    /// columns, parted by commas: machine,ip,metadata,state,reason
    #[argh(option)]
    pub fields: Option<String>,
    /// print JSON: a list of objects with these fields
    #[argh(switch)]
    pub json: bool,
}

/// List the unit files of the cluster and what is wanted of them.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "list-unit-files")]
pub struct ListUnitFiles {
    /// do not shorten ids and values
    #[argh(switch, short = 'l')]
    pub full: bool,
    /// no header line
    #[argh(switch)]
    pub no_legend: bool,
    /// columns, parted by commas: unit,hash,dstate,state,target,tmachine,desc,global
    #[argh(option)]
    pub fields: Option<String>,
    /// print JSON: a list of objects with these fields
    #[argh(switch)]
    pub json: bool,
}

/// List the units on machines and what systemd says of them.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "list-units")]
pub struct ListUnits {
    /// do not shorten ids and values
    #[argh(switch, short = 'l')]
    pub full: bool,
    /// no header line
    #[argh(switch)]
    pub no_legend: bool,
    /// columns, parted by commas: unit,machine,active,sub,load,hash
    #[argh(option)]
    pub fields: Option<String>,
    /// print JSON: a list of objects with these fields
    #[argh(switch)]
    pub json: bool,
}

/// Put units on machines without starting them; unit files (also NAME.container) are submitted first.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "load")]
pub struct Load {
    /// do not wait until they are loaded
    #[argh(switch)]
    pub no_block: bool,
    /// looks before giving up waiting; 0 means no limit
    #[argh(option, default = "0")]
    pub block_attempts: u64,
    /// take the unit file given in place of the one the cluster has
    #[argh(switch)]
    pub replace: bool,
    /// units, unit files, or patterns of existing units
    #[argh(positional, arg_name = "units|files")]
    pub units: Vec<String>,
}

/// Stop units and start them again where they are, one after the other.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "restart")]
pub struct Restart {
    /// do not wait until they are started
    #[argh(switch)]
    pub no_block: bool,
    /// looks before giving up waiting; 0 means no limit
    #[argh(option, default = "0")]
    pub block_attempts: u64,
    /// units, also as patterns of existing ones
    #[argh(positional)]
    pub units: Vec<String>,
}

/// Start units on machines; unit files (also NAME.container) are submitted first.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "start")]
pub struct Start {
    /// do not wait until they are started
    #[argh(switch)]
    pub no_block: bool,
    /// looks before giving up waiting; 0 means no limit
    #[argh(option, default = "0")]
    pub block_attempts: u64,
    /// take the unit file given in place of the one the cluster has
    #[argh(switch)]
    pub replace: bool,
    /// units, unit files, or patterns of existing units
    #[argh(positional, arg_name = "units|files")]
    pub units: Vec<String>,
}

/// Print what systemd says of units, from the machines they run on.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "status")]
pub struct Status {
    /// units, also as patterns of existing ones
    #[argh(positional)]
    pub units: Vec<String>,
}

/// Stop units and leave them on their machines.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "stop")]
pub struct Stop {
    /// do not wait until they have stopped
    #[argh(switch)]
    pub no_block: bool,
    /// looks before giving up waiting; 0 means no limit
    #[argh(option, default = "0")]
    pub block_attempts: u64,
    /// units, also as patterns of existing ones
    #[argh(positional)]
    pub units: Vec<String>,
}

/// Give unit files to the cluster without putting them on a machine.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "submit")]
pub struct Submit {
    /// take the unit file given in place of the one the cluster has
    #[argh(switch)]
    pub replace: bool,
    /// unit files: systemd's, or Quadlet's NAME.container
    #[argh(positional, arg_name = "files")]
    pub units: Vec<String>,
}

/// Give units to machines again.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "uncordon")]
pub struct Uncordon {
    /// machines: ids, the beginning of an id, or self
    #[argh(positional)]
    pub machines: Vec<String>,
}

/// Stop units and take them off their machines.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "unload")]
pub struct Unload {
    /// do not wait until they are off
    #[argh(switch)]
    pub no_block: bool,
    /// looks before giving up waiting; 0 means no limit
    #[argh(option, default = "0")]
    pub block_attempts: u64,
    /// units, also as patterns of existing ones
    #[argh(positional)]
    pub units: Vec<String>,
}

/// Say what is wrong with unit files; the cluster is not asked.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "verify")]
pub struct Verify {
    /// unit files: systemd's, or Quadlet's NAME.container
    #[argh(positional, arg_name = "files")]
    pub units: Vec<String>,
}

/// Print the version.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "version")]
pub struct Version {}

/// Flags without a value, of all commands.
const SWITCHES: [&str; 14] = [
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
    "strict-host-key-checking",
];
/// Global flags with a value, and whether the command line is the only place for them.
const GLOBAL: [&str; 6] = ["endpoint", "identity", "ca-file", "cert-file", "key-file", "request-timeout"];

/// Reads a command line.
///
/// # Errors
/// What to print in place of doing anything, and whether that is a failure.
pub fn parse(args: &[String], env: &dyn Fn(&str) -> Option<String>) -> Result<Fleetctl, EarlyExit> {
    let words = old_flags::take_out(flags::normalise(args, &SWITCHES))?;
    let words = with_globals_first(&words);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let words = match words.as_slice() {
        ["help", command] => vec![*command, "--help"],
        ["help"] | ["-h" | "--h"] | [] => vec!["--help"],
        words => {
            words.iter().map(|word| if matches!(*word, "-h" | "--h") { "--help" } else { word }).collect()
        }
    };
    if command_word(&words) == Some("ssh") {
        return Err(old_flags::no_ssh("ssh"));
    }
    let mut parsed = Fleetctl::from_args(&["fleetctl"], &words)?;
    let from_env = |name: &str| env(name).filter(|value| !value.is_empty());
    if parsed.endpoint.is_none() && from_env("FLEETCTL_TUNNEL").is_some() {
        return Err(old_flags::no_ssh("FLEETCTL_TUNNEL"));
    }
    if parsed.endpoint.is_none() {
        parsed.endpoint = from_env("FLEETCTL_ENDPOINT");
    }
    parsed.ca_file = parsed.ca_file.or_else(|| from_env("FLEETCTL_CA_FILE"));
    parsed.cert_file = parsed.cert_file.or_else(|| from_env("FLEETCTL_CERT_FILE"));
    parsed.key_file = parsed.key_file.or_else(|| from_env("FLEETCTL_KEY_FILE"));
    if parsed.request_timeout.is_none()
        && let Some(text) = from_env("FLEETCTL_REQUEST_TIMEOUT")
    {
        let seconds = text.parse().map_err(|_| refuse("FLEETCTL_REQUEST_TIMEOUT", &text))?;
        parsed.request_timeout = Some(seconds);
    }
    match parsed.request_timeout {
        Some(seconds) if !(0.1..=3600.0).contains(&seconds) => {
            Err(refuse("--request-timeout", &seconds.to_string()))
        }
        Some(_) | None => Ok(parsed),
    }
}

/// The first argument that is neither a flag nor the value of a global flag.
fn command_word<'a>(words: &[&'a str]) -> Option<&'a str> {
    match words {
        [flag, _, rest @ ..] if flag.strip_prefix("--").is_some_and(|name| GLOBAL.contains(&name)) => {
            command_word(rest)
        }
        [flag, rest @ ..] if flag.starts_with('-') => command_word(rest),
        words => words.first().copied(),
    }
}

fn refuse(spelling: &str, value: &str) -> EarlyExit {
    stop(format!("{spelling}: bad value {value:?}: expected a number of seconds from 0.1 to 3600"))
}

pub fn stop(output: String) -> EarlyExit {
    EarlyExit { output, status: Err(()) }
}

/// The original takes global flags on either side of the command; argh wants them before it.
fn with_globals_first(words: &[String]) -> Vec<String> {
    let mut first = Vec::new();
    let mut rest = Vec::new();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        match word.strip_prefix("--") {
            Some("") => {
                rest.push(word.clone());
                rest.extend(words.by_ref().cloned());
            }
            Some(name) if GLOBAL.contains(&name) => {
                first.push(word.clone());
                first.extend(words.next().cloned());
            }
            Some("version") => first.push(word.clone()),
            Some(_) | None => rest.push(word.clone()),
        }
    }
    first.extend(rest);
    first
}

#[cfg(test)]
#[path = "args_test.rs"]
mod tests;
