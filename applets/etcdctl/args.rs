//! The command line of `etcdctl`: flags and arguments in any order, as cobra
//! reads them.

use std::collections::BTreeMap;

use proa_base::near::nearest;
pub use proa_base::usage::Flag;

use super::failure::Failure;

/// A flag without a value: `--prefix`, or `--prefix=false`.
pub const fn switch(name: &'static str, help: &'static str) -> Flag {
    Flag::switch(name, help)
}

/// A flag with a value: `--rev 3` or `--rev=3`.
pub const fn value(name: &'static str, help: &'static str) -> Flag {
    Flag::value(name, "", help)
}

/// A flag whose value is one of these words: `simple|json`.
pub const fn choice(name: &'static str, words: &'static str, help: &'static str) -> Flag {
    Flag::value(name, words, help)
}

/// Flags that every command takes.
pub const GLOBAL: &[Flag] = &[
    value("endpoints", "comma-separated client URLs of the members (default 127.0.0.1:2379)"),
    choice(
        "write-out",
        "simple|json|fields|table|protobuf",
        "output format: simple, json, fields, table or protobuf (default simple)",
    ),
    value("dial-timeout", "timeout for connecting to an endpoint (default 2s)"),
    value("command-timeout", "timeout for each request (default 5s)"),
    value("keepalive-time", "accepted, without effect: the keepalive interval is always 10s"),
    value("keepalive-timeout", "accepted, without effect: the keepalive timeout is always 5s"),
    switch("hex", "print keys and values as hexadecimal bytes"),
    switch("debug", "accepted, without effect"),
    value("cacert", "CA bundle used to verify the members' certificates (default: the system's CAs)"),
    value("cert", "client certificate file, including its chain"),
    value("key", "private key file for --cert"),
    value(
        "identity",
        "identity file for an authenticated cluster (default: $PROA_IDENTITY or ~/.config/proa/identity)",
    ),
    switch("insecure-skip-tls-verify", "skip verification of the server's certificate (insecure)"),
    switch("insecure-transport", "connect without TLS to endpoints that have no scheme (default true)"),
    value("discovery-srv", "discover endpoints from the DNS SRV records of this domain"),
    value("discovery-srv-name", "look up _etcd-client[-ssl]-NAME._tcp instead of _etcd-client[-ssl]._tcp"),
    switch(
        "insecure-discovery",
        "accept SRV records for endpoints without TLS or without a certificate for the domain \
         (default true)",
    ),
    value("user", "user to authenticate as, NAME or NAME:PASSWORD (prompts if the password is omitted)"),
    value("password", "password for --user"),
    switch("help", "print help"),
];

/// The flags that a command line may have.
pub struct Tables<'a> {
    /// The command's.
    pub own: &'a [Flag],
    /// Those of every command.
    pub global: &'a [Flag],
    /// What single letters stand for.
    pub short: &'a [(&'static str, &'static str)],
    /// What is a flag behind the first argument.
    pub late: Late,
}

/// What is a flag behind the first argument of a command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Late {
    /// Every word that begins with a dash.
    All,
    /// Only flags of the command: another word is an argument, as `set KEY -v` has it.
    Own,
}

/// The flags of API version 3, for a command with these of its own.
pub fn tables(own: &[Flag]) -> Tables<'_> {
    Tables { own, global: GLOBAL, short: SHORT, late: Late::All }
}

/// A flag as it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Written<'a> {
    /// The long name that is meant, known or not.
    name: &'a str,
    /// What stands behind `=`, or right behind a letter.
    value: Option<&'a str>,
}

impl Tables<'_> {
    /// The flag that a word is, with its value behind `=` or without.
    pub fn flag(&self, word: &str) -> Option<&Flag> {
        self.named(self.written(word)?.name)
    }

    fn named(&self, name: &str) -> Option<&Flag> {
        self.own.iter().chain(self.global).find(|flag| flag.name == name)
    }

    /// `--name`, `-name` and the short forms: `-w json`, `-w=json` and, where all dashes begin
    /// flags, `-wjson`. Negative numbers and a single dash are arguments.
    fn written<'a>(&self, word: &'a str) -> Option<Written<'a>> {
        let (rest, is_long) = match word.strip_prefix("--") {
            Some(rest) => (rest, true),
            None => (word.strip_prefix('-')?, false),
        };
        if !rest.starts_with(|c: char| c.is_ascii_alphabetic()) {
            return None;
        }
        let (name, value) = rest.split_once('=').map_or((rest, None), |(name, value)| (name, Some(value)));
        let long =
            |letter: &str| self.short.iter().find(|(short, _)| *short == letter).map(|(_, long)| *long);
        if let Some(name) = long(name) {
            return Some(Written { name, value });
        }
        let attached = rest.split_at_checked(1).and_then(|(letter, value)| {
            let name = long(letter)?;
            let is_value = self.named(name).is_some_and(|flag| flag.takes.is_some());
            is_value.then_some(Written { name, value: Some(value) })
        });
        match attached {
            Some(attached) if !is_long && self.late == Late::All && self.named(name).is_none() => {
                Some(attached)
            }
            _ => Some(Written { name, value }),
        }
    }
}

