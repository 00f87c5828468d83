//! The commands of etcd's first API; `dialect` says when they are meant.
//!
//! What is printed, and the exit status, are those of etcdctl 3.4 in its v2 mode.

mod auth;
pub mod backup;
mod keys;
mod members;
mod node;
pub mod question;
mod remote;
mod watch;

use std::future::Future;
use std::pin::Pin;
use std::process::ExitCode;

use proa_base::near::nearest;
use proa_base::usage::Usage;

use super::args::{Args, Flag, Late, Tables, argument_places, choice, places_behind_flags, switch, value};
use super::usage::{add, of, program, with_letters};
use super::{emit, help};
use remote::Remote;

/// How a command ends that does not succeed: lines for stderr, and a status.
///
/// Source of the numbers: etcdctl 3.4's `ctlv2/command/error.go`.
#[derive(Debug)]
pub struct End {
    /// For stderr, as they are.
    pub text: String,
    /// The exit status.
    pub code: u8,
}

/// What they mean.
const STATUSES: &[(u8, &str)] = &[
    (0, "Success."),
    (1, "Invalid arguments or flags."),
    (2, "No member could be reached."),
    (3, "Unknown command."),
    (4, "The store rejected the request."),
    (5, "cluster-health only: a member is unhealthy."),
];

const BAD_ARGS: u8 = 1;
const BAD_CONNECTION: u8 = 2;
/// What the original gives for an unknown command.
const NO_SUCH_COMMAND: u8 = 3;
const SERVER_ERROR: u8 = 4;
const NOT_HEALTHY: u8 = 5;

impl End {
    /// Arguments that are missing or wrong.
    fn args(text: &str) -> Self {
        Self { text: format!("Error:  {text}"), code: BAD_ARGS }
    }

    /// A line of the command's own, with the common status.
    fn plain(text: impl Into<String>) -> Self {
        Self { text: text.into(), code: 1 }
    }
}

/// `--output`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// The value alone.
    Simple,
    /// Headers, an empty line, the value.
    Extended,
    /// What the server answered.
    Json,
}

/// What a command works with.
pub struct Context {
    remote: Remote,
    args: Args,
    output: Output,
}

impl Context {
    /// The first argument, that must be there.
    fn key(&self) -> Result<&str, End> {
        self.args.rest.first().map(String::as_str).ok_or_else(|| End::args("key required"))
    }

    fn number(&self, name: &str) -> Result<i64, End> {
        self.args.number(name, 0).map_err(|failure| End::plain(failure.text))
    }

    fn no_arguments(&self) -> Result<(), End> {
        if self.args.rest.is_empty() { Ok(()) } else { Err(End::plain("No arguments accepted")) }
    }
}

type Done<'a> = Pin<Box<dyn Future<Output = Result<(), End>> + 'a>>;

struct Command {
    words: &'static [&'static str],
    flags: &'static [Flag],
    arguments: &'static str,
    help: &'static str,
    /// Whether the member list is read before.
    sync: Sync,
    run: for<'a> fn(&'a Context) -> Done<'a>,
}

/// Whether a command works on the members' own client URLs or on the endpoints given.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sync {
    Yes,
    No,
}

macro_rules! commands {
    ($($words:expr, $flags:expr, $arguments:literal, $help:literal, $sync:expr, $run:path;)+) => {
        &[$(Command {
            words: &$words,
            flags: $flags,
            arguments: $arguments,
            help: $help,
            sync: $sync,
            run: |context| Box::pin($run(context)),
        },)+]
    };
}

