//! Command lines for the platform's `ssh` client.

use std::{net::Ipv6Addr, path::PathBuf, process::Command};

use crate::fleetctl::args::Fleetctl;

const DEFAULT_USER: &str = "core";
const DEFAULT_TIMEOUT_S: f64 = 10.0;
/// The known hosts of CoreOS fleetctl, relative to the home directory.
const LEGACY_KNOWN_HOSTS: &str = ".fleetctl/known_hosts";

/// An SSH server. Its name has no character that ssh or a shell would interpret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    pub name: String,
    /// `None` leaves the port to the user's SSH configuration.
    pub port: Option<u16>,
}

impl Host {
    /// Parses `HOST`, `HOST:PORT` or `[IPV6]:PORT`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let bad = || format!("bad SSH host {text:?}: expected HOST or HOST:PORT");
        let (name, port) = match text.rsplit_once(':') {
            Some((name, port)) if name.ends_with(']') || !name.contains(':') => {
                (name, Some(port.parse().ok().filter(|port| *port != 0).ok_or_else(bad)?))
            }
            Some(_) | None => (text, None),
        };
        let name = name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name);
        let is_name = name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-._".contains(letter));
        (is_name || name.parse::<Ipv6Addr>().is_ok())
            .then(|| Self { name: name.to_owned(), port })
            .ok_or_else(bad)
    }
}

/// The SSH settings of one fleetctl command.
pub struct Client {
    options: Vec<String>,
    /// The value of `--tunnel`.
    pub tunnel: Option<Host>,
}

impl Client {
    pub fn new(args: &Fleetctl) -> Result<Self, String> {
        let timeout_s = args.ssh_timeout.unwrap_or(DEFAULT_TIMEOUT_S).ceil();
        let user = args.ssh_username.as_deref().unwrap_or(DEFAULT_USER);
        let mut options = vec!["-l".to_owned(), user.to_owned(), format!("-oConnectTimeout={timeout_s}")];
        let legacy = std::env::var_os("HOME").map(|home| PathBuf::from(home).join(LEGACY_KNOWN_HOSTS));
        if !args.strict_host_key_checking {
            let unchecked =
                ["-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null", "-oLogLevel=ERROR"];
            options.extend(unchecked.map(str::to_owned));
        } else if let Some(file) = &args.known_hosts_file {
            options.push(format!("-oUserKnownHostsFile={}", quote(file)));
        } else if let Some(file) = legacy.filter(|file| file.exists()) {
            options
                .push(format!("-oUserKnownHostsFile=~/.ssh/known_hosts {}", quote(&file.to_string_lossy())));
        }
        let tunnel = args.tunnel.as_deref().filter(|text| !text.is_empty()).map(Host::parse).transpose();
        Ok(Self { options, tunnel: tunnel.map_err(|error| format!("--tunnel: {error}"))? })
    }

    /// An `ssh` command up to and including the destination.
    pub fn command(&self, host: &Host, flags: &[String]) -> Command {
        let mut command = Command::new("ssh");
        command.args(&self.options).args(flags).args(host.port.map(|port| format!("-p{port}")));
        command.args(["--", &host.name]);
        command
    }

    /// The option that connects through the tunnel's host. `-J` would not apply our options to that host.
    pub fn jump(&self) -> Option<String> {
        let command = self.command(self.tunnel.as_ref()?, &[]);
        let words: Vec<String> = command.get_args().map(|word| quote(&word.to_string_lossy())).collect();
        Some(format!("-oProxyCommand=ssh -W '[%h]:%p' {}", words.join(" ")))
    }
}

/// Quotes a word for an SSH option or for the shell of a `ProxyCommand`. Both expand `%` tokens first.
fn quote(word: &str) -> String {
    format!("'{}'", word.replace('%', "%%").replace('\'', "'\"'\"'").replace('\\', r"'\\'"))
}

/// The message for an `ssh` that did not start.
pub fn not_started(error: std::io::Error) -> String {
    format!("cannot run ssh: {error}; install the OpenSSH client")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_a_name_or_an_address_and_nothing_else() {
        for (text, name, port) in [
            ("core-01.example", "core-01.example", None),
            ("127.0.0.1:2222", "127.0.0.1", Some(2222)),
            ("fd00::1", "fd00::1", None),
            ("[fd00::1]", "fd00::1", None),
            ("[fd00::1]:22", "fd00::1", Some(22)),
        ] {
            assert_eq!(Host::parse(text), Ok(Host { name: name.to_owned(), port }));
        }
        for text in ["", "-v", "a b", "a'b", "a:0", "a:ssh", "a:1:2", "http://a"] {
            assert!(Host::parse(text).is_err(), "{text}");
        }
    }
}