/// Where the words are that are neither flags nor values of flags in `tables`.
pub fn argument_places(words: &[String], tables: &[Tables<'_>]) -> Vec<usize> {
    let takes_value = |word: &str| {
        let is_value = |tables: &Tables<'_>| {
            let written = tables.written(word).filter(|written| written.value.is_none());
            written.and_then(|written| tables.named(written.name)).is_some_and(|flag| flag.takes.is_some())
        };
        tables.iter().any(is_value)
    };
    let mut places = Vec::new();
    let mut is_value = false;
    for (place, word) in words.iter().enumerate() {
        let is_flag = word.starts_with('-') && word.len() > 1;
        if !is_value && !is_flag {
            places.push(place);
        }
        is_value = !is_value && is_flag && takes_value(word);
    }
    places
}

/// As [`argument_places`], for the first of `commands`, each with its tables, that is `named` by
/// the arguments and has every flag in front of them: `--limit 1 get k` is a `get`.
pub fn places_behind_flags<'a, 'w>(
    words: &'w [String],
    mut commands: impl Iterator<Item = (&'static [&'static str], Tables<'a>)>,
    named: impl Fn(&dyn Fn(usize) -> Option<&'w str>) -> Option<&'static [&'static str]>,
) -> Option<Vec<usize>> {
    commands.find_map(|(command, tables)| {
        let tables = [tables];
        let places = argument_places(words, &tables);
        let mut in_front = words[..*places.first()?].iter().filter(|word| word.starts_with('-'));
        let is_meant =
            named(&|number| places.get(number).map(|place| words[*place].as_str())) == Some(command);
        (is_meant && in_front.all(|word| tables[0].flag(word).is_some())).then_some(places)
    })
}

/// A parsed command line.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Args {
    flags: BTreeMap<&'static str, String>,
    /// What is no flag, in order; after `--` everything.
    pub rest: Vec<String>,
    /// How many of `rest` stood before a bare `--`; all when there was none.
    pub before_dashes: usize,
    /// Whether there was a bare `--`.
    pub has_dashes: bool,
}

impl Args {
    /// Sorts `words` by the flags that the command and all commands have.
    ///
    /// # Errors
    /// An unknown flag, one without its value, one that cannot be honoured.
    pub fn parse(words: &[String], own: &[Flag]) -> Result<Self, Failure> {
        Self::parse_by(words, &tables(own))
    }

    /// As [`Args::parse`], by other tables.
    ///
    /// # Errors
    /// As [`Args::parse`].
    pub fn parse_by(words: &[String], tables: &Tables<'_>) -> Result<Self, Failure> {
        let mut args = Self::default();
        let mut words = words.iter();
        while let Some(word) = words.next() {
            if word == "--" {
                args.before_dashes = args.rest.len();
                args.has_dashes = true;
                args.rest.extend(words.cloned());
                return Ok(args);
            }
            let written = tables.written(word).filter(|written| {
                let is_late = tables.late == Late::Own && !args.rest.is_empty();
                !is_late || tables.own.iter().any(|flag| flag.name == written.name)
            });
            let Some(Written { name, value }) = written else {
                args.rest.push(word.clone());
                continue;
            };
            let given = value.map(str::to_owned);
            let Some(flag) = tables.named(name) else {
                let word = word.split('=').next().unwrap_or(word);
                let known = tables.own.iter().chain(tables.global).map(|flag| flag.name);
                let hint = nearest(word, known).map(|near| format!("; did you mean --{near}?"));
                return Err(Failure::flag(format!("unknown flag: {word}{}", hint.unwrap_or_default())));
            };
            let given = match (given, flag.takes) {
                (Some(given), None) if !is_bool(&given) => {
                    return Err(Failure::flag(format!(
                        "invalid argument {given:?} for \"--{name}\" flag: expected true or false"
                    )));
                }
                (Some(given), _) => given,
                (None, None) => "true".to_owned(),
                (None, Some(_)) => {
                    let missing = || Failure::flag(format!("flag needs an argument: --{name}"));
                    words.next().cloned().ok_or_else(missing)?
                }
            };
            let list = args.flags.get(flag.name).filter(|_| flag.name == "endpoints");
            let given = list.map_or(given.clone(), |before| format!("{before},{given}"));
            args.flags.insert(flag.name, given);
        }
        args.before_dashes = args.rest.len();
        Ok(args)
    }

    /// The value of a flag that was given.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.flags.get(name).map(String::as_str)
    }

    /// Whether a switch is on.
    pub fn is_on(&self, name: &str) -> bool {
        self.get(name).is_some_and(is_true)
    }

    /// The number that a flag was given, or `otherwise`.
    ///
    /// # Errors
    /// Names the flag and what it was given.
    pub fn number(&self, name: &str, otherwise: i64) -> Result<i64, Failure> {
        match self.get(name) {
            None => Ok(otherwise),
            Some(text) => text.parse().map_err(|_| {
                Failure::flag(format!(
                    "invalid argument {text:?} for \"--{name}\" flag: expected a whole number"
                ))
            }),
        }
    }
}

