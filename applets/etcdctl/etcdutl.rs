//! `etcdutl`: the commands of `etcdctl` that work on files, under the name that etcd 3.5 gave them.

use std::process::ExitCode;

use proa_base::near;
use proa_base::usage::Usage;
use proa_etcd_member::snapshot::Carried;

use super::args::{self, Args, Flag, Late, Tables, argument_places, choice, switch, value};
use super::failure::Failure;
use super::print::Format;
use super::{API_VERSION, emit, help, snapshot, usage, v2, versions, whole};
use crate::Applet;

/// This applet's row.
pub const APPLET: Applet = Applet { name: "etcdutl", link: "/usr/bin/etcdutl", main, usage: describe };

const ABOUT: &str = "Inspect, restore and maintain the store's snapshots and data directories.";

const GLOBAL: &[Flag] = &[
    choice(
        "write-out",
        "simple|json|fields|table",
        "output format: simple, json, fields or table (default simple)",
    ),
    switch("help", "print help"),
];

const BACKUP: &[Flag] = &[
    value("data-dir", "the member's data directory"),
    value("backup-dir", "the data directory to create; start it once with etcd --force-new-cluster"),
    switch("with-v3", "also copy v3 data; the member must be stopped (default true)"),
    value("wal-dir", "accepted, without effect: the data directory links to its log"),
    value("backup-wal-dir", "directory for the backup's log (default: in the backup directory)"),
];

struct Command {
    words: &'static [&'static str],
    flags: &'static [Flag],
    arguments: &'static str,
    help: &'static str,
    run: fn(&Args, Format) -> Result<(), Failure>,
}

const COMMANDS: &[Command] = &[
    Command {
        words: &["snapshot", "status"],
        flags: &[],
        arguments: "FILE",
        help: "Prints the hash, revision, key count and size of a snapshot",
        run: snapshot::print_status,
    },
    Command {
        words: &["snapshot", "restore"],
        flags: snapshot::RESTORE,
        arguments: "FILE",
        help: "Creates a member's data directory from a snapshot",
        run: |args, _| snapshot::restore_file(args),
    },
    Command {
        words: &["defrag"],
        flags: &[value("data-dir", "the data directory of a stopped member (required)")],
        arguments: "",
        help: "Frees the space of deleted data in a stopped member",
        run: |args, _| snapshot::defrag_offline(args),
    },
    Command {
        words: &["backup"],
        flags: BACKUP,
        arguments: "",
        help: "Copies a data directory for a new single-member cluster",
        run: |args, _| {
            let with_v3 = args.get("with-v3").is_none() || args.is_on("with-v3");
            let what = if with_v3 { Carried::All } else { Carried::V2 };
            v2::backup::copy_data_dir(args, what).map_err(|end| Failure::error(end.text))
        },
    },
    Command {
        words: &["version"],
        flags: &[],
        arguments: "",
        help: "Prints the version of etcdutl",
        run: |_, _| {
            emit(&versions(API_VERSION).replace("etcdctl", APPLET.name));
            Ok(())
        },
    },
];

fn tables(own: &[Flag]) -> Tables<'_> {
    Tables { own, global: GLOBAL, short: args::SHORT, late: Late::All }
}

fn describe() -> Usage {
    let flags = usage::with_letters(GLOBAL, args::SHORT);
    let mut program = Usage { flags, is_global: true, ..Usage::new(APPLET.name, ABOUT) };
    for command in COMMANDS {
        let described = usage::of(command.words, command.arguments, command.help);
        usage::add(
            &mut program.commands,
            command.words,
            Usage { flags: command.flags.to_vec(), ..described },
        );
    }
    program.notes.push("Exit statuses are the same as for etcdctl.".to_owned());
    program.with_examples(&[
        "etcdutl snapshot status backup.db",
        "etcdutl snapshot restore backup.db --data-dir /var/lib/etcd",
        "etcdutl defrag --data-dir /var/lib/etcd",
        "etcdutl backup --data-dir /var/lib/etcd --backup-dir /var/backup",
    ])
}

fn main(words: Vec<String>) -> ExitCode {
    proa_base::cli::end_with_reader();
    match run(&words) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("Error: {}", failure.text);
            ExitCode::from(failure.code)
        }
    }
}

fn run(words: &[String]) -> Result<(), Failure> {
    let all: Vec<Tables<'_>> = COMMANDS.iter().map(|command| tables(command.flags)).collect();
    let mut places = argument_places(words, &all);
    let asks_for_help = places.first().is_some_and(|place| words[*place] == "help");
    places.drain(..usize::from(asks_for_help));
    let mut candidates: Vec<&Command> = COMMANDS.iter().collect();
    for (depth, place) in places.iter().enumerate() {
        let (word, known) = (&words[*place], || candidates.iter().map(|command| command.words[depth]));
        let Some(name) = whole(word, known()) else {
            let hint = near::hint(word, known(), "run 'etcdutl --help' for usage");
            return Err(Failure::error(format!("unknown command {word:?} for \"etcdutl\"; {hint}")));
        };
        candidates.retain(|command| command.words[depth] == name);
        if let Some(command) = candidates.iter().find(|command| command.words.len() == depth + 1) {
            let rest = words.iter().enumerate().filter(|(place, _)| !places[..=depth].contains(place));
            let rest: Vec<String> = rest.map(|(_, word)| word.clone()).collect();
            return run_command(command, &Args::parse_by(&rest, &tables(command.flags))?, asks_for_help);
        }
    }
    Args::parse_by(words, &tables(&[]))?;
    let group = candidates.first().filter(|_| !places.is_empty()).map(|command| command.words[0]);
    emit(&help::page(&describe(), group.as_slice()));
    Ok(())
}

fn run_command(command: &Command, args: &Args, asks_for_help: bool) -> Result<(), Failure> {
    let name = command.words.join(" ");
    if asks_for_help || args.is_on("help") {
        emit(&help::page(&describe(), command.words));
        return Ok(());
    }
    if let Some(extra) = args.rest.first().filter(|_| command.arguments.is_empty()) {
        return Err(Failure::args(format!("{name} expects no arguments, but got {extra:?}")));
    }
    (command.run)(args, Format::parse(args.get("write-out").unwrap_or("simple"))?)
}
