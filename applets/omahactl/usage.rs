//! The subcommands of `omahactl`. argh parses the flags; these tables define the second level.

use proa_base::usage::{Argument, Usage};

use super::{APPLET, Error, args::Omahactl};

/// A subcommand: its synopsis, the flags of its group that it uses, its description and an example.
type Verb = (&'static str, &'static [&'static str], &'static str, &'static str);

const TABLE: &[&str] = &["no-legend", "json"];
const JSON: &[&str] = &["json"];

#[rustfmt::skip]
const VERBS: [(&str, &[Verb]); 5] = [
    ("release", &[
        ("add FILE...", &["metadata", "version", "codebase"],
         "Publish a release. Pass its payloads with --metadata, or one payload with --version for the --app of \
          clients that use no signed metadata, such as CoreOS.",
         "omahactl release add proa-0.2.1.payload --metadata release.json"),
        ("list", TABLE, "List the releases.", "omahactl release list"),
        ("remove VERSION", &[], "Remove a release.", "omahactl release remove 0.1.0"),
    ]),
    ("channel", &[
        ("list", TABLE, "List the channels.", "omahactl channel list"),
        ("set NAME VERSION", &[], "Point a channel to a release, creating the channel if necessary.",
         "omahactl channel set stable 0.2.1"),
        ("remove NAME", &[], "Remove a channel.", "omahactl channel remove beta"),
    ]),
    ("group", &[
        ("list", TABLE, "List the groups and the state of their rollouts.", "omahactl group list"),
        ("show NAME", JSON, "Show a group's settings and rollout.", "omahactl group show stable"),
        ("add NAME [SETTING=VALUE]...", JSON, "Create a group.", "omahactl group add canary channel=beta"),
        ("set NAME SETTING=VALUE...", JSON, "Change a group's settings.",
         "omahactl group set stable max-concurrent=2 rate=5/1h"),
        ("pause NAME", JSON, "Stop offering updates to a group.", "omahactl group pause stable"),
        ("resume NAME", JSON, "Resume a paused rollout.", "omahactl group resume stable"),
        ("halt NAME [REASON]", JSON, "Halt a rollout and cancel updates that are waiting for a reboot.",
         "omahactl group halt stable 'breaks the database'"),
        ("clear NAME", JSON, "Resume a halted rollout.", "omahactl group clear stable"),
        ("remove NAME", &[], "Remove a group.", "omahactl group remove canary"),
    ]),
    ("instance", &[
        ("list [GROUP]", TABLE, "List the machines, with their versions and status.", "omahactl instance list stable"),
        ("show ID", TABLE, "Show a machine and its update history.",
         "omahactl instance show 4f1d7c02a83c90e1d27be6544f1d7c02"),
        ("remove ID", &[], "Remove the record of a machine, so that a rollout stops waiting for it.",
         "omahactl instance remove 4f1d7c02a83c90e1d27be6544f1d7c02"),
    ]),
    ("failed", &[
        ("list", TABLE, "List the failed versions and why they failed.", "omahactl failed list"),
        ("clear VERSION", &[], "Allow a failed version to be offered again.", "omahactl failed clear 0.2.1"),
    ]),
];

const SETTINGS: &str = "Settings: channel, aliases, percentage, max-concurrent, rate (such as 5/1h), safe-mode, \
    office-hours (such as \"Mon-Fri 09:00-17:00 +01:00\"), poll-interval and paused.";

/// The complete command tree.
pub fn usage() -> Usage {
    let mut usage = proa_base::usage::of::<Omahactl>(APPLET.name);
    for group in &mut usage.commands {
        let subcommand = |&(synopsis, flags, about, example): &Verb| {
            let (name, arguments) = synopsis.split_once(' ').unwrap_or((synopsis, ""));
            let used = group.flags.iter().filter(|flag| flag.name == "help" || flags.contains(&flag.name));
            Usage {
                arguments: Argument::list(arguments),
                flags: used.copied().collect(),
                examples: vec![example],
                notes: arguments.contains("SETTING").then(|| SETTINGS.to_owned()).into_iter().collect(),
                ..Usage::new(name, about)
            }
        };
        group.commands = verbs(group.name).iter().map(subcommand).collect();
        group.arguments.clear();
        group.flags.retain(|flag| flag.name == "help");
        if group.name == "instance" {
            group.aliases = &[("forget", "remove")];
        }
    }
    usage
}

fn verbs(command: &str) -> &'static [Verb] {
    VERBS.iter().find(|(known, _)| *known == command).map_or(&[][..], |(_, verbs)| *verbs)
}

/// The error for arguments after `command` that match none of its subcommands.
pub fn wrong(command: &'static str, words: &[&str]) -> Error {
    let synopses: Vec<&str> = verbs(command).iter().map(|(synopsis, ..)| *synopsis).collect();
    let name = |synopsis: &'static str| synopsis.split(' ').next().unwrap_or(synopsis);
    let word = words.first().copied().unwrap_or_default();
    if let Some(synopsis) = synopses.iter().find(|synopsis| name(synopsis) == word) {
        return Error::Usage(format!("{command} {synopsis}"));
    }
    match proa_base::near::nearest(word, synopses.iter().copied().map(name)) {
        Some(near) => Error::Verb { command, word: word.to_owned(), near },
        None => Error::Usage(format!("{command} {}", synopses.join(" | "))),
    }
}
