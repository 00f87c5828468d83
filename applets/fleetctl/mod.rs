//! `fleetctl`: hand units to the cluster and see what became of them.

mod args;
mod change;
mod compose;
mod endpoint;
pub(crate) mod exec;
mod forward;
mod globals;
mod habits;
mod machines;
mod moves;
mod names;
mod old_flags;
mod progress_bar;
mod remote;
mod services;
mod show;
mod ssh;
mod transfer;
mod units;
mod wait;

use std::{process::ExitCode, time::Duration};

use args::Command;
use change::Waiting;
use proa_base::usage::Usage;
use proa_fleet_model::registry::DesiredState;
use remote::Remote;

use crate::Applet;
pub use exec::separate_program;
pub use names::{machines_for_shell, units_for_shell};

/// This applet's row.
pub const APPLET: Applet = Applet { name: "fleetctl", link: "/usr/bin/fleetctl", main, usage };

/// Why a command did not do what it was asked for.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// fleetd did not answer, or said no.
    #[error(transparent)]
    Remote(#[from] remote::Error),
    /// About one unit.
    #[error("Unit {unit}: {source}")]
    OfUnit {
        /// The unit.
        unit: String,
        /// What fleetd said.
        #[source]
        source: remote::Error,
    },
    /// A word that stands for nothing.
    #[error(transparent)]
    Units(#[from] units::Error),
    /// A Compose project that is invalid or unsupported.
    #[error("{0}")]
    Compose(String),
    /// A request about services or secrets that cannot be carried out.
    #[error("{0}")]
    Service(String),
    /// An SSH connection that cannot be made.
    #[error("{0}")]
    Ssh(String),
    /// A unit that nobody has.
    #[error("Unit {unit} is not in the cluster{hint}")]
    Unknown {
        /// The unit.
        unit: String,
        /// Where else it was looked for.
        hint: &'static str,
    },
    /// A unit that is on no machine.
    #[error("Unable to stop unit {unit} in state inactive")]
    CannotStop {
        /// The unit.
        unit: String,
    },
    /// A pattern without a match.
    #[error("no unit in the cluster matches {0:?}")]
    NoMatch(String),
    /// A word that stands for no machine.
    #[error("no machine ID starts with {0:?}; run fleetctl list-machines --full to see the IDs")]
    UnknownMachine(String),
    /// A word that stands for several.
    #[error("machine ID prefix {word:?} is ambiguous ({count} matches); specify more digits")]
    ManyMachines {
        /// The word.
        word: String,
        /// How many machines it stands for.
        count: usize,
    },
    /// A command without its machines.
    #[error("specify at least one machine")]
    NoMachines,
    /// About one machine.
    #[error("Machine {machine}: {source}")]
    OfMachine {
        /// The machine.
        machine: String,
        /// What fleetd said.
        #[source]
        source: remote::Error,
    },
    /// A machine that still has units after the attempts given.
    #[error("timed out waiting for machine {machine} to drain ({attempts} attempts): {instead}")]
    NotEmpty {
        /// The machine.
        machine: String,
        /// How often it was looked at.
        attempts: u64,
        /// What is still there.
        instead: String,
    },
    /// A partial drain that did not finish.
    #[error("cannot move all units off machine {machine:.8}: {reason}")]
    NotMoved {
        /// Its ID.
        machine: String,
        /// The cause.
        reason: String,
    },
    /// A command without its units.
    #[error("specify at least one unit")]
    NoUnits,
    /// A unit that did not get where it should within the attempts given.
    #[error("timed out waiting for {unit} to be {wanted} ({attempts} attempts): {instead}")]
    NotReached {
        /// The unit.
        unit: String,
        /// The state waited for.
        wanted: &'static str,
        /// How often it was looked at.
        attempts: u64,
        /// What it is, or why.
        instead: String,
    },
    /// A unit whose file its machine cannot use.
    #[error("Unit {unit} cannot be loaded on {machine}: {reason}")]
    Refused {
        /// The unit.
        unit: String,
        /// Where it was to be.
        machine: String,
        /// Why not.
        reason: String,
    },
    /// A unit that was started and is no more.
    #[error(
        "Unit {unit} {state} on {machine}; for details, run fleetctl status {unit} or fleetctl \
         journal {unit}"
    )]
    Failed {
        /// The unit.
        unit: String,
        /// systemd's words.
        state: String,
        /// Where.
        machine: String,
    },
    /// A column that a table does not have.
    #[error(transparent)]
    Fields(#[from] proa_fleet_model::view::BadFields),
    /// Nobody reads what is printed, or the answer broke off.
    #[error("{0}")]
    Output(String),
}

