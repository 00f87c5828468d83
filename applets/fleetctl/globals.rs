//! The global flags: their position on the command line, and their environment variables.

use argh::EarlyExit;

use super::args::{Fleetctl, stop};

/// Global flags with a value.
pub const GLOBAL: [&str; 12] = [
    "context",
    "endpoint",
    "identity",
    "ca-file",
    "cert-file",
    "key-file",
    "request-timeout",
    "tunnel",
    "ssh-username",
    "ssh-port",
    "ssh-timeout",
    "known-hosts-file",
];

/// The flags that select a Compose project. Only the long ones are moved, because `-f` also means `--follow`.
pub const PROJECT: [&str; 6] = ["f", "file", "p", "project-name", "profile", "env-file"];

/// Removes `--strict-host-key-checking[=BOOL]` and returns its value. argh has no switch that is on by default.
pub fn take_host_key_checking(args: &[String]) -> (Vec<String>, Option<&str>) {
    let (own, rest) = args.split_at(args.iter().take_while(|word| *word != "--").count());
    let (mut kept, mut found) = (Vec::new(), None);
    for word in own {
        match word.split_once('=').unwrap_or((word, "true")) {
            ("-strict-host-key-checking" | "--strict-host-key-checking", value) => found = Some(value),
            _ => kept.push(word.clone()),
        }
    }
    kept.extend_from_slice(rest);
    (kept, found)
}

/// Fills in the flags that are not set from the environment, and validates the values.
pub fn complete(
    args: &mut Fleetctl,
    host_key_checking: Option<&str>,
    env: &dyn Fn(&str) -> Option<String>,
) -> Result<(), EarlyExit> {
    let variable = |name: &str| env(name).filter(|value| !value.is_empty());
    if args.context.is_some() && (args.endpoint.is_some() || args.tunnel.is_some()) {
        return Err(stop("--context selects the endpoints; omit --endpoint and --tunnel".into()));
    }
    for (value, name) in [
        (&mut args.endpoint, "FLEETCTL_ENDPOINT"),
        (&mut args.ca_file, "FLEETCTL_CA_FILE"),
        (&mut args.cert_file, "FLEETCTL_CERT_FILE"),
        (&mut args.key_file, "FLEETCTL_KEY_FILE"),
        (&mut args.tunnel, "FLEETCTL_TUNNEL"),
        (&mut args.ssh_username, "FLEETCTL_SSH_USERNAME"),
        (&mut args.known_hosts_file, "FLEETCTL_KNOWN_HOSTS_FILE"),
    ] {
        *value = value.take().or_else(|| variable(name));
    }
    for (value, flag, name) in [
        (&mut args.request_timeout, "--request-timeout", "FLEETCTL_REQUEST_TIMEOUT"),
        (&mut args.ssh_timeout, "--ssh-timeout", "FLEETCTL_SSH_TIMEOUT"),
    ] {
        let given =
            value.map(|seconds| (flag, seconds.to_string())).or_else(|| Some((name, variable(name)?)));
        let Some((spelling, text)) = given else { continue };
        let seconds = text.parse().ok().filter(|seconds| (0.1..=3600.0).contains(seconds));
        *value =
            Some(seconds.ok_or_else(|| refuse(spelling, &text, "a number of seconds from 0.1 to 3600"))?);
    }
    let (spelling, text) = match (host_key_checking, "FLEETCTL_STRICT_HOST_KEY_CHECKING") {
        (Some(text), _) => ("--strict-host-key-checking", Some(text.to_owned())),
        (None, name) => (name, variable(name)),
    };
    args.strict_host_key_checking = match text.map(|text| text.to_lowercase()).as_deref() {
        None | Some("true" | "t" | "1") => true,
        Some("false" | "f" | "0") => false,
        Some(text) => return Err(refuse(spelling, text, "true or false")),
    };
    Ok(())
}

fn refuse(spelling: &str, value: &str, expected: &str) -> EarlyExit {
    stop(format!("{spelling}: bad value {value:?}: expected {expected}"))
}

/// The first argument that is neither a flag nor the value of a global flag.
pub fn command_word<'a>(words: &[&'a str]) -> Option<&'a str> {
    match words {
        [flag, _, rest @ ..]
            if flag.starts_with('-')
                && GLOBAL
                    .iter()
                    .chain(&PROJECT)
                    .chain(&["progress", "ansi"])
                    .any(|name| *name == flag.trim_start_matches('-')) =>
        {
            command_word(rest)
        }
        [flag, rest @ ..] if flag.starts_with('-') => command_word(rest),
        words => words.first().copied(),
    }
}

/// The original takes global flags on either side of the command; argh wants them before it.
pub fn with_globals_first(words: &[String]) -> Vec<String> {
    let mut first = Vec::new();
    let mut rest = Vec::new();
    // These commands have the project's flags themselves, and the order of their files counts.
    let command = command_word(&Vec::from_iter(words.iter().map(String::as_str)));
    let is_own = |name| {
        matches!(command, Some("up" | "verify" | "config")) || (command == Some("down") && name != "profile")
    };
    let mut words = words.iter();
    while let Some(word) = words.next() {
        match word.strip_prefix("--") {
            Some("") => {
                rest.push(word.clone());
                rest.extend(words.by_ref().cloned());
            }
            Some(name) if GLOBAL.contains(&name) || (PROJECT.contains(&name) && !is_own(name)) => {
                first.push(word.clone());
                first.extend(words.next().cloned());
            }
            Some("version") => first.push(word.clone()),
            Some(_) | None => rest.push(word.clone()),
        }
    }
    first.extend(rest);
    first
}

/// Separates Compose's joined short flags, up to a `--`. Any other word with one dash is a long flag, as in Go.
pub fn split_short_flags(words: &[String]) -> Vec<String> {
    let (own, rest) = words.split_at(words.iter().take_while(|word| *word != "--").count());
    let split = |word: &String| match word.as_str() {
        "-aq" | "-qa" | "-ft" | "-tf" => word.chars().skip(1).map(|it| format!("-{it}")).collect(),
        _ => match word.strip_prefix("-n").filter(|it| it.parse::<u32>().is_ok()) {
            Some(count) => vec!["-n".into(), count.into()],
            None => vec![word.clone()],
        },
    };
    own.iter().flat_map(split).chain(rest.iter().cloned()).collect()
}
