//! The `--help` text, which has the same layout for every command.

use super::{
    Flag, Usage,
    complete::about,
    label,
    page::{plain, synopsis, wrap},
};
use crate::settings::WITHOUT_EFFECT;

/// Widest term that shares a line with its description.
const TERM_COLUMNS: usize = 34;
/// Number of examples that a group borrows from its commands.
const GROUP_EXAMPLES: usize = 3;

impl Usage {
    /// Help for the innermost command that `words`, the arguments after the program name, select.
    pub fn help(&self, words: &[String]) -> String {
        let place = self.place(words);
        let command = place.innermost();
        let path = place.chain.iter().map(|usage| usage.name).collect::<Vec<_>>().join(" ");
        let mut text = String::new();
        if !command.about.is_empty() {
            wrap(&mut text, 0, &format!("{}.", plain(command.about).trim_end_matches('.')));
            text.push('\n');
        }
        text += &format!("Usage: {}\n", synopsis(&path, command));

        let arguments = command.arguments.iter().filter(|argument| !argument.help.is_empty());
        section(&mut text, "Arguments", arguments.map(|it| (label(it.name), it.help.to_owned())));
        let (legacy, commands): (Vec<_>, Vec<_>) = command.commands.iter().partition(|it| it.is_older);
        let row = |it: &&Self| (it.name.to_owned(), about(it));
        for (heading, names) in command.tasks {
            section(
                &mut text,
                heading,
                names.split(' ').filter_map(|name| commands.iter().find(|it| it.name == name)).map(row),
            );
        }
        let has_task =
            |name: &str| command.tasks.iter().any(|(_, names)| names.split(' ').any(|it| it == name));
        section(&mut text, "Commands", commands.iter().filter(|it| !has_task(it.name)).map(row));
        names(&mut text, "Legacy commands", legacy.iter().map(|it| it.name.to_owned()));

        let flags: Vec<&Flag> = place.flags().collect();
        let (own, global) = flags.split_at(command.flags.len());
        let global: Vec<&Flag> =
            global.iter().filter(|flag| own.iter().all(|it| it.name != flag.name)).copied().collect();
        let is_ignored = |flag: &&&Flag| flag.help.starts_with(WITHOUT_EFFECT.trim_end_matches([':', ' ']));
        for (heading, flags) in [("Flags", own), ("Global flags", &global)] {
            let rows = flags.iter().filter(|flag| !is_ignored(flag));
            section(&mut text, heading, rows.map(|flag| (flag.spelling(), flag.description())));
        }
        let ignored = flags.iter().filter(is_ignored).map(|flag| format!("--{}", flag.name));
        names(&mut text, "Accepted for compatibility and ignored", ignored);

        let examples = match command.examples.is_empty() {
            true => {
                // The first command of each task stands for it.
                let leading = command.tasks.iter().filter_map(|(_, names)| names.split(' ').next());
                let leading = leading.filter_map(|name| command.commands.iter().find(|it| it.name == name));
                leading.chain(&command.commands).filter_map(first_example).take(GROUP_EXAMPLES).collect()
            }
            false => command.examples.clone(),
        };
        if !examples.is_empty() {
            text += "\nExamples:\n";
            examples.iter().for_each(|example| text += &format!("  {example}\n"));
        }
        for note in &command.notes {
            text.push('\n');
            wrap(&mut text, 0, &plain(note));
        }
        if !commands.is_empty() {
            text += &format!("\nRun '{path} COMMAND --help' for more information on a command.\n");
        }
        text
    }
}

fn first_example(command: &Usage) -> Option<&'static str> {
    command.examples.first().copied().or_else(|| command.commands.iter().find_map(first_example))
}

/// Appends a two-column table, unless it is empty.
fn section(text: &mut String, heading: &str, rows: impl Iterator<Item = (String, String)>) {
    let rows: Vec<_> = rows.collect();
    if rows.is_empty() {
        return;
    }
    *text += &format!("\n{heading}:\n");
    let widths = rows.iter().map(|(term, _)| term.len()).filter(|width| *width <= TERM_COLUMNS);
    let width = widths.max().unwrap_or(0);
    for (term, description) in rows {
        let mut lines = String::new();
        wrap(&mut lines, width + 4, &plain(&description));
        *text += &match term.len() <= width {
            true => format!("  {term:width$}  {}\n", lines.trim()),
            false => format!("  {term}\n{lines}"),
        };
    }
}

/// Appends names as a paragraph, unless there are none.
fn names(text: &mut String, heading: &str, names: impl Iterator<Item = String>) {
    let names: Vec<String> = names.collect();
    if !names.is_empty() {
        *text += &format!("\n{heading}:\n");
        wrap(text, 2, &names.join(" "));
    }
}
