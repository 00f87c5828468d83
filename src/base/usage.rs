//! What a program takes: the one description that its manual page, the completions of shells and
//! the answers to slips are made of. It is made of the tables that parse the command line.

mod complete;
mod from_argh;
mod help;
mod page;
mod request;

pub use complete::{Answer, Kind};
pub use from_argh::of;
pub use page::Page;
pub use request::Request;

use crate::near;

/// A program, or one of its commands.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    /// Its word.
    pub name: &'static str,
    /// What it does.
    pub about: &'static str,
    /// What it takes beside flags, in order.
    pub arguments: Vec<Argument>,
    /// Its flags.
    pub flags: Vec<Flag>,
    /// Whether they may stand behind its commands, too.
    pub is_global: bool,
    /// What can be asked of it.
    pub commands: Vec<Self>,
    /// The headings under which help lists its commands, each with their names. The rest are under "Commands".
    pub tasks: &'static [(&'static str, &'static str)],
    /// Whether it is of an older way to use the program, which has a page of its own: flags of the
    /// program mean nothing to it.
    pub is_older: bool,
    /// What it reads on the kernel command line, if it has no other place to be told.
    pub kernel_words: Vec<(String, &'static str)>,
    /// Former names of its commands, each with the current name. Help does not list them.
    pub aliases: &'static [(&'static str, &'static str)],
    /// Shell command lines that show how to use it.
    pub examples: Vec<&'static str>,
    /// What else its page says.
    pub notes: Vec<String>,
    /// Exit statuses, where they are others than [`STATUSES`].
    pub statuses: &'static [(u8, &'static str)],
}

/// The exit statuses of a program that has no others.
pub const STATUSES: &[(u8, &str)] =
    &[(0, "Success."), (1, "Failure. The error is printed to standard error.")];

/// A flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flag {
    /// Its name without dashes.
    pub name: &'static str,
    /// The letter that means the same.
    pub letter: Option<char>,
    /// What its value is; `None` for a flag that stands alone. See [`Argument::name`].
    pub takes: Option<&'static str>,
    /// What it means.
    pub help: &'static str,
    /// The value when nobody gives one, unless `help` says it.
    pub default: &'static str,
}

/// A word of a command that is no flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Argument {
    /// What it is. `unit`, `machine` and `file` are completed by those that exist, `yes|no` by
    /// these words.
    pub name: &'static str,
    /// More about it.
    pub help: &'static str,
    /// Whether it can be left out.
    pub is_optional: bool,
    /// Whether there may be several.
    pub repeats: bool,
}

impl Flag {
    /// `-h, --help`, which every command accepts.
    pub const HELP: Self = Self { letter: Some('h'), ..Self::switch("help", "print help") };

    /// The help text with the default value.
    fn description(&self) -> String {
        match self.default {
            "" => self.help.to_owned(),
            default => format!("{} (default {default})", self.help),
        }
    }

    /// A flag that stands alone.
    pub const fn switch(name: &'static str, help: &'static str) -> Self {
        Self { name, letter: None, takes: None, help, default: "" }
    }

    /// A flag with a value.
    pub const fn value(name: &'static str, takes: &'static str, help: &'static str) -> Self {
        Self { name, letter: None, takes: Some(takes), help, default: "" }
    }

    /// How it is written: `-f, --follow` or `--lines NUMBER`.
    pub fn spelling(&self) -> String {
        let letter = self.letter.map(|letter| format!("-{letter}, ")).unwrap_or_default();
        let value = self.takes.map(|takes| format!(" {}", label(takes))).unwrap_or_default();
        format!("{letter}--{}{value}", self.name)
    }
}

