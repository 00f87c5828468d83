//! `proa-qemu`: boots the image on this host, one machine or a cluster. `proa cluster` starts it.

mod check;
mod place;
mod prompt;
mod session;
mod signals;

use argh::{ArgsInfo, FromArgs};
use proa_base::cli;
use proa_qemu::{Accel, Console, Image, Machine, Outside, Plan, command_line, disk, hub::Hub};
use session::Wanted;
use std::{env, error, path::PathBuf, process::ExitCode, sync::Arc};

/// Boot the image in QEMU, without root privileges.
#[derive(FromArgs, ArgsInfo)]
struct Arguments {
    #[argh(subcommand)]
    command: Command,
}

#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand)]
enum Command {
    Check(CheckArguments),
    Cluster(ClusterArguments),
    One(OneArguments),
}

/// Boot a cluster, deploy an application, and open a shell that is connected to the cluster. Type exit
/// to stop the cluster.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "cluster")]
struct ClusterArguments {
    /// number of machines, from 1 to 9 (default 3)
    #[argh(option, default = "3")]
    machines: u8,
    /// the Compose file or unit file to deploy (default: a web application with a database)
    #[argh(option, default = "place::demo()")]
    unit: PathBuf,
    /// directory of the image (default: the installed image, or build)
    #[argh(option, default = "place::image()")]
    image: PathBuf,
    /// proa binary to use on this host (default: the one next to proa-qemu)
    #[argh(option)]
    proa: Option<PathBuf>,
    /// additional kernel parameters
    #[argh(option, default = "String::new()")]
    append: String,
    /// stop the cluster as soon as the application is running
    #[argh(switch)]
    once: bool,
}

/// Boot one machine, and check that it runs the demo. With --feed, also check that it installs a release; the
/// exit status is 3 if it fails before that.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "check")]
struct CheckArguments {
    /// directory of the image (default: the installed image, or build)
    #[argh(option, default = "place::image()")]
    image: PathBuf,
    /// directory of a feed that has a security release on the channel stable
    #[argh(option, arg_name = "dir")]
    feed: Option<PathBuf>,
    /// version of that release
    #[argh(option, arg_name = "version")]
    to: Option<String>,
}

/// Boot one machine with its console on this terminal. Press Ctrl-A X to stop it.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "one")]
struct OneArguments {
    /// directory of the image (default: the installed image, or build)
    #[argh(option, default = "place::image()")]
    image: PathBuf,
    /// additional kernel parameters
    #[argh(option, default = "String::new()")]
    append: String,
}

fn main() -> ExitCode {
    let arguments = match arguments() {
        Ok(arguments) => arguments,
        Err(code) => return code,
    };
    let result = match arguments.command {
        Command::Check(arguments) => check(arguments),
        Command::Cluster(arguments) => cluster(arguments),
        Command::One(arguments) => one(&arguments),
    };
    result.unwrap_or_else(|error| cli::fail(&place::name(), &*error))
}

/// What was typed. Help goes to standard output, what is wrong to standard error on one line.
fn arguments() -> Result<Arguments, ExitCode> {
    proa_base::version::set_commit(option_env!("PROA_COMMIT"));
    let usage = proa_base::usage::of::<Arguments>(if place::name() == "proa" { "proa" } else { "proa-qemu" });
    let usage = match usage.name {
        "proa" => usage.with_examples(&["proa cluster --machines 5 --unit compose.yaml"]),
        _ => usage.with_examples(&[
            "proa-qemu check --image build",
            "proa-qemu cluster --unit my.service",
            "proa-qemu one --image build",
        ]),
    };
    let mut words: Vec<_> = env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
    if words == ["cluster", "--version"] {
        words.remove(0);
    }
    cli::parse(&usage, words)
}

fn check(CheckArguments { image, feed, to }: CheckArguments) -> Result<ExitCode, Box<dyn error::Error>> {
    let update = match (feed, to) {
        (Some(feed), Some(version)) => Some(check::Update { feed, version }),
        (None, None) => None,
        (Some(_), None) | (None, Some(_)) => return Err("--feed and --to need each other".into()),
    };
    let (unit, append) = (place::demo(), String::new());
    let arguments = ClusterArguments { machines: 1, unit, image, proa: None, append, once: true };
    check::run(wanted(arguments)?, update.as_ref())
}

fn cluster(arguments: ClusterArguments) -> Result<ExitCode, Box<dyn error::Error>> {
    let then: session::Then<'_> = if arguments.once { &|_, _| Ok(()) } else { &session::stay };
    session::run(&wanted(arguments)?, then)
}

fn wanted(arguments: ClusterArguments) -> Result<Wanted, Box<dyn error::Error>> {
    if !(1..=9).contains(&arguments.machines) {
        return Err(format!("--machines {}: expected 1 to 9", arguments.machines).into());
    }
    if !arguments.unit.is_file() {
        return Err(format!("no Compose file or unit file at {}", arguments.unit.display()).into());
    }
    let proa = match arguments.proa {
        Some(path) => path,
        None => env::current_exe()?.with_file_name("proa"),
    };
    if !proa.is_file() {
        return Err(format!("no binary at {}: run `make build` to build it", proa.display()).into());
    }
    let image = Image::open(&arguments.image)?;
    if arguments.unit == place::demo() && !place::demo_images().is_dir() {
        return Err("the demo's container images are missing: run `make demo-images` to build them".into());
    }
    Ok(Wanted {
        image,
        machines: arguments.machines,
        unit: arguments.unit,
        proa,
        append: arguments.append,
        is_strict: arguments.once,
    })
}

fn one(arguments: &OneArguments) -> Result<ExitCode, Box<dyn error::Error>> {
    let image = Image::open(&arguments.image)?;
    let dir = place::folder_of_the_run()?;
    let accel = Accel::find(&image, dir.path())?;
    disk::check_room(dir.path(), 1)?;
    let image = image.unpacked(dir.path())?;
    let command_line = command_line(1, accel, &format!("proa.autologin {}", arguments.append));
    let plan = Plan {
        image,
        accel,
        command_line,
        dir: dir.path().to_owned(),
        number: 0,
        console: Console::Terminal,
        outside: Outside::Closed,
    };
    let mut machine = Machine::new(plan, Arc::new(Hub::default()))?;
    println!("{}: etcd {}, fleet {}", machine.name(), machine.etcd_endpoint(), machine.fleet_endpoint());
    println!("Press Ctrl-A X to stop the machine.");
    machine.power_on()?;
    machine.wait();
    Ok(ExitCode::SUCCESS)
}
