//! Finds the settings that give control of a cluster to unauthenticated clients, and decides whether a machine
//! may use them. Each daemon checks its own listeners when it starts; the commands that write parameters check
//! all of them earlier. Computers that are not Proa machines are exempt.

use std::net::IpAddr;

use crate::cmdline::{self, Word};
use crate::safe_defaults::{self, SafeDefault};
use crate::settings::checks::{FALSE, TRUE};
use crate::settings::list;
use crate::{copied, machine, url};

/// The kernel parameter that allows unauthenticated access.
pub const PARAMETER: &str = "proa.open";
/// The console's warning on a machine without a cluster key.
pub const NO_KEY: &str = "authentication is disabled: anyone who can reach this machine's store has root access, so \
    a new machine serves other hosts only with proa.open; create a key with `proa-key generate`";

/// The listeners besides the store's that only a cluster key protects.
const LISTENERS: [&str; 3] = ["fleet.listen", "update.fleetlock-listen", "omaha.api-listen"];
/// The store's settings that replace the cluster key on a port.
const CERTIFICATE_SETTINGS: [&str; 3] = ["cert-file", "trusted-ca-file", "auto-tls"];
const RISK: &str = "so anybody who reaches it can become root on every machine";

/// The store's settings by name: `None` for one that has its default.
pub type StoreSettings<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The reason why a machine may have unauthenticated ports, if there is one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// `proa.open`, or `proactl auth disable`.
    Chosen,
    /// A release without this check has installed the machine.
    Inherited,
    /// There is none.
    Denied,
}

impl Permission {
    /// The permission of a machine with these parameters, which has `self` if they do not decide.
    #[must_use]
    pub fn with(self, words: &[Word]) -> Self {
        match cmdline::last(words, PARAMETER) {
            Some(value) if TRUE.contains(&value) => Self::Chosen,
            Some(value) if FALSE.contains(&value) => Self::Denied,
            Some(_) | None => self,
        }
    }

    /// This machine's permission, apart from its parameters.
    pub fn stored() -> Self {
        let key_file = machine::key_file();
        if key_file.with_extension("disabled").exists() && !key_file.exists() {
            Self::Chosen
        } else if safe_defaults::applies(SafeDefault::Authentication) {
            Self::Denied
        } else {
            Self::Inherited
        }
    }

    /// This computer's permission.
    pub fn current() -> Self {
        if !copied::is_machine() {
            return Self::Chosen;
        }
        Self::stored().with(&cmdline::parse(&std::fs::read_to_string("/proc/cmdline").unwrap_or_default()))
    }

    /// Refuses unauthenticated ports, unless they are permitted.
    ///
    /// # Errors
    /// The first of `exposures`, with the parameter that allows it.
    pub fn check(self, exposures: &[String]) -> Result<(), String> {
        match exposures.first().filter(|_| self == Self::Denied) {
            Some(exposure) => Err(format!("{exposure}. To allow this, set the kernel parameter {PARAMETER}")),
            None => Ok(()),
        }
    }
}

/// Checks a change of the parameters on a machine with the permission `stored`. The ports that are unauthenticated
/// already do not prevent another change, unless that withdraws their permission.
///
/// # Errors
/// As [`Permission::check`].
pub fn check_change(old: &[Word], new: &[Word], has_key: bool, stored: Permission) -> Result<(), String> {
    let (before, after) = (stored.with(old), stored.with(new));
    if after == Permission::Chosen {
        return Ok(());
    }
    let (known, mut exposures) = (of_parameters(old, has_key), of_parameters(new, has_key));
    if after == before || after == Permission::Inherited {
        exposures.retain(|it| !known.contains(it));
    }
    Permission::Denied.check(&exposures)
}

/// A message for each port that these kernel parameters leave unauthenticated.
pub fn of_parameters(words: &[Word], has_key: bool) -> Vec<String> {
    let store = |name: &str| cmdline::last(words, &format!("etcd.{name}")).map(str::to_owned);
    let others = LISTENERS.iter().filter_map(|name| of_listener(name, cmdline::last(words, name)?, has_key));
    of_store(&store, "etcd.", has_key).into_iter().chain(others).collect()
}

