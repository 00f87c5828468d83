//! What may come next on a command line.

use super::{Argument, Usage};

/// What can only be completed by looking: at the cluster, or at the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Names of units in the cluster.
    Units,
    /// Ids of machines.
    Machines,
    /// Files and folders.
    Files,
}

impl Kind {
    /// What a value is looked for by, if its name says so.
    pub(super) fn of(name: &str) -> Option<Self> {
        match name.to_lowercase().trim_end_matches('s') {
            "unit" => Some(Self::Units),
            "machine" => Some(Self::Machines),
            "file" | "dir" | "disk" => Some(Self::Files),
            _ => None,
        }
    }
}

/// What may come next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// Words, each with what it means.
    pub words: Vec<(String, String)>,
    /// What else, to be looked for.
    pub kinds: Vec<Kind>,
}

impl Answer {
    /// What a value can be, by its name.
    fn value(name: &str, begun: &str) -> Self {
        let mut answer = Self::default();
        for word in name.split('|') {
            match Kind::of(word) {
                Some(kind) => answer.kinds.push(kind),
                None if name.contains('|') && word.starts_with(begun) => {
                    answer.words.push((word.to_owned(), String::new()));
                }
                None => {}
            }
        }
        answer
    }
}

impl Usage {
    /// What may stand in place of `begun`, behind these words after the program's name. Of
    /// `--flag=VALUE` it is the value alone.
    pub fn complete(&self, before: &[String], begun: &str) -> Answer {
        let place = self.place(before);
        let of_flag = |takes: &str, begun: &str| match Answer::value(takes, begun) {
            // Most values of flags that are no choice are files.
            answer if answer.kinds.is_empty() && !takes.contains('|') => {
                Answer { kinds: vec![Kind::Files], ..answer }
            }
            answer => answer,
        };
        if let Some(flag) = place.pending {
            return of_flag(flag.takes.unwrap_or_default(), begun);
        }
        if begun.starts_with('-') && !place.is_over {
            if let Some((_, value)) = begun.split_once('=') {
                let takes = place.flag(begun).and_then(|flag| flag.takes);
                return takes.map_or_else(Answer::default, |takes| of_flag(takes, value));
            }
            // Our programs take one dash or two: what is typed goes on as it began.
            let dashes = if begun.len() > 1 && !begun.starts_with("--") { "-" } else { "--" };
            let flags = place.flags().map(|flag| (format!("{dashes}{}", flag.name), line(flag.help)));
            let words = flags.filter(|(word, _)| word.starts_with(begun)).collect();
            return Answer { words, kinds: Vec::new() };
        }
        let usage = place.innermost();
        if place.arguments == 0 && !usage.commands.is_empty() {
            let commands = usage.commands.iter().filter(|command| command.name.starts_with(begun));
            let words = commands.map(|command| (command.name.to_owned(), about(command))).collect();
            return Answer { words, kinds: Vec::new() };
        }
        let last = usage.arguments.last().filter(|last| last.repeats);
        let argument: Option<&Argument> = usage.arguments.get(place.arguments).or(last);
        argument.map_or_else(Answer::default, |argument| Answer::value(argument.name, begun))
    }
}

/// What a command is for, or at least what there is below it.
pub(super) fn about(command: &Usage) -> String {
    if !command.about.is_empty() {
        return line(command.about);
    }
    command.commands.iter().map(|inner| inner.name).collect::<Vec<_>>().join(", ")
}

/// The first sentence or so, on one line.
fn line(text: &str) -> String {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    text.split(". ").next().unwrap_or_default().trim_end_matches('.').to_owned()
}
