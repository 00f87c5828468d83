//! The options before the first argument of a command, in every spelling that docker had.

/// One option, by its long name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opt {
    /// `publish`, whichever of `-p`, `--publish` and `-publish` was written.
    pub name: String,
    /// What was given with it; a switch has none unless one was written (`--rm=false`).
    pub value: Option<String>,
}

impl Opt {
    /// An option with a value.
    pub fn new(name: &str, value: impl Into<String>) -> Self {
        Self { name: name.to_owned(), value: Some(value.into()) }
    }

    /// The word for the engine.
    pub fn word(&self) -> String {
        match &self.value {
            Some(value) => format!("--{}={value}", self.name),
            None => format!("--{}", self.name),
        }
    }

    /// Whether this is the switch `name`, and on.
    pub fn is_on(&self, name: &str) -> bool {
        self.name == name && !matches!(self.value.as_deref(), Some("false" | "0"))
    }
}

/// The value of the last option with this name.
pub fn value<'a>(options: &'a [Opt], name: &str) -> Option<&'a str> {
    options.iter().rev().find(|option| option.name == name)?.value.as_deref()
}

/// Whether the last switch with this name is on.
pub fn is_on(options: &[Opt], name: &str) -> bool {
    options.iter().rev().find(|option| option.name == name).is_some_and(|option| option.is_on(name))
}

/// A command line made of its parts.
pub fn join(command: &str, options: &[Opt], arguments: &[String]) -> Vec<String> {
    [vec![command.to_owned()], options.iter().map(Opt::word).collect(), arguments.to_vec()].concat()
}

/// The options that a command has.
pub struct Table {
    /// Long names that take no value.
    pub switches: &'static [&'static str],
    /// Long names that take one.
    pub valued: &'static [&'static str],
    /// The letters, each with its long name.
    pub letters: &'static [(char, &'static str)],
}

impl Table {
    fn long(&self, letter: char) -> Option<&'static str> {
        self.letters.iter().find(|(short, _)| *short == letter).map(|(_, long)| *long)
    }

    fn is_switch(&self, name: &str) -> bool {
        self.switches.contains(&name)
    }

    fn knows(&self, name: &str) -> bool {
        self.is_switch(name) || self.valued.contains(&name)
    }

    /// Like [`Self::split`], but only for known options: the value of an unknown one could not be told
    /// from the first argument.
    ///
    /// # Errors
    /// The first option that is unknown or lacks its value.
    pub fn parse<'a>(&self, words: &'a [String]) -> Result<(Vec<Opt>, &'a [String]), String> {
        let (options, rest) = self.split(words);
        for Opt { name, value } in &options {
            let dashes = if name.chars().count() == 1 { "-" } else { "--" };
            if !self.knows(name) {
                return Err(format!("unknown flag: {dashes}{name}"));
            }
            if value.is_none() && !self.is_switch(name) {
                return Err(format!("flag needs an argument: --{name}"));
            }
        }
        Ok((options, rest))
    }

    /// Like [`Self::parse`], for a command whose options may also follow its arguments.
    ///
    /// # Errors
    /// As for [`Self::parse`].
    pub fn parse_interspersed(&self, mut words: &[String]) -> Result<(Vec<Opt>, Vec<String>), String> {
        let (mut options, mut arguments) = (Vec::new(), Vec::new());
        loop {
            let (more, rest) = self.parse(words)?;
            options.extend(more);
            let Some((argument, rest)) = rest.split_first() else { return Ok((options, arguments)) };
            arguments.push(argument.clone());
            words = rest;
        }
    }

    /// The options at the beginning of `words`, and what follows them.
    ///
    /// Docker wrote long options with one dash until 2014 (`-rm`, `-name web`). What this
    /// table does not know is handed on as it is, for the engine to judge.
    pub fn split<'a>(&self, words: &'a [String]) -> (Vec<Opt>, &'a [String]) {
        let mut options = Vec::new();
        let mut at = 0;
        while let Some(word) = words.get(at).filter(|word| word.len() > 1 && word.starts_with('-')) {
            at += 1;
            if word == "--" {
                break;
            }
            let body = word.trim_start_matches('-');
            let (name, value) = match body.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (body, None),
            };
            if word.starts_with("--") || (name.len() > 1 && self.knows(name)) {
                let mut option = Opt { name: name.to_owned(), value };
                if option.value.is_none() && self.valued.contains(&name) {
                    option.value = words.get(at).cloned();
                    at += 1;
                }
                options.push(option);
            } else {
                at += usize::from(self.letters_of(body, words.get(at), &mut options));
            }
        }
        (options, words.get(at..).unwrap_or_default())
    }

    /// Reads `it`, `p80:80`, `m=64m`; says whether the next word belongs to the last letter.
    fn letters_of(&self, body: &str, next: Option<&String>, options: &mut Vec<Opt>) -> bool {
        for (at, letter) in body.char_indices() {
            let name = self.long(letter).map_or_else(|| letter.to_string(), str::to_owned);
            let rest = &body[at + letter.len_utf8()..];
            if self.is_switch(&name) && !rest.starts_with('=') {
                options.push(Opt { name, value: None });
                continue;
            }
            let is_next = rest.is_empty();
            let value = if is_next { next.cloned() } else { Some(rest.trim_start_matches('=').to_owned()) };
            options.push(Opt { name, value });
            return is_next;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: Table = Table {
        switches: &["rm", "interactive", "tty"],
        valued: &["name", "publish", "memory", "link"],
        letters: &[('i', "interactive"), ('t', "tty"), ('p', "publish"), ('m', "memory")],
    };

    #[test]
    fn every_spelling_is_one_option() {
        #[rustfmt::skip]
        let cases = [
            ("--rm --name=web image -x",    "--rm --name=web",              "image -x"),
            ("-rm -name web image",         "--rm --name=web",              "image"),
            ("-it image sh",                "--interactive --tty",          "image sh"),
            ("-p80:80 -p 81:81 image",      "--publish=80:80 --publish=81:81", "image"),
            ("-itp 80:80 image",            "--interactive --tty --publish=80:80", "image"),
            ("-m=64m -link a:b image",      "--memory=64m --link=a:b",      "image"),
            ("--rm=false -t=true image",    "--rm=false --tty=true",        "image"),
            ("--rm -- image",               "--rm",                         "image"),
            ("--new=x --odd image",         "--new=x --odd",                "image"),
            ("--rm",                        "--rm",                         ""),
            ("--name",                      "--name",                       ""),
        ];
        for (line, options, rest) in cases {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            let (got, left) = TABLE.split(&words);
            let got: Vec<String> = got.iter().map(Opt::word).collect();
            assert_eq!((got.join(" ").as_str(), left.join(" ").as_str()), (options, rest), "{line}");
        }
    }
}