/// The message for a setting whose value is `HOST:PORT`, if other hosts reach it unauthenticated.
pub fn of_listener(name: &str, address: &str, has_key: bool) -> Option<String> {
    let (host, _) = address.rsplit_once(':').filter(|_| !has_key)?;
    (!is_loopback(host.trim_matches(['[', ']']))).then(|| {
        format!(
            "{name}={address} is unauthenticated: there is no cluster key, so anybody who reaches it can control \
             the cluster; add a cluster key, or listen on 127.0.0.1"
        )
    })
}

/// Checks a listener of a daemon that runs on this computer.
///
/// # Errors
/// As [`Permission::check`].
pub fn check_listener(name: &str, address: &str, has_key: bool) -> Result<(), String> {
    Permission::current().check(of_listener(name, address, has_key).as_slice())
}

/// The setting that replaces the cluster key on the store's port whose settings start with `prefix`.
pub fn replaces_key(settings: StoreSettings<'_>, prefix: &str) -> Option<&'static str> {
    CERTIFICATE_SETTINGS.into_iter().find(|name| is_set(settings, &format!("{prefix}{name}")))
}

/// A message for each unauthenticated port of the store. `spelling` precedes the names of settings in it.
///
/// With a key, a plaintext listener counts even on loopback: it would lift the limits of containers.
pub fn of_store(settings: StoreSettings<'_>, spelling: &str, has_key: bool) -> Vec<String> {
    let is_lan = settings("discovery").is_some_and(|it| it.starts_with("lan://"));
    let of_port = |(kind, prefix): (&str, &str)| {
        let (urls, has_ca) =
            (urls(settings, kind, is_lan), is_set(settings, &format!("{prefix}trusted-ca-file")));
        let is_plain = |text: &&String| !text.starts_with("https:") && !text.starts_with("unixs:");
        let require = format!("set {spelling}{prefix}trusted-ca-file and {spelling}{prefix}client-cert-auth");
        let (why, remedy) = if has_key {
            let name = format!("{spelling}{prefix}{}", replaces_key(settings, prefix)?);
            let (why, remedy) = match urls.iter().find(is_plain) {
                Some(url) => (format!("{url} does not use TLS"), "use https:// URLs only".to_owned()),
                None if has_ca => return None,
                None => ("no client certificate is required".to_owned(), require),
            };
            (
                format!("{name} replaces the cluster key there and {why}"),
                format!("{remedy}, or remove {name}"),
            )
        } else {
            // Discovery trusts the hosts that answer it, wherever this member listens.
            let is_exposed = |text: &&String| is_remote(text) || is_lan && kind == "peer";
            let url = urls.iter().filter(is_exposed).find(|it| is_plain(it) || !has_ca)?;
            let why = format!("there is no cluster key and {url} requires no client certificate");
            (why, format!("add a cluster key, or use https:// URLs and {require}"))
        };
        Some(format!("the {kind} port is unauthenticated: {why}, {RISK}; {remedy}"))
    };
    [("client", ""), ("peer", "peer-")].into_iter().filter_map(of_port).collect()
}

/// The listen URLs of the `client` or the `peer` port. LAN discovery changes their defaults.
fn urls(settings: StoreSettings<'_>, kind: &str, is_lan: bool) -> Vec<String> {
    let (given, is_peer) = (settings(&format!("listen-{kind}-urls")), kind == "peer");
    let has_tls = is_set(settings, "cert-file") || is_set(settings, "auto-tls");
    let mut urls = list(given.as_deref().unwrap_or_default());
    if urls.is_empty() {
        let host = if is_lan && given.is_none() && (is_peer || !has_tls) { "0.0.0.0" } else { "localhost" };
        urls.push(format!("http://{host}:{}", if is_peer { 2380 } else { 2379 }));
    }
    urls.extend(settings("listen-client-http-urls").filter(|_| !is_peer).iter().flat_map(|it| list(it)));
    urls
}

fn is_set(settings: StoreSettings<'_>, name: &str) -> bool {
    settings(name).is_some_and(|value| !value.is_empty() && !FALSE.contains(&value.as_str()))
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|it| it.to_canonical().is_loopback())
}