#[rustfmt::skip]
const COMMANDS: &[Command] = commands! {
    ["backup"], backup::BACKUP, "", "back up a member's data directory", Sync::No, backup::backup;
    ["cluster-health"], members::HEALTH, "", "check the health of the cluster", Sync::No, members::cluster_health;
    ["mk"], keys::MK, "KEY VALUE", "make a new key with a given value", Sync::Yes, keys::mk;
    ["mkdir"], keys::TTL, "KEY", "make a new directory", Sync::Yes, keys::mkdir;
    ["rm"], keys::RM, "KEY", "remove a key or a directory", Sync::Yes, keys::rm;
    ["rmdir"], &[], "KEY", "remove a key or an empty directory", Sync::Yes, keys::rmdir;
    ["get"], keys::GET, "KEY", "retrieve the value of a key", Sync::Yes, keys::get;
    ["ls"], keys::LS, "[KEY]", "retrieve a directory", Sync::Yes, keys::ls;
    ["set"], keys::SET, "KEY VALUE", "set the value of a key", Sync::Yes, keys::set;
    ["setdir"], keys::TTL, "KEY", "create a new directory", Sync::Yes, keys::setdir;
    ["update"], keys::TTL, "KEY VALUE", "update an existing key with a given value", Sync::Yes, keys::update;
    ["updatedir"], keys::TTL, "KEY", "update an existing directory", Sync::Yes, keys::updatedir;
    ["watch"], watch::WATCH, "KEY", "watch a key for changes", Sync::Yes, watch::watch;
    ["exec-watch"], watch::EXEC_WATCH, "KEY -- COMMAND [ARG...]", "run a command whenever a key changes", Sync::Yes, watch::exec_watch;
    ["member", "list"], &[], "", "list the members", Sync::Yes, members::list;
    ["member", "add"], &[], "NAME PEER-URL", "add a member", Sync::Yes, members::add;
    ["member", "remove"], &[], "ID", "remove a member", Sync::Yes, members::remove;
    ["member", "update"], &[], "ID PEER-URLS", "change the peer URLs of a member", Sync::Yes, members::update;
    ["user", "add"], &[], "NAME:PASSWORD", "add a user", Sync::Yes, auth::user_add;
    ["user", "get"], &[], "NAME", "show a user", Sync::Yes, auth::user_get;
    ["user", "list"], &[], "", "list users", Sync::Yes, auth::user_list;
    ["user", "remove"], &[], "NAME", "remove a user", Sync::Yes, auth::user_remove;
    ["user", "grant"], auth::ROLES, "NAME", "grant roles to a user", Sync::Yes, auth::user_grant;
    ["user", "revoke"], auth::ROLES, "NAME", "revoke roles of a user", Sync::Yes, auth::user_revoke;
    ["user", "passwd"], &[], "NAME", "change the password of a user, read from standard input", Sync::Yes, auth::user_passwd;
    ["role", "add"], &[], "NAME", "add a role", Sync::Yes, auth::role_add;
    ["role", "get"], &[], "NAME", "show a role", Sync::Yes, auth::role_get;
    ["role", "list"], &[], "", "list roles", Sync::Yes, auth::role_list;
    ["role", "remove"], &[], "NAME", "remove a role", Sync::Yes, auth::role_remove;
    ["role", "grant"], auth::PERMISSION, "NAME", "grant a path to a role", Sync::Yes, auth::role_grant;
    ["role", "revoke"], auth::PERMISSION, "NAME", "revoke a path of a role", Sync::Yes, auth::role_revoke;
    ["auth", "enable"], &[], "", "enable access control", Sync::Yes, auth::enable;
    ["auth", "disable"], &[], "", "disable access control", Sync::Yes, auth::disable;
};

const GLOBAL: &[Flag] = &[
    value(
        "endpoints",
        "comma-separated client URLs of the members (default http://127.0.0.1:2379,http://127.0.0.1:4001)",
    ),
    value("endpoint", "alias for --endpoints"),
    value("peers", "alias for --endpoints"),
    value("discovery-srv", "discover endpoints from the DNS SRV records of this domain"),
    value("discovery-srv-name", "look up _etcd-client[-ssl]-NAME._tcp instead of _etcd-client[-ssl]._tcp"),
    switch("insecure-discovery", "accept SRV records for endpoints without TLS"),
    switch("no-sync", "use only the specified endpoints, not the cluster's member list"),
    choice("output", "simple|extended|json", "output format: simple, extended or json (default simple)"),
    value("cert-file", "client certificate file, including its chain"),
    value("key-file", "private key file for --cert-file"),
    value("ca-file", "CA bundle used to verify the members' certificates (default: the system's CAs)"),
    value(
        "identity",
        "identity file for an authenticated cluster (default: $PROA_IDENTITY or ~/.config/proa/identity)",
    ),
    value("username", "user to authenticate as, USER:PASSWORD"),
    value("timeout", "timeout for each request (default 2s)"),
    value("total-timeout", "timeout for the whole command, except watch (default 5s)"),
    switch("debug", "print each request to standard error"),
    switch("version", "print the version"),
    switch("help", "print help"),
];

/// Letters and second names. Source: etcdctl 3.4's v2 help.
const SHORT: &[(&str, &str)] = &[
    ("o", "output"),
    ("C", "peers"),
    ("u", "username"),
    ("D", "discovery-srv"),
    ("v", "version"),
    ("h", "help"),
    ("r", "recursive"),
    ("f", "forever"),
    ("q", "quorum"),
    ("rw", "readwrite"),
];

