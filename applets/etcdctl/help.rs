//! What `--help` prints.

use proa_base::usage::Usage;

use super::{COMMANDS, Command, usage, whole};

/// All commands.
pub fn all() -> String {
    page(&usage::v3(), &[])
}

/// The commands that begin with a word, if that is no command itself.
pub fn group(word: &str) -> Option<String> {
    let first = whole(word, COMMANDS.iter().map(|command| command.words[0]))?;
    let mut group = COMMANDS.iter().filter(|command| command.words[0] == first);
    group.all(|command| command.words.len() > 1).then(|| page(&usage::v3(), &[first]))
}

/// One command with its flags.
pub fn of(command: &Command) -> String {
    page(&usage::v3(), command.words)
}

/// Help for the command of `program` with these unabbreviated names.
pub fn page(program: &Usage, names: &[&str]) -> String {
    program.help(&names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>())
}
