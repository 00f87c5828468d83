//! One layer of settings: flag, environment, kernel command line, file, default.
//!
//! A setting has one name; each spelling is derived from it. `data-dir` of etcd is
//! `--data-dir`, `ETCD_DATA_DIR`, `etcd.data-dir=` and `data-dir` in a file.

pub mod checks;
mod usage;

pub use crate::text::read_file;
use crate::{cmdline::Word, duration, near};
use std::{collections::BTreeMap, fmt, time::Duration};

/// One setting of a program.
#[derive(Clone, Copy)]
pub struct Setting {
    /// Its name, lower case with dashes: `data-dir`.
    pub name: &'static str,
    /// The value when nobody gives one.
    pub default: &'static str,
    /// One line for `--help`.
    pub help: &'static str,
    /// Whether `--name` alone means `true` and takes no next word.
    pub switch: bool,
    /// Says what would be right when a value is not.
    pub check: fn(&str) -> Result<(), String>,
}

/// What the help of a setting begins with that is taken and changes nothing; the reason follows.
pub(crate) const WITHOUT_EFFECT: &str = "accepted, without effect: ";

impl Setting {
    /// Why this setting changes nothing; `None` for one that does.
    pub fn without_effect(&self) -> Option<&'static str> {
        self.help.strip_prefix(WITHOUT_EFFECT)
    }
}

/// A setting that has a value: one row of a program's table.
pub const fn setting(
    name: &'static str,
    default: &'static str,
    help: &'static str,
    check: fn(&str) -> Result<(), String>,
) -> Setting {
    Setting { name, default, help, switch: false, check }
}

/// A setting that needs no value to be on: `--name` alone means `true`.
pub const fn switch(
    name: &'static str,
    default: &'static str,
    help: &'static str,
    check: fn(&str) -> Result<(), String>,
) -> Setting {
    Setting { name, default, help, switch: true, check }
}

/// A program's settings and what their spellings start with.
#[derive(Clone, Copy)]
pub struct Program {
    /// The command, as in messages: `etcd`.
    pub name: &'static str,
    /// The namespace on the kernel command line: `etcd` for `etcd.data-dir=`.
    pub cmdline: &'static str,
    /// The prefix in the environment: `ETCD` for `ETCD_DATA_DIR`.
    pub env: &'static str,
    /// All there are.
    pub settings: &'static [Setting],
}

/// Where a value came from, the strongest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The program's own arguments.
    Flag,
    /// The environment.
    Environment,
    /// `/proc/cmdline`.
    KernelCommandLine,
    /// The configuration file.
    File,
    /// Nobody said anything.
    Default,
}

/// Why settings were refused. The text names the spelling the user wrote.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadSetting {
    /// No such flag, file key or kernel command line key.
    #[error("unknown {place} {spelling}; {hint}")]
    Unknown {
        /// `flag` or `file key`.
        place: &'static str,
        /// As the user wrote it.
        spelling: String,
        /// What was probably meant, or where to look.
        hint: String,
    },
    /// A flag at the end of the line that needs a value.
    #[error("flag {spelling} requires a value")]
    NoValue {
        /// As the user wrote it.
        spelling: String,
    },
    /// A word that is no flag.
    #[error("unexpected argument {word:?}; {program} accepts only flags")]
    Stray {
        /// The word.
        word: String,
        /// The program that was asked.
        program: &'static str,
    },
    /// A value that cannot be right.
    #[error("{spelling}: bad value {value:?}: {right}")]
    Value {
        /// The setting as the user wrote it.
        spelling: String,
        /// What was given.
        value: String,
        /// What would be right.
        right: String,
    },
}

/// The settings of one run, each with a value that its check accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    values: BTreeMap<&'static str, (String, Source)>,
    passed_over: Vec<String>,
}

impl Settings {
    /// The value of a setting.
    ///
    /// # Panics
    /// When the program has no such setting: a misspelt name in our own code.
    pub fn get(&self, name: &str) -> &str {
        &self.entry(name).0
    }

    /// Where the value of a setting came from.
    ///
    /// # Panics
    /// As [`Self::get`].
    pub fn source(&self, name: &str) -> Source {
        self.entry(name).1
    }

    /// The value as a type whose text the setting's check has accepted.
    ///
    /// # Panics
    /// As [`Self::get`], and when the check accepts what the type does not.
    pub fn parsed<T: std::str::FromStr>(&self, name: &str) -> T {
        match self.get(name).parse() {
            Ok(value) => value,
            Err(_) => panic!("the check of setting {name} accepted {:?}", self.get(name)),
        }
    }

