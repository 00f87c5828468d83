//! A program's manual page.

use super::{Flag, STATUSES, Usage, label};

/// Columns of a page that is printed as it is.
const COLUMNS: usize = 96;

/// A manual page, as what `man` reads or as plain text.
pub struct Page {
    name: String,
    about: String,
    blocks: Vec<Block>,
}

enum Block {
    Heading(&'static str),
    /// The heading of a command, below that of all.
    Command(String),
    Text(String),
    /// What is explained, and how.
    Entry(String, String),
}

impl Page {
    /// The page of a program. Its name is `name`, its parts are those of `usage`.
    pub fn new(name: &str, usage: &Usage) -> Self {
        let mut page = Self { name: name.to_owned(), about: plain(usage.about), blocks: Vec::new() };
        page.heading("SYNOPSIS");
        page.say(&synopsis(usage.name, usage));
        page.heading("DESCRIPTION");
        page.say(usage.about);
        usage.notes.iter().for_each(|note| page.say(note));
        page.arguments(usage);
        if !usage.flags.is_empty() {
            page.heading("FLAGS");
            page.flags(&usage.flags);
        }
        if !usage.kernel_words.is_empty() {
            page.heading("KERNEL COMMAND LINE");
            usage.kernel_words.iter().for_each(|(word, meaning)| page.entry(word, meaning));
        }
        if !usage.commands.is_empty() {
            page.heading("COMMANDS");
            page.commands(usage.name, usage);
        }
        if !usage.examples.is_empty() {
            page.heading("EXAMPLES");
            usage.examples.iter().for_each(|example| page.say(example));
        }
        page.heading("EXIT STATUS");
        let statuses = if usage.statuses.is_empty() { STATUSES } else { usage.statuses };
        statuses.iter().for_each(|(status, text)| page.entry(&status.to_string(), text));
        page
    }

    fn heading(&mut self, text: &'static str) {
        self.blocks.push(Block::Heading(text));
    }

    fn say(&mut self, text: &str) {
        self.blocks.push(Block::Text(plain(text)));
    }

    fn entry(&mut self, term: &str, text: &str) {
        self.blocks.push(Block::Entry(term.to_owned(), plain(text)));
    }

    fn arguments(&mut self, usage: &Usage) {
        let explained = usage.arguments.iter().filter(|argument| !argument.help.is_empty());
        explained.for_each(|argument| self.entry(&label(argument.name), argument.help));
    }

    fn flags(&mut self, flags: &[Flag]) {
        for flag in flags {
            self.entry(&flag.spelling(), &flag.description());
        }
    }

    /// The commands, those of commands among them, each with its flags.
    fn commands(&mut self, path: &str, usage: &Usage) {
        for command in usage.commands.iter().filter(|command| !command.is_older) {
            let path = format!("{path} {}", command.name);
            if command.commands.is_empty() || command.flags.iter().any(|flag| *flag != Flag::HELP) {
                self.blocks.push(Block::Command(synopsis(&path, command)));
                self.say(command.about);
                command.notes.iter().for_each(|note| self.say(note));
                self.arguments(command);
                self.flags(&command.flags);
                command.examples.iter().for_each(|example| self.entry("Example:", example));
            }
            self.commands(&path, command);
        }
    }

    /// For `man`. Source: man(7) of groff.
    pub fn roff(&self) -> String {
        let mut text = format!(
            ".TH {} 1 \"\" \"Proa {}\"\n.SH NAME\n{} \\- {}\n",
            self.name.to_uppercase(),
            env!("CARGO_PKG_VERSION"),
            roff(&self.name),
            roff(&self.about)
        );
        for block in &self.blocks {
            text += &match block {
                Block::Heading(heading) => format!(".SH {heading}\n"),
                Block::Command(synopsis) => format!(".SS {}\n", roff(synopsis)),
                Block::Text(paragraph) => format!(".PP\n{}\n", roff(paragraph)),
                Block::Entry(term, meaning) => format!(".TP\n.B {}\n{}\n", roff(term), roff(meaning)),
            };
        }
        text
    }

    /// For a terminal, where there is no `man`.
    pub fn text(&self) -> String {
        let mut text = format!("{} - {}\n", self.name, self.about);
        for block in &self.blocks {
            match block {
                Block::Heading(heading) => text += &format!("\n{heading}\n"),
                Block::Command(synopsis) => text += &format!("\n  {synopsis}\n"),
                Block::Text(paragraph) => wrap(&mut text, 4, paragraph),
                Block::Entry(term, meaning) => {
                    text += &format!("    {term}\n");
                    wrap(&mut text, 8, meaning);
                }
            }
        }
        text
    }
}

/// Adds words in lines that begin behind so many blanks.
pub(super) fn wrap(text: &mut String, indent: usize, words: &str) {
    let mut column = 0;
    for word in words.split(' ').filter(|word| !word.is_empty()) {
        let length = word.chars().count();
        if column > 0 && column + 1 + length > COLUMNS {
            text.push('\n');
            column = 0;
        }
        let blanks = if column == 0 { indent } else { 1 };
        *text += &format!("{:blanks$}{word}", "");
        column += blanks + length;
    }
    text.push('\n');
}

/// How a command is written.
pub(super) fn synopsis(path: &str, usage: &Usage) -> String {
    let mut text = path.to_owned();
    if !usage.flags.is_empty() {
        text += " [FLAGS]";
    }
    if !usage.commands.is_empty() {
        text += if usage.arguments.is_empty() { " COMMAND" } else { " [COMMAND]" };
    }
    for argument in &usage.arguments {
        let name = label(argument.name) + if argument.repeats { "..." } else { "" };
        text += &if argument.is_optional { format!(" [{name}]") } else { format!(" {name}") };
    }
    text
}

pub(super) fn plain(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Text that roff takes for nothing else: a dash is one, and no line begins with an order.
fn roff(text: &str) -> String {
    let text = text.replace('\\', "\\e").replace('-', "\\-");
    if text.starts_with(['.', '\'']) { format!("\\&{text}") } else { text }
}