/// What `fleetctl status` ends with is systemd's.
const STATUSES: &[(u8, &str)] = &[
    (0, "Success. For `status`: all units are active."),
    (1, "Failure. The error is printed to standard error."),
    (3, "`status` only: the first unit that is not active is inactive or failed."),
    (4, "`status` only: the first unit that is not active is unknown to systemd."),
];

/// The commands by task, the most common first.
const TASKS: &[(&str, &str)] = &[
    ("Deploy services", "up down scale rollback start stop restart config verify"),
    (
        "Inspect services",
        "ps list-services logs events history inspect outdated stats list-routes list-volumes",
    ),
    ("Work in containers", "exec run cp port-forward"),
    ("Manage images and secrets", "build image login logout secret"),
    (
        "Manage systemd units, with start and stop",
        "submit load unload destroy list-units list-unit-files cat status journal move",
    ),
    ("Maintain machines", "list-machines cordon uncordon drain rebalance ssh"),
    ("Repair", "replace unpin retry-certificate"),
    ("Other commands", "fd-forward version"),
];

fn usage() -> Usage {
    let notes = vec![
        "Environment variables: FLEETCTL_ENDPOINT, FLEETCTL_CA_FILE, FLEETCTL_CERT_FILE, \
         FLEETCTL_KEY_FILE, FLEETCTL_REQUEST_TIMEOUT, FLEETCTL_TUNNEL, FLEETCTL_SSH_USERNAME, \
         FLEETCTL_SSH_TIMEOUT, FLEETCTL_KNOWN_HOSTS_FILE and FLEETCTL_STRICT_HOST_KEY_CHECKING."
            .to_owned(),
        old_flags::note(),
    ];
    Usage {
        is_global: true,
        notes,
        statuses: STATUSES,
        tasks: TASKS,
        ..proa_base::usage::of::<args::Fleetctl>(APPLET.name)
    }
    .with_examples(&[
        "fleetctl cat web.service",
        "fleetctl config compose.yaml --json",
        "fleetctl cordon --reason \"disk replacement\" 4f1d7c02",
        "fleetctl destroy 'web@*.service'",
        "fleetctl drain 4f1d7c02",
        "fleetctl exec shop-db psql -U postgres",
        "fleetctl fd-forward /run/fleet.sock",
        "fleetctl journal -f web.service",
        "fleetctl list-machines --full",
        "fleetctl list-unit-files",
        "fleetctl list-units --fields unit,machine",
        "fleetctl load web.service",
        "fleetctl restart web.service",
        "fleetctl ssh web.service uptime",
        "fleetctl start --replace web.service",
        "fleetctl status web.service",
        "fleetctl stop web.service",
        "fleetctl submit web@.service",
        "fleetctl move web.service",
        "fleetctl rebalance --dry-run",
        "fleetctl uncordon 4f1d7c02",
        "fleetctl unload web.service",
        "fleetctl verify web.service",
        "fleetctl version",
        "fleetctl up compose.yaml",
        "fleetctl down shop",
        "fleetctl build --pull web",
        "fleetctl ps --all",
        "fleetctl logs --since 30m -f web",
        "fleetctl events --since 2h",
        "fleetctl stats --no-stream",
        "fleetctl run --rm web ./manage.py migrate",
        "fleetctl cp web:/tmp/report.pdf .",
        "fleetctl port-forward db 15432:5432",
        "fleetctl image list",
        "fleetctl image load app.tar",
        "fleetctl image remove app:1.0",
        "fleetctl scale shop-web=3",
        "fleetctl rollback shop",
        "fleetctl history shop",
        "fleetctl inspect --release 3 shop",
        "fleetctl outdated",
        "fleetctl list-services --replicas shop",
        "fleetctl list-routes",
        "fleetctl retry-certificate shop.example.com",
        "fleetctl list-volumes",
        "fleetctl replace shop-db-2",
        "fleetctl unpin --to 4f1d7c02 shop-db",
        "fleetctl secret set token token.txt",
        "fleetctl secret list",
        "fleetctl secret remove token",
        "fleetctl login --username deploy registry.example.com",
        "fleetctl logout registry.example.com",
    ])
}