    /// The value, unless it is empty.
    ///
    /// # Panics
    /// As [`Self::get`].
    pub fn given(&self, name: &str) -> Option<&str> {
        Some(self.get(name)).filter(|value| !value.is_empty())
    }

    /// The value as a Go duration, which the setting's check has accepted.
    ///
    /// # Panics
    /// As [`Self::parsed`].
    pub fn duration(&self, name: &str) -> Duration {
        match duration::parse(self.get(name)) {
            Ok(value) => value,
            Err(_) => panic!("the check of setting {name} accepted {:?}", self.get(name)),
        }
    }

    /// Whether the value is `true`, as [`checks::boolean`] spells it.
    ///
    /// # Panics
    /// As [`Self::get`].
    pub fn is_on(&self, name: &str) -> bool {
        checks::TRUE.contains(&self.get(name))
    }

    /// The value as a list parted by commas, without empty items.
    ///
    /// # Panics
    /// As [`Self::get`].
    pub fn list(&self, name: &str) -> Vec<String> {
        list(self.get(name))
    }

    /// The flags and variables that said something else than the file that had the first word.
    pub fn passed_over(&self) -> &[String] {
        &self.passed_over
    }

    fn entry(&self, name: &str) -> &(String, Source) {
        self.values.get(name).unwrap_or_else(|| panic!("no setting is named {name}"))
    }
}

impl Program {
    /// Settles every setting: flag over environment over kernel command line over file
    /// over default.
    ///
    /// `file` holds key and value pairs as read; `_` and `-` are the same in its keys.
    /// An empty environment value counts as not set, as etcd has it.
    ///
    /// Unknown words in `cmdline` are not this function's business: see
    /// [`review`].
    ///
    /// # Errors
    /// The first [`BadSetting`] in the order flags, file, values.
    pub fn settle(
        &self,
        args: &[String],
        env: &dyn Fn(&str) -> Option<String>,
        cmdline: &[Word],
        file: &[(String, String)],
    ) -> Result<Settings, BadSetting> {
        self.settle_after(&BTreeMap::new(), args, env, cmdline, file)
    }

    /// [`Self::settle`], where `first` is stronger than flags and environment. What the
    /// kernel command line says is settled without it.
    ///
    /// # Errors
    /// As [`Self::settle`].
    pub fn settle_after(
        &self,
        first: &BTreeMap<&'static str, String>,
        args: &[String],
        env: &dyn Fn(&str) -> Option<String>,
        cmdline: &[Word],
        file: &[(String, String)],
    ) -> Result<Settings, BadSetting> {
        let flags = self.flags(args)?;
        let file = self.file(file)?;
        let mut values = BTreeMap::new();
        let mut passed_over = Vec::new();
        for setting in self.settings {
            let spellings = self.spellings(setting.name);
            let kernel = crate::cmdline::last(cmdline, &spellings.cmdline);
            let from_env = || env(&spellings.env).filter(|value| !value.is_empty());
            if let Some(value) = first.get(setting.name).filter(|_| kernel.is_none()) {
                let flag = flags.get(setting.name).map(|value| (spellings.flag, value.clone()));
                let others = flag.into_iter().chain(from_env().map(|value| (spellings.env, value)));
                passed_over.extend(others.filter(|(_, other)| other != value).map(|(spelling, _)| spelling));
                values.insert(setting.name, (value.clone(), Source::File));
                continue;
            }
            let (value, source, spelling) = if let Some(value) = flags.get(setting.name) {
                (value.clone(), Source::Flag, spellings.flag)
            } else if let Some(value) = from_env() {
                (value, Source::Environment, spellings.env)
            } else if let Some(value) = kernel {
                (value.to_owned(), Source::KernelCommandLine, spellings.cmdline)
            } else if let Some((key, value)) = file.get(setting.name) {
                (value.clone(), Source::File, key.clone())
            } else {
                values.insert(setting.name, (setting.default.to_owned(), Source::Default));
                continue;
            };
            if let Err(right) = (setting.check)(&value) {
                return Err(BadSetting::Value { spelling, value, right });
            }
            values.insert(setting.name, (value, source));
        }
        Ok(Settings { values, passed_over })
    }

    /// [`Self::settle`] with the process's environment and kernel command line.
    ///
    /// # Errors
    /// As [`Self::settle`].
    pub fn settle_here(&self, args: &[String], file: &[(String, String)]) -> Result<Settings, BadSetting> {
        // No /proc (a chroot): then there is no kernel command line to read.
        let line = std::fs::read_to_string("/proc/cmdline").unwrap_or_default();
        let env = |name: &str| std::env::var(name).ok();
        self.settle(args, &env, &crate::cmdline::parse(&line), file)
    }

