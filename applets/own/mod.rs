//! What `proa` does by its own name, and what all commands answer to a shell that completes.

mod complete;
mod install;

use std::process::{self, ExitCode};

use proa_base::{
    cli,
    copied::is_machine,
    near::{hint, nearest},
    usage::{Argument, Flag, Page, Usage},
};

use crate::{APPLETS, Applet};

/// Runs a command with the words behind its name.
pub fn start(applet: &Applet, words: Vec<String>) -> ExitCode {
    let is_version = matches!(words.as_slice(), [only] if only.trim_start_matches('-') == "version");
    let handles_all = match applet.name {
        // The kernel passes init the parameters that it does not know itself.
        "init" => process::id() == 1,
        // podman completes and prints help, and clients parse its version.
        "docker" => is_machine(),
        // The arguments of a hook are those of another program.
        "dockerd" => words.first().is_some_and(|word| word == "hook"),
        _ => false,
    };
    if handles_all {
        return (applet.main)(words);
    }
    if complete::is_asked(&words) && applet.name != "docker" {
        // Completion has no place for an error.
        let _ = crate::context::apply_quietly(applet.name, &words);
        return complete::answer(&(applet.usage)(), &words);
    }
    let words = match applet.name {
        // Scripts parse upstream's version format.
        "etcd" | "etcdutl" if is_version => Some(vec!["version".to_owned()]),
        // These accept abbreviated commands, and print the same help layout themselves.
        "etcdctl" | "etcdutl" => Some(words),
        "docker" if words.len() > 1 => Some(words),
        "fleetctl" => cli::intercept(&(applet.usage)(), crate::fleetctl::separate_program(words)),
        "proactl" => cli::intercept(&(applet.usage)(), crate::proactl::separate_program(words)),
        _ => cli::intercept(&(applet.usage)(), words),
    };
    let Some(words) = words else { return ExitCode::SUCCESS };
    if let Err(error) = crate::context::apply(applet.name, &words) {
        eprintln!("{}: {error}", applet.name);
        return ExitCode::FAILURE;
    }
    (applet.main)(words)
}

/// What `proa` takes: its own words, and every command.
pub fn usage() -> Usage {
    let shells = Argument { help: "the shell", ..Argument::list("bash|zsh|fish")[0] };
    let page = Argument::list("COMMAND");
    let mut commands = vec![
        Usage { arguments: page, ..Usage::new("man", "Print the man page of a command.") },
        Usage {
            arguments: vec![shells],
            notes: vec!["To enable it in bash, run: source <(proa completion bash)".to_owned()],
            ..Usage::new("completion", "Print a shell completion script for all commands.")
        },
        Usage {
            notes: vec![
                "Without the package, it downloads a release from a feed. Run proa cluster --help for its flags.".to_owned(),
            ],
            ..Usage::new("cluster", "Boot a demo cluster in QEMU on this computer.")
        },
    ];
    commands.extend(APPLETS.iter().map(|applet| (applet.usage)()));
    let flags = vec![
        Flag::value(
            "install-links",
            "dir",
            "create a symbolic link for each command under the root directory DIR, or next to the \
             binary if DIR is omitted",
        ),
        Flag::value(
            "install-help",
            "dir",
            "install all man pages and shell completions under the root directory DIR",
        ),
    ];
    let about = "The multicall binary that contains all of Proa's commands.";
    Usage { flags, commands, statuses: STATUSES, ..Usage::new("proa", about) }.with_examples(&[
        "proa man fleetctl",
        "proa completion bash",
        "proa cluster --machines 3",
    ])
}

/// What shells answer for a command that does not exist.
const NOT_FOUND: u8 = 127;

const STATUSES: &[(u8, &str)] = &[
    (0, "Success."),
    (1, "Failure. The error is printed to standard error."),
    (NOT_FOUND, "Unknown command."),
];

/// Does what `proa` can do itself; `None` for a word that it does not know, and that is like none.
pub fn own(word: &str, rest: Vec<String>) -> Option<ExitCode> {
    let words = [vec![word.to_owned()], rest].concat();
    if complete::is_asked(&words) {
        return Some(complete::answer(&usage(), &words));
    }
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let done = match words.as_slice() {
        ["help" | "--help" | "-h" | "--version" | "-version"] | ["man" | "completion", "--help" | "-h"] => {
            cli::intercept(&usage(), words.iter().map(|word| (*word).to_owned()).collect());
            Ok(())
        }
        ["version"] => {
            println!("{}", proa_base::version::line("proa"));
            Ok(())
        }
        ["help" | "man", name] => page(name).map(|page| print!("{}", page.text())),
        ["man", ..] => Err("specify one command, for example: proa man fleetctl".to_owned()),
        ["completion", shell] => install::script(shell, &install::names()).map(|script| print!("{script}")),
        ["completion", ..] => Err("specify a shell: bash, zsh or fish".to_owned()),
        ["--install-help", root] => install::below(root.as_ref()),
        _ => {
            let usage = usage();
            let flags = usage.flags.iter().map(|flag| format!("--{}", flag.name)).collect::<Vec<_>>();
            let known = usage.commands.iter().map(|command| command.name);
            let near = nearest(word, known.chain(flags.iter().map(String::as_str)))?;
            eprintln!("proa: unknown command {word}; did you mean {near}?");
            return Some(ExitCode::from(NOT_FOUND));
        }
    };
    Some(match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(text) => {
            eprintln!("proa: {text}");
            ExitCode::FAILURE
        }
    })
}

/// The script that completes one command.
///
/// # Errors
/// What would be the name of a shell.
pub fn script(shell: &str, command: &str) -> Result<String, String> {
    install::script(shell, &[command])
}

fn page(name: &str) -> Result<Page, String> {
    if name == "proa" {
        return Ok(own_page());
    }
    match crate::find(name) {
        Some(applet) => Ok(Page::new(name, &(applet.usage)())),
        None => {
            let names = APPLETS.iter().map(|applet| applet.name);
            let hint = hint(name, names, "run 'proa --help' for a list of commands");
            Err(format!("unknown command {name}; {hint}"))
        }
    }
}

/// What others have pages of their own for is left out.
fn own_page() -> Page {
    let mut usage = usage();
    usage.commands.retain(|command| crate::find(command.name).is_none());
    let names: Vec<&str> = APPLETS.iter().map(|applet| applet.name).collect();
    usage.notes.push(format!("Each of these commands has its own man page: {}.", names.join(", ")));
    Page::new("proa", &usage)
}
