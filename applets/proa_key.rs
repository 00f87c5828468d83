//! `proa-key`: the secret that closes a cluster, and what is made of it.

mod inventory;

use std::{
    fs::{File, Permissions},
    io::{self, Read as _},
    os::{fd::AsFd as _, unix::fs::PermissionsExt as _},
    process::{self, ExitCode},
    thread,
    time::{SystemTime, UNIX_EPOCH},
};

use argh::{ArgsInfo, FromArgs};
use proa_base::copied::{DAEMONS, is_machine};
use proa_base::{file, flags, machine, random::random, text, usage::Usage, utc::utc};

#[cfg(feature = "machine")]
use proa_etcd_server::{config::unauthenticated_ports, settings::settle_here};
use proa_key::{Authority, ClusterKey, Keys, Role, check_name};
use proa_transport::tls::{Pass, STALE_FOR, TlsError, read_keys};

use crate::Applet;
use inventory::Store;

/// This applet's row.
pub const APPLET: Applet = Applet { name: "proa-key", link: "/usr/bin/proa-key", main, usage };

/// 2025-01-01: no clock that is right says less.
const EARLIEST_UNIX_S: u64 = 1_735_689_600;

/// Manage the cluster key and users' identities.
#[derive(FromArgs, ArgsInfo, Debug)]
struct Key {
    #[argh(subcommand)]
    command: Command,
}

#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand)]
enum Command {
    New(New),
    Person(Person),
    List(List),
    ShutOut(ShutOut),
    Use(Use),
    Status(Status),
    Ca(Ca),
}

/// Generate a cluster key. Machines with the same key authenticate each other with mutual TLS.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "generate")]
struct New {}

/// Print the cluster's CA certificate. Third-party clients need it to verify the machines.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "ca")]
struct Ca {}

/// Issue an identity file to a user. It contains a client certificate and its private key, and is passed to
/// clients with --identity.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "issue")]
struct Person {
    /// the user's name
    #[argh(option)]
    name: String,
    /// operator has full access, viewer is read-only, and app can use the store except its protected keys
    #[argh(option, arg_name = "operator|viewer|app")]
    role: Role,
    /// validity in days (default 365)
    #[argh(option, default = "365", from_str_fn(days))]
    days: u32,
    /// client URLs of the store that records the identity for `proa-key list` (default: $ETCDCTL_ENDPOINTS,
    /// or the local member on a machine)
    #[argh(option)]
    endpoints: Option<String>,
}

/// List the known identities. These are the ones that were issued on a machine, have connected, or are
/// revoked.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "list")]
struct List {
    /// client URLs of the store (default: $ETCDCTL_ENDPOINTS or http://127.0.0.1:2379)
    #[argh(option)]
    endpoints: Option<String>,
    /// identity file for an authenticated cluster (default: $PROA_IDENTITY or ~/.config/proa/identity)
    #[argh(option)]
    identity: Option<String>,
    /// print a JSON array
    #[argh(switch)]
    json: bool,
}

/// A file for no day would open nothing.
pub(crate) fn days(word: &str) -> Result<u32, String> {
    let days = word.parse().ok().filter(|days| *days > 0);
    days.ok_or_else(|| "expected a whole number of days, at least 1".to_owned())
}

/// Revoke all identities issued to a user so far. Operators can read the cluster key, so also rotate the
/// key after revoking an untrusted operator.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "revoke")]
struct ShutOut {
    /// client URLs of the store (default: $ETCDCTL_ENDPOINTS or http://127.0.0.1:2379)
    #[argh(option)]
    endpoints: Option<String>,
    /// identity file for an authenticated cluster (default: $PROA_IDENTITY or ~/.config/proa/identity)
    #[argh(option)]
    identity: Option<String>,
    /// the user's name
    #[argh(positional)]
    name: String,
}

/// Set this machine's cluster key from standard input. The format is KEY[,KEY...][,open]: additional keys
/// are also trusted, and open also accepts clients that have no key.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "set")]
struct Use {}

/// Show which cluster keys this machine trusts. Keys are identified by their cluster names and never
/// printed.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "status")]
struct Status {
    /// print a JSON object
    #[argh(switch)]
    json: bool,
}

fn usage() -> Usage {
    let aliases = &[("new", "generate"), ("person", "issue"), ("shut-out", "revoke"), ("use", "set")];
    Usage { aliases, ..proa_base::usage::of::<Key>(APPLET.name) }.with_examples(&[
        "proa-key generate > key.txt",
        "proa-key issue --name anna --role viewer --days 90 > anna.key",
        "proa-key list",
        "proa-key revoke anna",
        "proa-key set < key.txt",
        "proa-key status",
        "proa-key ca > ca.pem",
    ])
}

fn main(args: Vec<String>) -> ExitCode {
    proa_base::cli::end_with_reader();
    let words = flags::normalise(&args, &["json"]);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let words = if words.is_empty() { vec!["--help"] } else { words };
    let asked = match Key::from_args(&[APPLET.name], &words) {
        Ok(asked) => asked,
        Err(exit) => return crate::start::early(&APPLET, &args, &exit),
    };
    match run(&asked.command) {
        Ok(text) => {
            if matches!(asked.command, Command::New(_) | Command::Person(_))
                && let Err(error) = keep_to_the_owner()
            {
                eprintln!(
                    "{}: cannot restrict the permissions of the output file, so other users may be \
                     able to read it: {error}",
                    APPLET.name
                );
            }
            print!("{text}");
            ExitCode::SUCCESS
        }
        Err(error) => proa_base::cli::fail(APPLET.name, &*error),
    }
}

