//! The part of a command line that all programs handle alike: help, version and aliases.

use super::Usage;

/// What a command line asks for.
#[derive(Debug, PartialEq, Eq)]
pub enum Request {
    /// Print this text.
    Help(String),
    /// Print the version.
    Version,
    /// Run with these arguments, in which aliases are replaced by current command names.
    Run(Vec<String>),
}

impl Usage {
    /// Classifies the arguments after the program name.
    ///
    /// Help for an unknown command is [`Request::Run`], so that the program's parser reports it.
    pub fn request(&self, mut words: Vec<String>) -> Request {
        if matches!(words.as_slice(), [only] if only == "--version" || only == "-version") {
            return Request::Version;
        }
        let mut rest: Vec<String> = Vec::new();
        let mut is_help = false;
        let mut place = self.place(&[]);
        for word in &mut words {
            if place.pending.is_none() && !place.is_over {
                let parent = place.innermost();
                let expects_command = place.arguments == 0 && !parent.commands.is_empty();
                let is_help_command = word == "help" && (expects_command || rest.is_empty());
                if matches!(word.as_str(), "-h" | "--h" | "-help" | "--help")
                    || (is_help_command && parent.arguments.is_empty())
                {
                    is_help = true;
                    continue;
                }
                let alias = parent.aliases.iter().find(|(alias, _)| expects_command && alias == word);
                if let Some((_, name)) = alias {
                    *word = (*name).to_owned();
                }
            }
            place.advance(word);
            rest.push(word.clone());
        }
        let is_unknown = place.arguments > 0 && !place.innermost().commands.is_empty();
        if is_help && !is_unknown { Request::Help(self.help(&rest)) } else { Request::Run(words) }
    }

    /// Attaches each example, a shell command line, to the command that it runs.
    #[must_use]
    pub fn with_examples(mut self, examples: &[&'static str]) -> Self {
        for example in examples {
            let words = example.split(' ').skip_while(|word| *word != self.name).skip(1);
            let words: Vec<String> = words.map(str::to_owned).collect();
            let path: Vec<&str> = self.place(&words).chain[1..].iter().map(|it| it.name).collect();
            let command = path.iter().try_fold(&mut self, |parent, name| {
                parent.commands.iter_mut().find(|command| command.name == *name)
            });
            command.expect("the path was found in this tree").examples.push(example);
        }
        self
    }
}
