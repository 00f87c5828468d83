//! `locksmithctl`: the cluster's reboot lock, for people.
//!
//! Flags are written as Go programs take them, before or after the command, and
//! each is also `LOCKSMITHCTL_NAME` in the environment.

use std::process::ExitCode;

use proa_base::text::{printable, printable_lines};
use proa_base::usage::{Argument, Flag, Usage};
use proa_base::{flags, settings::list};
use proa_transport::tls::Pass;
use proa_update_engine::locksmith::config::{Config, own_group};
use proa_update_engine::locksmith::{Error, Store, command};
use proa_update_engine::settings::Endpoints;

use crate::Applet;

/// This applet's row.
pub const APPLET: Applet = Applet { name: "locksmithctl", link: "/usr/bin/locksmithctl", main, usage };

/// Source: locksmith 0.6.2; the port before etcd 2.0 is tried as well.
const USUAL_ENDPOINTS: &str = "http://127.0.0.1:2379,http://127.0.0.1:4001";

/// Each command, its arguments, what it does.
const COMMANDS: [(&str, &str, &str); 6] = [
    ("status", "", "Show who holds the reboot lock, and what this machine's reboot is waiting for."),
    ("lock", "[ID]", "Acquire the lock for this machine or for ID, until it is unlocked."),
    ("unlock", "[ID]", "Release the lock held by this machine or by ID."),
    ("set-max", "N", "Set how many machines may reboot at the same time, or auto (the default)."),
    ("reboot", "", "Acquire the lock, drain this machine, transfer the store's leadership and reboot."),
    ("clear", "VERSION", "Allow machines to boot a release that is marked as failed or suspect."),
];

const FLAGS: [Flag; 10] = [
    Flag::value(
        "endpoint",
        "url",
        "comma-separated client URLs of the store (default http://127.0.0.1:2379,http://127.0.0.1:4001)",
    ),
    Flag::value(
        "group",
        "name",
        "lock group (default: this machine's update.lock-group; an empty name selects the \
         cluster-wide lock)",
    ),
    Flag::value("etcd-cafile", "file", "CA bundle used to verify the store's certificates"),
    Flag::value("etcd-certfile", "file", "client certificate file for the store"),
    Flag::value("etcd-keyfile", "file", "private key file for --etcd-certfile"),
    Flag::value(
        "identity",
        "file",
        "identity file for an authenticated cluster (default: $PROA_IDENTITY or \
         ~/.config/proa/identity)",
    ),
    Flag::switch("json", "print the status as a JSON object"),
    Flag::switch("version", "print the version"),
    Flag::switch("debug", "accepted, without effect"),
    Flag::HELP,
];

const ENVIRONMENT: &str = "Flags can also be set in the environment, as LOCKSMITHCTL_NAME.";

fn usage() -> Usage {
    let command =
        |(name, arguments, about)| Usage { arguments: Argument::list(arguments), ..Usage::new(name, about) };
    Usage {
        flags: FLAGS.to_vec(),
        is_global: true,
        commands: COMMANDS.map(command).to_vec(),
        notes: vec![ENVIRONMENT.to_owned()],
        ..Usage::new(APPLET.name, "Inspect and manage the cluster's reboot lock.")
    }
    .with_examples(&[
        "locksmithctl status",
        "locksmithctl lock",
        "locksmithctl unlock 4f1d7c02a83c90e1d27be6544f1d7c02",
        "locksmithctl set-max 2",
        "locksmithctl reboot",
        "locksmithctl clear 0.2.1",
    ])
}

/// A command line, understood.
#[derive(Debug, Default)]
struct Line {
    values: Vec<(String, String)>,
    words: Vec<String>,
    version: bool,
    json: bool,
    help: bool,
}

impl Line {
    fn parse(args: &[String]) -> Result<Self, String> {
        let mut line = Self::default();
        let is_switch = |flag: &&Flag| flag.takes.is_none();
        let switches: Vec<&str> = FLAGS.iter().filter(is_switch).map(|flag| flag.name).collect();
        let words = flags::normalise(args, &switches);
        let mut words = words.iter();
        while let Some(word) = words.next() {
            match word.strip_prefix("--").or_else(|| word.strip_prefix('-')) {
                Some("version") => line.version = true,
                Some("help" | "h") => line.help = true,
                Some("debug") => {}
                Some("json") => line.json = true,
                Some(name) if FLAGS.iter().any(|flag| flag.name == name) => {
                    let value = words.next().ok_or_else(|| format!("flag {word} requires a value"))?;
                    line.values.push((name.to_owned(), value.clone()));
                }
                Some(_) => {
                    let hint = usage().hint(args, word, "run 'locksmithctl --help' for usage");
                    return Err(format!("unknown flag {word}; {hint}"));
                }
                None => line.words.push(word.clone()),
            }
        }
        Ok(line)
    }

    /// A flag, all of its values parted by commas, else its variable.
    fn value(&self, name: &str) -> Option<String> {
        let given: Vec<&str> =
            self.values.iter().filter(|(known, _)| known == name).map(|(_, value)| value.as_str()).collect();
        if !given.is_empty() {
            return Some(given.join(","));
        }
        let variable = format!("LOCKSMITHCTL_{}", name.replace('-', "_").to_uppercase());
        std::env::var(variable).ok().filter(|value| !value.is_empty())
    }

    fn endpoints(&self) -> Result<Endpoints, String> {
        let text = self.value("endpoint").unwrap_or_else(|| USUAL_ENDPOINTS.to_owned());
        let endpoints = Endpoints::new(list(&text), |name| self.value(name));
        let endpoints = endpoints.map_err(|error| error.to_string())?;
        Ok(endpoints
            .or_by(Pass::of_user(self.value("identity")).map_err(|error| proa_base::cli::chain(&error))?))
    }
}