fn main(args: Vec<String>) -> ExitCode {
    proa_base::cli::end_with_reader();
    let parsed = match args::parse(&args, &|name| std::env::var(name).ok()) {
        Ok(parsed) => parsed,
        Err(exit) => return crate::start::early(&APPLET, &args, &exit),
    };
    let asked =
        parsed.command.as_ref().filter(|command| !parsed.version && !matches!(command, Command::Version(_)));
    let Some(command) = asked else {
        match parsed.version {
            true => println!("{}", proa_base::version::line(APPLET.name)),
            // Scripts parse this line, which has upstream's format.
            false => println!("fleetctl version {}", env!("CARGO_PKG_VERSION")),
        }
        return ExitCode::SUCCESS;
    };
    let (mut endpoint, warning) = match endpoint::choose(&parsed) {
        Ok(chosen) => chosen,
        Err(error) => return proa_base::cli::fail("fleetctl", &*error),
    };
    if let Some(warning) = warning {
        eprintln!("WARNING: {warning}");
    }
    let is_offline = matches!(command, Command::Config(_) | Command::Verify(_) | Command::FdForward(_));
    let tunnel = if is_offline { Ok(None) } else { ssh::Tunnel::open(&parsed, &mut endpoint) };
    let _tunnel = match tunnel {
        Ok(tunnel) => tunnel,
        Err(error) => return proa_base::cli::fail("fleetctl", &Error::Ssh(error)),
    };
    let remote = Remote::new(endpoint, parsed.request_timeout.map(Duration::from_secs_f64));
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return proa_base::cli::fail("fleetctl", &error),
    };
    match runtime.block_on(Box::pin(run(&remote, &parsed, command))) {
        Ok(code) => ExitCode::from(code),
        Err(errors) => {
            for error in errors {
                match error {
                    // A deployer's refusal has one line for each key.
                    Error::Remote(remote::Error::Refused {
                        status: http::StatusCode::FORBIDDEN,
                        message,
                    }) => {
                        eprintln!("{}", proa_base::text::printable_lines(&message));
                    }
                    _ => eprintln!("{}", proa_transport::tls::with_remedy(proa_base::cli::chain(&error))),
                }
            }
            ExitCode::FAILURE
        }
    }
}