impl Argument {
    /// Reads `KEY [RANGE_END] [-- COMMAND ARG...]`.
    pub fn list(text: &'static str) -> Vec<Self> {
        let mut is_optional = false;
        let read = |word: &'static str| {
            is_optional |= word.starts_with('[');
            let name = word.trim_matches(['[', ']', '.']);
            let argument = Self { name, help: "", is_optional, repeats: word.contains("...") };
            is_optional &= !word.ends_with(']') && !word.ends_with("]...");
            argument
        };
        text.split_whitespace().map(read).collect()
    }
}

/// A name as it stands in place of a value. Words to choose from stay as they are.
fn label(name: &str) -> String {
    let is_choice = name.contains('|');
    let word = |word: &str| match Kind::of(word) {
        None if is_choice => word.to_owned(),
        _ => word.to_uppercase().replace('-', "_"),
    };
    let words: Vec<String> = name.split('|').map(word).collect();
    if name.is_empty() { "VALUE".to_owned() } else { words.join("|") }
}

/// Where in a program's usage a command line has come to.
struct Place<'a> {
    /// The program, its command, that one's command.
    chain: Vec<&'a Usage>,
    /// The flag whose value comes next.
    pending: Option<&'a Flag>,
    /// How many arguments the innermost command has already.
    arguments: usize,
    /// Whether `--` has ended the flags.
    is_over: bool,
}

impl<'a> Place<'a> {
    fn innermost(&self) -> &'a Usage {
        self.chain.last().expect("the program is there")
    }

    /// The flags that may come here.
    fn flags(&self) -> impl Iterator<Item = &'a Flag> {
        let (own, outer) = self.chain.split_last().expect("the program is there");
        let outer = outer.iter().rev().filter(|usage| usage.is_global && !own.is_older);
        std::iter::once(own).chain(outer).flat_map(|usage| &usage.flags)
    }

    fn flag(&self, word: &str) -> Option<&'a Flag> {
        let name = word.trim_start_matches('-').split('=').next().unwrap_or_default();
        let is_letter = |flag: &Flag| name.chars().eq(flag.letter);
        self.flags().find(|flag| flag.name == name || is_letter(flag))
    }

    /// Consumes the next word of the command line.
    fn advance(&mut self, word: &str) {
        if self.pending.take().is_some() {
            return;
        }
        if word.starts_with('-') && word.len() > 1 && !self.is_over {
            self.is_over = word == "--";
            self.pending = self.flag(word).filter(|flag| flag.takes.is_some() && !word.contains('='));
            return;
        }
        let inner = self.innermost().commands.iter().find(|command| command.name == word);
        match inner.filter(|_| self.arguments == 0) {
            Some(command) => self.chain.push(command),
            None => self.arguments += 1,
        }
    }
}

impl Usage {
    /// A command without flags and arguments of its own.
    pub fn new(name: &'static str, about: &'static str) -> Self {
        Self { name, about, ..Self::default() }
    }

    /// Goes as far as these words behind the program's name lead.
    fn place<'a>(&'a self, words: &[String]) -> Place<'a> {
        let mut place = Place { chain: vec![self], pending: None, arguments: 0, is_over: false };
        for word in words {
            place.advance(word);
        }
        place
    }

    /// What is to be said of a word that the command line should not have: the command or flag
    /// that was probably meant, else `otherwise`.
    pub fn hint(&self, words: &[String], unknown: &str, otherwise: &str) -> String {
        let plain = |word: &str| word.trim_start_matches('-').split('=').next().map(str::to_owned);
        let at = words.iter().position(|word| plain(word) == plain(unknown)).unwrap_or(words.len());
        let place = self.place(&words[..at]);
        if !unknown.starts_with('-') {
            let commands = place.innermost().commands.iter().map(|command| command.name);
            return near::hint(unknown, commands, otherwise);
        }
        let flags: Vec<String> = place.flags().map(|flag| format!("--{}", flag.name)).collect();
        let unknown = unknown.split('=').next().unwrap_or(unknown);
        near::hint(unknown, flags.iter().map(String::as_str), otherwise)
    }
}

#[cfg(test)]
mod tests;