/// The flags of API version 2, for a command with these of its own.
pub fn tables(own: &'static [Flag]) -> Tables<'static> {
    Tables { own, global: GLOBAL, short: SHORT, late: Late::Own }
}

/// What it takes, as a whole.
pub fn usage() -> Usage {
    let mut whole = program("Command-line client for the store's v2 API.", GLOBAL, SHORT);
    for command in COMMANDS {
        let flags = with_letters(command.flags, SHORT);
        let inner = Usage { flags, ..of(command.words, command.arguments, command.help) };
        add(&mut whole.commands, command.words, inner);
    }
    whole.statuses = STATUSES;
    whole
}

/// The flags of the command that these words begin with, if there is one.
pub fn flags_at<'a>(at: impl Fn(usize) -> Option<&'a str>) -> Option<&'static [Flag]> {
    named(at).map(|command| command.flags)
}

/// The first words of all commands.
pub fn first_words() -> impl Iterator<Item = &'static str> {
    COMMANDS.iter().map(|command| command.words[0])
}

fn named<'a>(at: impl Fn(usize) -> Option<&'a str>) -> Option<&'static Command> {
    let begins = |words: &[&str]| words.iter().enumerate().all(|(number, word)| at(number) == Some(*word));
    COMMANDS.iter().find(|command| begins(command.words))
}

/// Where the arguments are, the command's words among them, if there is one whose flags stand in
/// front of it.
pub fn places(words: &[String]) -> Option<Vec<usize>> {
    let commands = COMMANDS.iter().map(|command| (command.words, tables(command.flags)));
    places_behind_flags(words, commands, |at| named(at).map(|command| command.words))
}

/// Runs one command line.
pub fn main(words: &[String]) -> ExitCode {
    match run(words) {
        Ok(()) => ExitCode::SUCCESS,
        Err(end) => {
            if !end.text.is_empty() {
                eprintln!("{}", end.text);
            }
            ExitCode::from(end.code)
        }
    }
}

fn run(words: &[String]) -> Result<(), End> {
    let places = places(words).unwrap_or_else(|| argument_places(words, &[tables(&[])]));
    let at = |number: usize| places.get(number).map(|place| words[*place].as_str());
    let Some(command) = named(at) else {
        let arguments: Vec<&str> = places.iter().map(|place| words[*place].as_str()).collect();
        return without_command(words, &arguments);
    };
    let taken = &places[..command.words.len()];
    let rest: Vec<String> = words
        .iter()
        .enumerate()
        .filter(|(place, _)| !taken.contains(place))
        .map(|(_, word)| word.clone())
        .collect();
    let args = Args::parse_by(&rest, &tables(command.flags)).map_err(|failure| End::plain(failure.text))?;
    if args.is_on("help") {
        emit(&help_of(command));
        return Ok(());
    }
    let output = match args.get("output") {
        None | Some("simple") => Output::Simple,
        Some("extended") => Output::Extended,
        Some("json") => Output::Json,
        Some(other) => {
            let text = format!("Unsupported output format: {other}; expected simple, extended or json");
            return Err(End::plain(text));
        }
    };
    let mut remote = Remote::from_settings(&args)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| End::plain(format!("cannot start the async runtime: {error}")))?;
    runtime.block_on(async {
        remote.discover(&args).await?;
        if command.sync == Sync::Yes && !args.is_on("no-sync") {
            remote.sync().await?;
        }
        (command.run)(&Context { remote, args, output }).await
    })
}

/// Help, the version, or an unknown command.
fn without_command(words: &[String], arguments: &[&str]) -> Result<(), End> {
    let args = Args::parse_by(words, &tables(&[])).map_err(|failure| End::plain(failure.text))?;
    if arguments.is_empty() && args.is_on("version") {
        emit(&super::versions("2"));
        return Ok(());
    }
    // `help user add`, `user help add`, `user help` and `user` ask for the same kind of page.
    let about: Vec<&str> = arguments.iter().copied().filter(|word| !matches!(*word, "help" | "h")).collect();
    let is_asked = about.len() < arguments.len();
    if let Some(command) = named(|number| about.get(number).copied()).filter(|_| is_asked) {
        emit(&help_of(command));
        return Ok(());
    }
    let group: Vec<&Command> =
        COMMANDS.iter().filter(|command| Some(&command.words[0]) == about.first()).collect();
    let page = match about.as_slice() {
        [] => help::page(&usage(), &[]),
        [_] if !group.is_empty() => help::page(&usage(), &about),
        [word, rest @ ..] => {
            let unknown = if group.is_empty() { word } else { rest.first().unwrap_or(word) };
            let text = format!("No help topic for '{unknown}'");
            let known = match group.is_empty() {
                true => first_words().collect(),
                false => group.iter().filter_map(|command| command.words.get(1).copied()).collect::<Vec<_>>(),
            };
            let hint = nearest(unknown, known).map(|near| format!("; did you mean {near}?"));
            return Err(End { text: text + &hint.unwrap_or_default(), code: NO_SUCH_COMMAND });
        }
    };
    emit(&page);
    Ok(())
}

fn help_of(command: &Command) -> String {
    help::page(&usage(), command.words)
}