/// What is redirected into a new file is nobody else's, whatever the shell's umask.
pub(crate) fn keep_to_the_owner() -> io::Result<()> {
    let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let metadata = file.metadata()?;
    match metadata.is_file() && metadata.len() == 0 {
        true => file.set_permissions(Permissions::from_mode(0o600)),
        false => Ok(()),
    }
}

fn run(command: &Command) -> Result<String, Box<dyn std::error::Error>> {
    match command {
        Command::New(New {}) => Ok(ClusterKey::from_random(random()?).reveal() + "\n"),
        Command::Ca(Ca {}) => Ok(authority()?.pem()),
        Command::Person(asked) => issue(asked),
        Command::List(List { endpoints, identity, json }) => {
            Ok(Store::of_user(endpoints.clone(), identity.clone())?.list(*json)?)
        }
        Command::ShutOut(ShutOut { endpoints, identity, name }) => {
            check_name(name)?;
            Ok(Store::of_user(endpoints.clone(), identity.clone())?.revoke(name, now_unix_s()?)?)
        }
        Command::Use(Use {}) => {
            let mut given = Vec::new();
            io::stdin().read_to_end(&mut given)?;
            go_by(&text::decode(&given)?)
        }
        Command::Status(Status { json }) => {
            let keys = Pass::of_machine()?.map(|pass| read_keys(pass.file())).transpose()?;
            let open_ports = if keys.is_some() { open_ports() } else { Vec::new() };
            open_ports.iter().for_each(|warning| warn(warning));
            Ok(match (keys, json) {
                (keys, true) => format!("{}\n", as_json(keys.as_ref(), &open_ports)),
                (None, false) => "authentication is disabled: this machine has no cluster key\n".to_owned(),
                (Some(keys), false) => format!("{}\n", keys.names()),
            })
        }
    }
}

/// The names of the clusters whose keys are believed, this machine's own first, and whether
/// machines without a key are, too.
fn as_json(keys: Option<&Keys>, open_ports: &[String]) -> serde_json::Value {
    let clusters: Vec<String> = keys.into_iter().flat_map(Keys::all).map(ClusterKey::cluster).collect();
    let is_open = keys.is_none_or(|keys| keys.takes_open) || !open_ports.is_empty();
    serde_json::json!({"clusters": clusters, "open": is_open})
}

/// The store's ports that the key does not protect, by the settings that the machine starts it with.
#[cfg(feature = "machine")]
fn open_ports() -> Vec<String> {
    let settled = settle_here(&[], crate::etcd::FILE.as_ref());
    settled.map(|settled| unauthenticated_ports(&settled.settings)).unwrap_or_default()
}

/// The client-only build has no store.
#[cfg(not(feature = "machine"))]
fn open_ports() -> Vec<String> {
    Vec::new()
}

fn warn(warning: &str) {
    eprintln!("{}: warning: {warning}", APPLET.name);
}

fn issue(asked: &Person) -> Result<String, Box<dyn std::error::Error>> {
    let Person { name, role, days, endpoints } = asked;
    check_name(name).map_err(|error| format!("--name: {error}"))?;
    if role.has_projects() {
        return Err(format!("a {role} has projects; issue it with proactl identity issue").into());
    }
    let made_unix_s = now_unix_s()?;
    let until_unix_s = made_unix_s + u64::from(*days) * 86_400;
    let authority = authority()?;
    let person =
        proa_key::Person { name: name.clone(), role: *role, made_unix_s, until_unix_s, random: random()? };
    if let Err(error) = inventory::record_issued(endpoints.clone(), &person.record()) {
        warn(&format!(
            "the identity is valid, but `proa-key list` shows it only after its first use: {error}"
        ));
    }
    Ok(authority.person(&person).pem)
}

fn go_by(text: &str) -> Result<String, Box<dyn std::error::Error>> {
    let keys: Keys = text.parse()?;
    let path = machine::key_file();
    // One that cannot be used has closed the store to everybody, and is replaced.
    let before = read_keys(&path).ok();
    // The disks accept the new keys first. proad removes the old ones afterwards.
    #[cfg(feature = "machine")]
    proa_boot::encryption::enroll(&keys.including(before.as_ref()))?;
    file::replace_secret(&path, keys.render().as_bytes())
        .map_err(|error| format!("cannot write {}; the key is unchanged: {error}", path.display()))?;
    // What was started without a key, or tells others how it is reached, has to start anew.
    if before.is_none_or(|before| before.takes_open != keys.takes_open) && is_machine() {
        eprintln!(
            "proa-key: restarting {}; this may wait until the store's members have reconnected",
            DAEMONS.join(", ")
        );
        let restarted = process::Command::new("systemctl").arg("try-restart").args(DAEMONS).status();
        if !restarted.is_ok_and(|status| status.success()) {
            eprintln!("proa-key: the restart failed; restart them with systemctl to apply the key");
        }
    }
    // Whoever gives the next machine its key then finds that this one shows the new one.
    thread::sleep(STALE_FOR);
    if keys.takes_open {
        warn(
            "this machine still accepts clients without a key; once all have the key, repeat this without `open`",
        );
    }
    Ok(format!("{}\n", keys.names()))
}

/// The time, which others judge by: they shut out whose file was made until then.
fn now_unix_s() -> Result<u64, String> {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    match now_s < EARLIEST_UNIX_S {
        true => Err(format!("this computer's clock is wrong ({}); set it and try again", utc(now_s))),
        false => Ok(now_s),
    }
}

/// That of this machine's cluster.
fn authority() -> Result<Authority, TlsError> {
    Ok(Authority::new(&read_keys(&machine::key_file())?.own))
}