/// Does one command; the exit status, or everything that went wrong.
async fn run(remote: &Remote, globals: &args::Fleetctl, command: &Command) -> Result<u8, Vec<Error>> {
    let done = |()| 0;
    let alone = |error| vec![error];
    let waiting = |no_block: bool, attempts| Waiting { blocks: !no_block, attempts };
    let selection = &compose::Selection::default().with(
        globals.file.clone(),
        &globals.project_name,
        &globals.profile,
        &globals.env_file,
    );
    if let Some(status) = services::intercept(remote, selection, command).await.map_err(alone)? {
        return Ok(status);
    }
    match command {
        Command::Build(args) => services::build::run(remote, selection, args).await,
        Command::Run(args) => services::run::run(remote, selection, args).await,
        Command::Cp(args) => services::copy::run(remote, selection, args).await.map_err(alone),
        Command::Events(args) => services::logs::events(remote, selection, args).await.map_err(alone),
        Command::Image(args) => services::image::run(remote, args).await.map_err(alone),
        Command::Logs(args) => services::logs::logs(remote, selection, args).await.map_err(alone),
        Command::PortForward(args) => {
            services::port_forward::run(remote, selection, args).await.map_err(alone)
        }
        Command::Ps(args) => services::ps::run(remote, selection, args).await.map_err(alone),
        Command::Stats(args) => services::stats::run(remote, selection, args).await.map_err(alone),
        Command::Version(_) => Ok(0),
        Command::ListMachines(args) => show::machines(remote, args).await.map(done).map_err(alone),
        Command::ListUnits(args) => show::units(remote, args).await.map(done).map_err(alone),
        Command::ListUnitFiles(args) => show::unit_files(remote, args).await.map(done).map_err(alone),
        Command::Cat(args) => show::cat(remote, args).await.map(done).map_err(alone),
        Command::Cordon(args) => machines::cordon(remote, &args.machines, &args.reason).await.map(done),
        Command::Uncordon(args) => machines::uncordon(remote, &args.machines).await.map(done),
        Command::Drain(args) => {
            let waiting = waiting(args.no_block, args.block_attempts);
            machines::drain(remote, &args.machines, &args.reason, waiting).await.map(done)
        }
        Command::Move(args) => moves::move_units(remote, args).await.map(done).map_err(alone),
        Command::Rebalance(args) => moves::rebalance(remote, args).await.map(done).map_err(alone),
        Command::Up(args) => services::up::run(remote, selection, args).await,
        Command::Down(args) => services::down(remote, selection, args).await.map_err(alone),
        Command::Scale(args) => services::scale(remote, selection, args).await.map_err(alone),
        Command::Rollback(args) => services::releases::rollback(remote, selection, args).await.map_err(alone),
        Command::RetryCertificate(args) => services::retry_certificate(remote, args).await.map_err(alone),
        Command::Replace(args) => services::replace(remote, selection, args).await.map_err(alone),
        Command::Unpin(args) => services::unpin(remote, args).await,
        Command::History(args) => services::releases::history(remote, selection, args).await.map_err(alone),
        Command::Inspect(args) => services::releases::inspect(remote, selection, args).await.map_err(alone),
        Command::Outdated(args) => services::outdated::run(remote, selection, args).await.map_err(alone),
        Command::ListServices(args) => {
            services::lists::services(remote, selection, args).await.map_err(alone)
        }
        Command::ListRoutes(args) => services::lists::routes(remote, args).await.map_err(alone),
        Command::ListVolumes(args) => services::lists::volumes(remote, args).await.map_err(alone),
        Command::Secret(args) => services::secrets::run(remote, selection, args).await.map_err(alone),
        Command::Login(args) => services::login::login(remote, selection, args).await.map_err(alone),
        Command::Logout(args) => services::login::logout(remote, selection, args).await.map_err(alone),
        Command::Journal(args) => {
            services::journal::dispatch(remote, selection, args).await.map(done).map_err(alone)
        }
        Command::Status(args) => show::status(remote, args).await.map_err(alone),
        Command::Exec(args) => exec::run(remote, selection, args).await.map_err(alone),
        Command::Ssh(args) => ssh::run(remote, globals, args).await.map_err(alone),
        Command::FdForward(args) => forward::forward(&args.socket).map(done).map_err(alone),
        Command::Verify(args) => compose::verify(selection, args).map(done),
        Command::Config(args) => compose::config(selection, args).map(done).map_err(alone),
        Command::Restart(args) => {
            let waiting = waiting(args.no_block, args.block_attempts);
            change::restart(remote, &args.units, waiting).await.map(done)
        }
        Command::Submit(args) => {
            let waiting = waiting(false, 0);
            change::bring(remote, &args.units, args.replace, DesiredState::Inactive, waiting).await.map(done)
        }
        Command::Load(args) => {
            let waiting = waiting(args.no_block, args.block_attempts);
            change::bring(remote, &args.units, args.replace, DesiredState::Loaded, waiting).await.map(done)
        }
        Command::Start(args) => {
            let waiting = waiting(args.no_block, args.block_attempts);
            change::bring(remote, &args.units, args.replace, DesiredState::Launched, waiting).await.map(done)
        }
        Command::Stop(args) => {
            let waiting = waiting(args.no_block, args.block_attempts);
            change::lower(remote, &args.units, DesiredState::Loaded, waiting).await.map(done)
        }
        Command::Unload(args) => {
            let waiting = waiting(args.no_block, args.block_attempts);
            change::lower(remote, &args.units, DesiredState::Inactive, waiting).await.map(done)
        }
        Command::Destroy(args) => {
            change::destroy(remote, &args.units, waiting(args.no_block, args.block_attempts)).await.map(done)
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_command_belongs_to_one_task() {
        let mut listed = Vec::from_iter(super::TASKS.iter().flat_map(|(_, names)| names.split(' ')));
        let mut commands = Vec::from_iter(super::usage().commands.iter().map(|command| command.name));
        listed.sort_unstable();
        commands.sort_unstable();
        assert_eq!(listed, commands);
    }
}