fn main(args: Vec<String>) -> ExitCode {
    proa_base::cli::end_with_reader();
    let line = match Line::parse(&args) {
        Ok(line) => line,
        Err(text) => return fail(&text),
    };
    if line.version {
        println!("{}", proa_base::version::line(APPLET.name));
        return ExitCode::SUCCESS;
    }
    let words: Vec<&str> = line.words.iter().map(String::as_str).collect();
    if line.help || matches!(words.as_slice(), [] | ["help", ..]) {
        print!("{}", usage().help(&[]));
        return ExitCode::SUCCESS;
    }
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return proa_base::cli::fail("locksmithctl", &error),
    };
    match runtime.block_on(run(&line, &words)) {
        Ok(text) => {
            print!("{}", printable_lines(&text));
            ExitCode::SUCCESS
        }
        Err(text) => fail(&text),
    }
}

fn fail(text: &str) -> ExitCode {
    eprintln!("{}", printable(text));
    ExitCode::FAILURE
}

/// Does one command; what to print, or what went wrong in the original's words
/// where it had some.
async fn run(line: &Line, words: &[&str]) -> Result<String, String> {
    let group = line.value("group").map_or_else(own_group, Ok).map_err(|error| error.to_string())?;
    let told = |what: &str, error: &Error| format!("Error {what}: {}", proa_base::cli::chain(error));
    let store = || {
        let endpoints = line.endpoints()?;
        Store::new(&endpoints).map_err(|error| told("initializing etcd client", &error))
    };
    match words {
        ["status"] => {
            let status = command::status(&store()?, &group).await;
            let status = status.map_err(|error| told("getting value", &error))?;
            Ok(match line.json {
                true => format!("{}\n", printable(&serde_json::json!(status).to_string())),
                false => status.to_string(),
            })
        }
        ["lock"] | ["lock", _] => {
            let holder = holder(words.get(1))?;
            let done = command::lock(&store()?, &group, &holder).await;
            done.map(|()| String::new()).map_err(|error| told("locking", &error))
        }
        ["unlock"] | ["unlock", _] => {
            let holder = holder(words.get(1))?;
            let done = command::unlock(&store()?, &group, &holder).await;
            done.map(|()| String::new()).map_err(|error| told("unlocking", &error))
        }
        ["set-max"] => Err("New maximum value must be set.".to_owned()),
        ["set-max", "auto"] if !group.is_empty() => {
            Err(format!("Lock group {group:?} needs a number; only the cluster-wide lock (--group=) scales."))
        }
        ["set-max", "auto"] => {
            command::set_max_auto(&store()?).await.map_err(|error| told("setting value", &error))
        }
        ["set-max", number] => {
            let max = number.parse().map_err(|_| format!("Invalid maximum value: {number}"))?;
            let done = command::set_max(&store()?, &group, max).await;
            done.map_err(|error| told("setting value", &error))
        }
        ["clear", version] => {
            let count = store()?.clear(version).await.map_err(|error| told("clearing", &error))?;
            match count {
                0 => Err(format!("release {version} is not marked as failed or suspect")),
                _ => Ok(format!("Cleared release {version}\n")),
            }
        }
        ["clear"] => {
            Err("specify the release to clear; locksmithctl status lists the suspect releases".to_owned())
        }
        ["reboot"] => reboot(line, group, store()?).await,
        [] | [_, ..] => {
            let command = words.join(" ");
            let hint = usage().hint(&[], words[0], "run 'locksmithctl --help' for usage");
            Err(format!("unknown command or wrong number of arguments: {command:?}; {hint}"))
        }
    }
}

fn holder(word: Option<&&str>) -> Result<String, String> {
    match word {
        Some(word) => Ok((*word).to_owned()),
        None => {
            let id = std::fs::read_to_string("/etc/machine-id").unwrap_or_default().trim().to_owned();
            if id.is_empty() { Err("Cannot read machine-id".to_owned()) } else { Ok(id) }
        }
    }
}

async fn reboot(line: &Line, group: String, store: Store) -> Result<String, String> {
    // The daemon's own settings say where bus and cluster init are, and how long to wait.
    let config = Config::load(&[]).map_err(|error| error.to_string())?;
    let endpoints = line.endpoints()?;
    let config = Config { group, endpoints, ..config };
    let tell = |text: &str| eprintln!("waiting: {}", printable(text));
    let done = command::reboot(config, store, tell).await;
    done.map(|()| String::new())
        .map_err(|error| format!("Error rebooting: {}", proa_base::cli::chain(&error)))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Line, String> {
        Line::parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn flags_stand_anywhere_and_may_be_repeated() {
        for text in [
            "-endpoint=http://a:1 -endpoint http://b:2 unlock x",
            "unlock --endpoint http://a:1,b:2 x --debug",
            "-debug unlock x -endpoint a:1,b:2",
        ] {
            let line = parse(text).unwrap();
            assert_eq!(line.words, ["unlock", "x"], "{text}");
            assert_eq!(line.endpoints().unwrap().urls, ["http://a:1", "http://b:2"], "{text}");
        }
        assert_eq!(parse("status --group g").unwrap().value("group").as_deref(), Some("g"));
    }

    #[test]
    fn what_is_wrong_is_named() {
        for (text, want) in [("status --grup g", "--grup"), ("status --group", "--group requires a value")] {
            assert!(parse(text).unwrap_err().contains(want), "{text}");
        }
        assert!(parse("--etcd-keyfile k status").unwrap().endpoints().is_err());
    }
}
