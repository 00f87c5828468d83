//! What `etcdctl` takes, by the tables of both versions of the API.

use proa_base::usage::{Argument, Flag, Usage};

use super::{APPLET, COMMANDS, args, failure, v2};

/// All of it. `ETCDCTL_API=2` asks for the commands of version 2, as it does everywhere.
pub fn usage() -> Usage {
    if std::env::var("ETCDCTL_API").is_ok_and(|version| version == "2") { v2::usage() } else { v3() }
}

/// The v3 commands, and those v2 commands whose names are not taken.
pub fn v3() -> Usage {
    let older = v2::usage();
    let mut usage = program("Command-line client for the store.", args::GLOBAL, args::SHORT);
    usage.notes = vec![
        "Global flags can also be set in the environment, as ETCDCTL_NAME.".to_owned(),
        "For the commands of the v2 API, run ETCDCTL_API=2 etcdctl --help.".to_owned(),
    ];
    usage.statuses = failure::STATUSES;
    let own = |flags| with_letters(flags, args::SHORT);
    for command in COMMANDS {
        let inner = Usage { flags: own(command.flags), ..of(command.words, command.arguments, command.help) };
        add(&mut usage.commands, command.words, inner);
    }
    usage.commands.push(Usage::new("version", "Prints the version of etcdctl"));
    usage.commands.push(Usage::new("help", "Prints help for a command"));
    for command in older.commands {
        if usage.commands.iter().all(|known| known.name != command.name) {
            let flags = [command.flags, older.flags.clone()].concat();
            usage.commands.push(Usage { flags, is_older: true, ..command });
        }
    }
    usage.with_examples(&[
        "etcdctl put greeting hello",
        "etcdctl get --prefix config/",
        "etcdctl del --prefix old/",
        "etcdctl watch --prefix config/",
        "etcdctl lease grant 60",
        "etcdctl member add m4 --learner --peer-urls http://10.0.0.14:2380",
        "etcdctl endpoint status --cluster --write-out table",
        "etcdctl snapshot save backup.db",
        "etcdctl snapshot restore backup.db --data-dir /var/lib/etcd",
    ])
}

/// The program without its commands.
pub fn program(about: &'static str, global: &[Flag], short: &[(&str, &str)]) -> Usage {
    Usage { flags: with_letters(global, short), is_global: true, ..Usage::new(APPLET.name, about) }
}

/// A command without its flags.
pub fn of(words: &[&'static str], arguments: &'static str, about: &'static str) -> Usage {
    let name = words.last().copied().unwrap_or_default();
    Usage { arguments: Argument::list(arguments), ..Usage::new(name, about) }
}

/// Puts a command below its first word, if it has two.
pub fn add(commands: &mut Vec<Usage>, words: &[&'static str], command: Usage) {
    if words.len() == 1 {
        return commands.push(command);
    }
    match commands.iter_mut().find(|group| group.name == words[0]) {
        Some(group) => group.commands.push(command),
        None => {
            commands.push(Usage { commands: vec![command], ..Usage::new(words[0], group_about(words[0])) })
        }
    }
}

fn group_about(name: &str) -> &'static str {
    match name {
        "alarm" => "Lists and disarms alarms",
        "auth" => "Enables and disables authentication",
        "check" => "Runs performance checks",
        "endpoint" => "Shows the status and health of endpoints",
        "lease" => "Manages leases",
        "member" => "Manages the members of the cluster",
        "role" => "Manages roles and their permissions",
        "snapshot" => "Manages snapshots",
        "user" => "Manages users",
        _ => "",
    }
}

/// Flags with the letters that stand for them.
pub fn with_letters(flags: &[Flag], short: &[(&str, &str)]) -> Vec<Flag> {
    let letter = |flag: &Flag| {
        let known = short.iter().find(|(letter, name)| *name == flag.name && letter.len() == 1);
        Flag { letter: known.and_then(|(letter, _)| letter.chars().next()), ..*flag }
    };
    flags.iter().map(letter).collect()
}
