//! `fleetctl ssh`: logs in to a machine with the platform's SSH client.

mod client;
mod tunnel;

use std::io::{self, IsTerminal};
use std::os::unix::process::CommandExt;

use argh::{ArgsInfo, FromArgs};
use proa_fleet_model::api::{Machine, UnitState};
use proa_fleet_model::exec::choose_unit;

use super::{Error, args::Fleetctl, remote::Remote};
use client::{Client, Host};
pub use tunnel::Tunnel;

/// Open a shell or run a command on a machine over SSH, and exit with its status.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "ssh")]
pub struct Ssh {
    /// connect to the machine with this ID or ID prefix
    #[argh(option)]
    machine: Option<String>,
    /// connect to the machine that runs this unit or service
    #[argh(option)]
    unit: Option<String>,
    /// forward the local SSH agent
    #[argh(switch, short = 'A')]
    forward_agent: bool,
    /// machine, unit or service (omit it after --machine or --unit), then the command
    #[argh(positional)]
    arguments: Vec<String>,
}

/// Replaces this process with `ssh`. It returns only on failure.
pub async fn run(remote: &Remote, globals: &Fleetctl, args: &Ssh) -> Result<u8, Error> {
    let (machine, unit, command) = match (&args.machine, &args.unit, args.arguments.as_slice()) {
        (Some(_), Some(_), _) => return Err(Error::Ssh("specify only one of --machine and --unit".into())),
        (None, None, []) => return Err(Error::Ssh("specify a machine or a unit".into())),
        (None, None, [name, command @ ..]) => (Some(name), Some(name), command),
        (machine, unit, command) => (machine.as_ref(), unit.as_ref(), command),
    };
    let machines = remote.machines().await?;
    let states = if unit.is_some() { remote.states().await? } else { Vec::new() };
    let found = choose(machine.map(String::as_str), unit.map(String::as_str), &machines, &states);
    let host = found.and_then(|machine| Host::parse(&machine.primary_ip)).map_err(Error::Ssh)?;
    let client = Client::new(globals).map_err(Error::Ssh)?;
    let mut flags = Vec::from_iter(client.jump());
    flags.extend(args.forward_agent.then(|| "-A".to_owned()));
    // A terminal would corrupt redirected output.
    flags.extend((io::stdin().is_terminal() && io::stdout().is_terminal()).then(|| "-t".to_owned()));
    let error = client.command(&Host { port: globals.ssh_port, ..host }, &flags).args(command).exec();
    Err(Error::Ssh(client::not_started(error)))
}

/// The only machine that has this ID prefix or runs this unit.
fn choose<'a>(
    prefix: Option<&str>,
    unit: Option<&str>,
    machines: &'a [Machine],
    states: &[UnitState],
) -> Result<&'a Machine, String> {
    let name = prefix.or(unit).unwrap_or_default();
    let prefix = prefix.map(|prefix| prefix.trim_end_matches("...")).filter(|prefix| !prefix.is_empty());
    let unit = unit.and_then(|unit| choose_unit(unit, states));
    let hosts: Vec<_> =
        states.iter().filter(|it| Some(it.name.as_str()) == unit).map(|it| &it.machine_id).collect();
    let is_match =
        |it: &&Machine| hosts.contains(&&it.id) || prefix.is_some_and(|prefix| it.id.starts_with(prefix));
    match machines.iter().filter(is_match).collect::<Vec<_>>()[..] {
        [machine] => Ok(machine),
        [] => Err(format!(
            "no machine or scheduled unit matches {name:?}; run fleetctl list-machines or fleetctl list-units"
        )),
        ref several => {
            Err(format!("{name:?} matches {} machines; select one with --machine ID", several.len()))
        }
    }
}
