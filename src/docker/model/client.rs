//! Decisions of a `docker` process that has the API service run its command.
//!
//! Docker's client only talks to a socket, so its user, sandbox and container do not affect the
//! containers that it starts, while its environment and files remain its own.

use crate::{options, tables};

/// The machine's API socket, by the path at which containers usually mount it first.
pub const SOCKETS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];

/// The socket that `-H` or `DOCKER_HOST` selects; `None` for the machine's own.
///
/// # Errors
/// Any other kind of daemon address: the command must not act on this machine instead.
pub fn socket<'a>(host: &'a str, context: &str) -> Result<Option<&'a str>, String> {
    if !["", "default"].contains(&context) {
        return Err(format!("cannot use the context {context:?}: only the default context exists"));
    }
    match host.strip_prefix("unix://") {
        Some(path) => Ok(Some(path).filter(|path| !path.is_empty() && !SOCKETS.contains(path))),
        None if host.is_empty() || is_own_tcp_port(host) => Ok(None),
        None => Err(format!(
            "cannot connect to {host:?}: -H and DOCKER_HOST support only unix://PATH and this machine's TCP port"
        )),
    }
}

/// Whether this is one of Docker's standard ports on this machine. Any other port may be a tunnel.
fn is_own_tcp_port(host: &str) -> bool {
    let parts = host.trim_start_matches("tcp://").rsplit_once(':');
    matches!(parts, Some(("" | "localhost" | "127.0.0.1" | "0.0.0.0" | "[::1]", "2375" | "2376" | "4243")))
}

/// Whether a process has restrictions that PID 1 does not have, by their `/proc/PID/status`.
pub fn is_restricted(own: &str, init: &str) -> bool {
    let fields = ["Uid:", "Gid:", "CapEff:", "CapBnd:", "NoNewPrivs:", "Seccomp"];
    let is_relevant = |line: &&str| fields.iter().any(|field| line.starts_with(field));
    own.lines().filter(is_relevant).ne(init.lines().filter(is_relevant))
}

/// Whether a variable describes the client's own surroundings, and would mislead podman.
pub fn is_local_variable(name: &str) -> bool {
    ["HOME", "PATH", "TMPDIR", "BASH_ENV", "CONTAINER_HOST", "SSL_CERT_DIR", "SSL_CERT_FILE"].contains(&name)
        || ["XDG_", "LD_", "LISTEN_", "DBUS_"].iter().any(|prefix| name.starts_with(prefix))
}

/// Rewrites the options of `run`, `create` or `exec`; `None` for any other command.
fn map_options(words: &[String], change: impl FnMut(&mut options::Opt)) -> Option<Vec<String>> {
    let (command, rest) = words.split_first()?;
    let table = match command.as_str() {
        "run" | "create" => tables::RUN,
        "exec" => tables::EXEC,
        _ => return None,
    };
    let (mut options, rest) = table.parse(rest).ok()?;
    options.iter_mut().for_each(change);
    Some(options::join(command, &options, rest))
}

/// Adds the value to `-e NAME` for the variables that are not forwarded. All other values stay out of
/// the command line, which every user can read.
pub fn expand_local_variables(words: &[String], lookup: impl Fn(&str) -> Option<String>) -> Vec<String> {
    let expanded = map_options(words, |option| {
        if option.name == "env"
            && let Some(name) = option.value.as_mut().filter(|name| is_local_variable(name))
            && let Some(value) = lookup(name)
        {
            *name = format!("{name}={value}");
        }
    });
    expanded.unwrap_or_else(|| words.to_vec())
}

/// Whether a command copies files or archives from or to the client.
pub fn transfers_files(command: &str) -> bool {
    ["build", "cp", "export", "import", "load", "save"].contains(&command)
}

/// Replaces each path that Docker's client opens itself. Sources of bind mounts are paths of the machine.
pub fn map_paths(words: &[String], replace: impl Fn(&str) -> String) -> Vec<String> {
    let Some(command) = words.first().map(String::as_str).filter(|command| transfers_files(command)) else {
        let mapped = map_options(words, |option| {
            if ["authfile", "cidfile", "env-file", "label-file"].contains(&option.name.as_str()) {
                option.value = option.value.as_deref().map(&replace);
            }
        });
        return mapped.unwrap_or_else(|| words.to_vec());
    };
    let (path_options, switches, mut path_arguments): (&[&str], &[&str], usize) = match command {
        "build" => (&["f", "file", "iidfile"], tables::BUILD_SWITCHES, 1),
        "cp" => (&[], &["a", "archive", "overwrite"], 2),
        "import" => (&[], &["q", "quiet"], 1),
        _ => (&["i", "input", "o", "output"], &["q", "quiet", "m", "compress"], 0),
    };
    // Not standard input, a URL or CONTAINER:PATH.
    let is_path = |word: &str| {
        word.starts_with(['/', '.'])
            || !(word == "-" || word.contains(':') || word.starts_with("github.com/"))
    };
    let map =
        |applies: bool, word: &str| if applies && is_path(word) { replace(word) } else { word.to_owned() };
    let has_path = |flag: &str| path_options.contains(&flag.trim_start_matches('-'));
    let mut mapped = vec![command.to_owned()];
    let mut rest = words[1..].iter();
    while let Some(word) = rest.next() {
        if word == "-" || !word.starts_with('-') {
            mapped.push(map(path_arguments > 0, word));
            path_arguments = path_arguments.saturating_sub(1);
        } else if let Some((flag, value)) = word.split_once('=') {
            mapped.push(format!("{flag}={}", map(has_path(flag), value)));
        } else {
            mapped.push(word.clone());
            if word != "--" && !switches.contains(&word.trim_start_matches('-')) {
                mapped.extend(rest.next().map(|value| map(has_path(word), value)));
            }
        }
    }
    mapped
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::words;

    #[test]
    fn another_daemon_is_never_this_machine() {
        assert_eq!(socket("", "default"), Ok(None));
        assert_eq!(socket("tcp://127.0.0.1:2375", ""), Ok(None));
        assert_eq!(socket("unix:///run/docker.sock", ""), Ok(None));
        assert_eq!(socket("unix:///tmp/docker.sock", ""), Ok(Some("/tmp/docker.sock")));
        for (host, context) in [("other", ""), ("tcp://127.0.0.1:9999", ""), ("ssh://a", ""), ("", "prod")] {
            assert!(socket(host, context).is_err(), "{host} {context}");
        }
    }

    #[test]
    fn only_the_clients_paths_are_mapped() {
        #[rustfmt::skip]
        let cases = [
            ("run --env-file a -v /b:/b img --env-file c", "run --env-file=<a> --volume=/b:/b img --env-file c"),
            ("build --pull . -t web -f=a",                 "build --pull <.> -t web -f=<a>"),
            ("build -t web https://example.com/a.git",     "build -t web https://example.com/a.git"),
            ("cp -a web:/a b",                             "cp -a web:/a <b>"),
            ("import - web",                               "import - web"),
            ("save web -o a.tar",                          "save web -o <a.tar>"),
            ("rm -f web",                                  "rm -f web"),
        ];
        for (line, want) in cases {
            assert_eq!(map_paths(&words(line), |path| format!("<{path}>")).join(" "), want);
        }
    }

    #[test]
    fn secrets_stay_out_of_the_command_line() {
        let got = expand_local_variables(&words("run -e HOME -e PASSWORD img"), |_| Some("x".into()));
        assert_eq!(got.join(" "), "run --env=HOME=x --env=PASSWORD img");
    }
}