/// Whether other hosts can reach a listen URL. In doubt they can.
fn is_remote(text: &str) -> bool {
    url::parse(text).map_or(true, |url| url.address.tcp().is_some_and(|it| !is_loopback(&it.host)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use cmdline::parse;

    const LAN: &str = "etcd.discovery=lan://a?size=3";
    const CLIENT_CA: &str =
        "etcd.listen-client-urls=https://0.0.0.0:2379 etcd.cert-file=c etcd.trusted-ca-file=a";
    const PEER_CA: &str =
        "etcd.listen-peer-urls=https://0.0.0.0:2380 etcd.peer-cert-file=c etcd.peer-trusted-ca-file=a";

    /// The unauthenticated ports without a key, and with one.
    fn ports(line: &str) -> [String; 2] {
        let name =
            |text: &String| text.trim_start_matches("the ").split([' ', '=']).next().map(str::to_owned);
        [false, true]
            .map(|key| Vec::from_iter(of_parameters(&parse(line), key).iter().filter_map(name)).join(" "))
    }

    #[test]
    fn every_way_to_an_unauthenticated_port_is_found() {
        let https = "etcd.listen-client-urls=https://0.0.0.0:2379";
        let local =
            "etcd.listen-client-urls=http://127.0.0.1:2379,unix://s etcd.listen-peer-urls=http://[::1]:2380";
        #[rustfmt::skip]
        let rows: [(&str, &[&str], [&str; 2]); 16] = [
            ("the defaults",          &[],                                                         ["", ""]),
            ("loopback",              &[local, "fleet.listen=localhost:1 omaha.api-listen=[::1]:1"], ["", ""]),
            ("only metrics",          &["etcd.listen-metrics-urls=http://0.0.0.0:1 fleet.listen="], ["", ""]),
            ("discovery",             &[LAN],                                                      ["client peer", ""]),
            ("discovery on loopback", &[LAN, local],                                               ["peer", ""]),
            ("a variable",            &["etcd.listen-peer-urls=http://$private_ipv4:2380"],        ["peer", ""]),
            ("fleetd",                &["fleet.listen=:49153"],                                    ["fleet.listen", ""]),
            ("FleetLock",             &["update.fleetlock-listen=node:1"],                         ["update.fleetlock-listen", ""]),
            ("omahad",                &["omaha.api-listen=[::]:1"],                                ["omaha.api-listen", ""]),
            ("own certificates",      &[LAN, CLIENT_CA, PEER_CA],                                  ["", ""]),
            ("only for clients",      &[LAN, CLIENT_CA],                                           ["peer", ""]),
            ("auto-tls",              &[https, "etcd.auto-tls"],                                   ["client", "client"]),
            ("auto-tls is off",       &["etcd.auto-tls=false"],                                    ["", ""]),
            ("no CA",                 &[https, "etcd.cert-file=c"],                                ["client", "client"]),
            ("another listener",      &[CLIENT_CA, "etcd.listen-client-http-urls=http://10.0.0.1:1"], ["client", "client"]),
            ("a local listener",      &[CLIENT_CA, "etcd.listen-client-http-urls=http://127.0.0.1:1"], ["", "client"]),
        ];
        for (name, parts, want) in rows {
            assert_eq!(ports(&parts.join(" ")), want, "{name}");
        }
    }

    #[test]
    fn a_change_opens_no_port_without_the_parameter() {
        use Permission::{Chosen, Denied, Inherited};
        #[rustfmt::skip]
        let rows = [
            ("a new port",          Denied,    "",               "PORT",                 false),
            ("with the parameter",  Denied,    "",               "PORT proa.open",       true),
            ("it is withdrawn",     Denied,    "PORT proa.open", "PORT",                 false),
            ("with its port",       Denied,    "PORT proa.open", "",                     true),
            ("another change",      Denied,    "PORT",           "PORT a=b",             true),
            ("after auth disable",  Chosen,    "",               "PORT",                 true),
            ("an inherited port",   Inherited, "PORT",           "PORT a=b",             true),
            ("a new one beside it", Inherited, "PORT",           "PORT omaha.api-listen=:1", false),
            ("it is revoked",       Inherited, "PORT",           "PORT proa.open=false", false),
        ];
        for (name, stored, old, new, want) in rows {
            let [old, new] = [old, new].map(|it| parse(&it.replace("PORT", "fleet.listen=0.0.0.0:1")));
            let result = check_change(&old, &new, false, stored);
            assert_eq!(result.is_ok(), want, "{name}");
            assert!(result.err().is_none_or(|it| it.ends_with("kernel parameter proa.open")), "{name}");
        }
    }
}
