//! `fleet-container`: the program that the units of a service run.

use std::{path::Path, process::ExitCode};

use proa_base::usage::{Argument, Usage};
use proa_image_store::job;
use proa_supervisor::{
    cleanup, pull, remove_volume, run, run_attached, send_blocks, serve_backups, serve_exec,
};

use crate::Applet;

/// This applet's row.
pub const APPLET: Applet = Applet { name: "fleet-container", link: "/usr/bin/fleet-container", main, usage };

fn usage() -> Usage {
    let unit_file =
        Argument { help: "a unit file that fleetd has generated", ..Argument::list("UNITFILE")[0] };
    let command = |name, about| Usage { arguments: vec![unit_file], ..Usage::new(name, about) };
    let commands = vec![
        command("run", "Run a replica's container, report its health, and exit with its status."),
        command("run-attached", "Run a one-off container for the fleetctl run that attaches to it."),
        command("cleanup", "Remove the container and files that a replica has left behind."),
        command("pull", "Pull a service's image and report its digest."),
        command("remove-volume", "Move a named volume or a stack's data directory to the trash."),
        Usage::new("exec", "Serve one fleetctl exec session on the socket passed by systemd."),
        Usage {
            arguments: vec![Argument {
                help: "the timeout; for a deployer, its project and the IDs of its images follow",
                ..Argument::list("SECONDS")[0]
            }],
            ..Usage::new("build", "Build or load the image that proad passes on standard input.")
        },
        Usage::new("build-cleanup", "Remove the containers and files that a build has left behind."),
        Usage::new("send-blocks", "Send the changed blocks of one file to the target of a volume move."),
        Usage {
            arguments: vec![Argument { help: "the target's directory", ..Argument::list("DIRECTORY")[0] }],
            ..Usage::new("serve-backups", "Serve one SFTP session for a backup target on this machine.")
        },
    ];
    let about = "Run the containers of services. The units that fleetd generates call this command.";
    Usage { commands, ..Usage::new(APPLET.name, about) }.with_examples(&[
        "fleet-container run /run/fleet/units/shop-web@7.service",
        "fleet-container cleanup /run/fleet/units/shop-web@7.service",
        "fleet-container pull /run/fleet/units/shop-web@7.service",
        "fleet-container remove-volume /run/fleet/units/remove-data.service",
        "fleet-container run-attached /run/fleet/units/shop-web-run-5f1c@1.service",
        "fleet-container build 3600",
        "fleet-container build-cleanup",
        "fleet-container exec",
        "fleet-container send-blocks",
        "fleet-container serve-backups /srv/backups",
    ])
}

/// The limits in `[PROJECT [IMAGE-ID...]]`.
fn confinement(words: &[&str]) -> Result<Option<job::Confinement>, ()> {
    let [project, ids @ ..] = words else { return Ok(None) };
    let images = ids.iter().map(|it| it.parse().map_err(drop)).collect::<Result<_, _>>()?;
    Ok(Some(job::Confinement { project: project.parse().map_err(drop)?, images }))
}

fn main(args: Vec<String>) -> ExitCode {
    // A machine runs one of these processes for each replica.
    crate::memory::keep_nothing();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    let result = match words[..] {
        ["run", file] => run(Path::new(file)),
        ["cleanup", file] => cleanup(Path::new(file)).map(|()| 0),
        ["pull", file] => pull(Path::new(file)).map(|()| 0),
        ["remove-volume", file] => remove_volume(Path::new(file)).map(|()| 0),
        ["run-attached", file] => run_attached(Path::new(file)).map(|()| 0),
        ["build", seconds, ref rest @ ..]
            if let (Ok(seconds), Ok(limits)) = (seconds.parse(), confinement(rest)) =>
        {
            job::run(std::time::Duration::from_secs(seconds), limits.as_ref()).map(|()| 0).map_err(Into::into)
        }
        ["build-cleanup"] => job::clean_up().map(|()| 0).map_err(Into::into),
        ["exec"] => serve_exec().map(|()| 0),
        ["send-blocks"] => send_blocks().map(|()| 0).map_err(Into::into),
        ["serve-backups", directory] => serve_backups(directory).map(|()| 0).map_err(Into::into),
        [command @ ("run" | "run-attached" | "cleanup" | "pull" | "remove-volume"), ..] => {
            eprintln!("{}: {command} expects exactly one unit file", APPLET.name);
            return ExitCode::FAILURE;
        }
        _ => {
            let hint =
                usage().hint(&args, words.first().unwrap_or(&""), "run 'fleet-container --help' for usage");
            eprintln!("{}: expected a command; {hint}", APPLET.name);
            return ExitCode::FAILURE;
        }
    };
    // The last status text carries the result of a pull, and READY=1 that of a job.
    if let Err(error) = proa_base::notify::barrier() {
        eprintln!("warning: systemd has not confirmed the unit's status: {error}");
    }
    result.map_or_else(|error| proa_base::cli::fail(APPLET.name, &error), ExitCode::from)
}