fn is_bool(text: &str) -> bool {
    is_true(text) || matches!(text, "0" | "f" | "F" | "false" | "FALSE" | "False")
}

/// What Go's `strconv.ParseBool` takes for yes.
pub fn is_true(text: &str) -> bool {
    matches!(text, "1" | "t" | "T" | "true" | "TRUE" | "True")
}

/// Single letters of etcdctl's flags.
pub const SHORT: &[(&str, &str)] =
    &[("w", "write-out"), ("i", "interactive"), ("l", "listen"), ("d", "discovery-srv"), ("h", "help")];

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Args, Failure> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        Args::parse(&words, &[switch("prefix", ""), value("rev", ""), switch("interactive", "")])
    }

    #[test]
    fn flags_stand_anywhere() {
        for line in ["a --prefix --rev 3 b", "--rev=3 a b --prefix", "-rev=3 --prefix=true a b"] {
            let args = parse(line).unwrap();
            assert_eq!((args.rest, args.flags.len()), (vec!["a".to_owned(), "b".to_owned()], 2), "{line}");
        }
        assert_eq!(parse("-w json").unwrap().get("write-out"), Some("json"));
        assert_eq!(parse("lease -1 -").unwrap().rest, ["lease", "-1", "-"]);
        let split = parse("k --prefix -- echo --prefix x").unwrap();
        assert_eq!((split.before_dashes, split.has_dashes, split.rest.len()), (1, true, 4));
        let twice = parse("--endpoints a:1 --endpoints=b:1,c:1 k").unwrap();
        assert_eq!(twice.get("endpoints"), Some("a:1,b:1,c:1"));
    }

    #[test]
    fn a_letter_stands_for_a_flag_in_every_form() {
        let older = Tables { own: &[], global: GLOBAL, short: SHORT, late: Late::Own };
        #[rustfmt::skip]
        let rows = [
            ("-w",              Some(("write-out", None)),               Some(("write-out", None))),
            ("-w=table",        Some(("write-out", Some("table"))),      Some(("write-out", Some("table")))),
            ("-wtable",         Some(("write-out", Some("table"))),      Some(("wtable", None))),
            ("-w=",             Some(("write-out", Some(""))),           Some(("write-out", Some("")))),
            ("-da.example",     Some(("discovery-srv", Some("a.example"))), Some(("da.example", None))),
            ("-debug",          Some(("debug", None)),                   Some(("debug", None))),
            ("-write-out=json", Some(("write-out", Some("json"))),       Some(("write-out", Some("json")))),
            ("--wtable",        Some(("wtable", None)),                  Some(("wtable", None))),
            ("-i=false",        Some(("interactive", Some("false"))),    Some(("interactive", Some("false")))),
            ("-1",              None,                                    None),
            ("-",               None,                                    None),
            ("w",               None,                                    None),
        ];
        for (word, newer_means, older_means) in rows {
            let read = |tables: &Tables<'_>| tables.written(word).map(|flag| (flag.name, flag.value));
            assert_eq!((read(&tables(&[])), read(&older)), (newer_means, older_means), "{word}");
        }
    }

    #[test]
    fn what_cannot_be_understood_is_named() {
        #[rustfmt::skip]
        let rows = [
            ("--foo=1",    "unknown flag: --foo"),
            ("a --rev",    "flag needs an argument: --rev"),
            ("--prefix=x", "invalid argument \"x\" for \"--prefix\" flag: expected true or false"),
        ];
        for (line, want) in rows {
            assert_eq!(parse(line).unwrap_err().text, want, "{line}");
        }
    }
}