    /// The setting of this name.
    pub fn find(&self, name: &str) -> Option<&'static Setting> {
        self.settings.iter().find(|setting| setting.name == name)
    }

    /// A line for each setting that somebody has changed, and that changes nothing.
    pub fn without_effect(&self, settings: &Settings) -> Vec<String> {
        let line = |setting: &Setting| {
            let why = setting.without_effect()?;
            let value = settings.given(setting.name)?;
            let is_default = match setting.switch && checks::boolean(value).is_ok() {
                true => settings.is_on(setting.name) == (setting.default == "true"),
                false => value == setting.default || is_same_time(value, setting.default),
            };
            (!is_default).then(|| format!("--{} has no effect: {why}", setting.name))
        };
        self.settings.iter().filter_map(line).collect()
    }

    /// The environment variable of a setting.
    pub fn variable(&self, name: &str) -> String {
        format!("{}_{}", self.env, name.replace('-', "_").to_uppercase())
    }

    fn spellings(&self, name: &str) -> Spellings {
        Spellings {
            flag: format!("--{name}"),
            env: self.variable(name),
            cmdline: format!("{}.{name}", self.cmdline),
        }
    }

    fn flags(&self, args: &[String]) -> Result<BTreeMap<&'static str, String>, BadSetting> {
        let mut flags = BTreeMap::new();
        let mut rest = args.iter();
        while let Some(word) = rest.next() {
            let name = word.strip_prefix("--").or_else(|| word.strip_prefix('-'));
            let Some(name) = name.filter(|name| !name.is_empty()) else {
                return Err(BadSetting::Stray { word: word.clone(), program: self.name });
            };
            let (name, value) = match name.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (name, None),
            };
            let spelling = || word.split('=').next().unwrap_or(word).to_owned();
            let Some(setting) = self.find(name) else {
                return Err(self.unknown("flag", spelling()));
            };
            let value = match value {
                Some(value) => value,
                None if setting.switch => "true".to_owned(),
                None => rest.next().cloned().ok_or_else(|| BadSetting::NoValue { spelling: spelling() })?,
            };
            flags.insert(setting.name, value);
        }
        Ok(flags)
    }

    fn file(
        &self,
        pairs: &[(String, String)],
    ) -> Result<BTreeMap<&'static str, (String, String)>, BadSetting> {
        let mut out = BTreeMap::new();
        for (key, value) in pairs {
            let Some(setting) = self.find(&key.replace('_', "-")) else {
                return Err(self.unknown("file key", key.clone()));
            };
            out.insert(setting.name, (key.clone(), value.clone()));
        }
        Ok(out)
    }
}

/// Files have times in nanoseconds, flags with their units.
fn is_same_time(one: &str, other: &str) -> bool {
    duration::parse(one).is_ok_and(|time| duration::parse(other) == Ok(time))
}

struct Spellings {
    flag: String,
    env: String,
    cmdline: String,
}

/// What is wrong on a kernel command line in the namespaces of `programs`: a line for
/// each key that no program knows and for each value that its check refuses.
///
/// Programs may share a namespace; a key is unknown when none of them has it.
pub fn review(programs: &[&Program], cmdline: &[Word]) -> Vec<String> {
    let mut lines = Vec::new();
    for word in cmdline {
        let Some((namespace, name)) = word.key.split_once('.') else { continue };
        let mut owners = programs.iter().filter(|program| program.cmdline == namespace).peekable();
        if owners.peek().is_none() {
            continue;
        }
        match owners.find_map(|program| program.find(name)) {
            None => {
                let owners = programs.iter().filter(|program| program.cmdline == namespace);
                let names = owners.flat_map(|program| program.settings).map(|setting| setting.name);
                let near = near::nearest(name, names);
                let hint = near.map(|near| format!("; did you mean {namespace}.{near}?"));
                let hint = hint.unwrap_or_default();
                lines.push(format!("unknown key {} on the kernel command line{hint}", word.key));
            }
            Some(setting) => {
                let value = word.value.as_deref().unwrap_or("true");
                if let Err(right) = (setting.check)(value) {
                    lines.push(format!(
                        "{}: bad value {value:?} on the kernel command line: {right}",
                        word.key
                    ));
                }
            }
        }
    }
    lines
}

/// What commas part in a text, without empty items.
pub fn list(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Flag => "flag",
            Self::Environment => "environment",
            Self::KernelCommandLine => "kernel command line",
            Self::File => "file",
            Self::Default => "default",
        })
    }
}

#[cfg(test)]
mod tests;
