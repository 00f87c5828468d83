//! omahad's settings.

use std::{net::IpAddr, path::PathBuf, time::Duration};

use ipnet::IpNet;
use proa_base::settings::{BadSetting, Program, Settings, checks, list, setting};
use proa_transport::tls::{Pass, TlsError, TlsFiles};

/// All that omahad can be told.
pub const PROGRAM: Program = Program {
    name: "omahad",
    cmdline: "omaha",
    env: "OMAHA",
    settings: &[
        setting("listen", "0.0.0.0:8000", "address to listen on for machines, HOST:PORT", address),
        setting(
            "api-listen",
            "127.0.0.1:8001",
            "address of the API for omahactl, HOST:PORT; it requires authentication only if the \
             store does",
            address,
        ),
        setting(
            "cert-file",
            "",
            "server certificate file, including its chain; if empty, the server uses plain HTTP",
            checks::any,
        ),
        setting("key-file", "", "private key file for cert-file", checks::any),
        setting("packages", "/var/lib/omaha/packages", "directory for payload files", checks::absolute),
        setting(
            "public-url",
            "",
            "URL at which machines reach this server (default: derived from the request and its \
             X-Forwarded headers)",
            url,
        ),
        setting("endpoints", "http://127.0.0.1:2379", "comma-separated client URLs of the store", some),
        setting("etcd-cafile", "", "CA bundle used to verify the members' certificates", checks::any),
        setting(
            "etcd-certfile",
            "",
            "client certificate file for the store, including its chain",
            checks::any,
        ),
        setting("etcd-keyfile", "", "private key file for etcd-certfile", checks::any),
        setting("prefix", "/proa/omaha/", "key prefix of the server's records in the store", prefix),
        setting("fleet-prefix", "/proa/fleet/", "has no effect", prefix),
        setting(
            "trusted-networks",
            "",
            "comma-separated addresses or CIDR ranges whose unauthenticated clients take part in rollouts",
            |value| networks(value).map(drop),
        ),
        setting("request-timeout", "5s", "timeout for requests to the store", checks::duration),
        setting("log-level", "info", "log level: debug, info, warn or error", level),
    ],
};

fn when(is_right: bool, right: &str) -> Result<(), String> {
    is_right.then_some(()).ok_or_else(|| right.to_owned())
}

fn address(value: &str) -> Result<(), String> {
    let parts = value.rsplit_once(':');
    let is_right = parts.is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    when(is_right, "expected HOST:PORT")
}

fn url(value: &str) -> Result<(), String> {
    let is_url = value.starts_with("http://") || value.starts_with("https://");
    when(value.is_empty() || is_url, "expected http://HOST:PORT")
}

fn networks(value: &str) -> Result<Vec<IpNet>, String> {
    let parse = |item: &String| {
        let network = item.parse().or_else(|_| item.parse::<IpAddr>().map(IpNet::from));
        network.map_err(|_| format!("expected an address or a range such as 10.0.0.0/24, not {item:?}"))
    };
    list(value).iter().map(parse).collect()
}

fn some(value: &str) -> Result<(), String> {
    when(value.split(',').any(|item| !item.trim().is_empty()), "specify at least one URL")
}

fn prefix(value: &str) -> Result<(), String> {
    when(value.starts_with('/') && value.ends_with('/'), "expected a prefix that begins and ends with /")
}

fn level(value: &str) -> Result<(), String> {
    when(matches!(value, "debug" | "info" | "warn" | "error"), "expected debug, info, warn or error")
}

/// omahad's settings as values.
#[derive(Clone, Debug)]
pub struct Config {
    /// Where machines ask.
    pub listen: String,
    /// Where omahactl asks.
    pub api_listen: String,
    /// The certificate, with its chain, and the key that TLS is spoken with.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// The folder of the payloads.
    pub packages: PathBuf,
    /// Whether packages that are not in that directory can be fetched from other machines.
    pub is_replicated: bool,
    /// How machines reach this server, without a slash at the end.
    pub public_url: Option<String>,
    /// Members of the store.
    pub endpoints: Vec<String>,
    /// Whom to trust and what to show where TLS is spoken with them.
    pub tls: Option<TlsFiles>,
    /// Prefix of every key.
    pub prefix: String,
    /// Clients that take part in rollouts without authentication.
    pub trusted_networks: Vec<IpNet>,
    /// How long one request to the store may take.
    pub request_timeout: Duration,
    /// What is logged.
    pub log_level: String,
}

/// Why omahad cannot start with what it was told.
#[derive(Debug, thiserror::Error)]
pub enum BadConfig {
    /// A setting is wrong.
    #[error(transparent)]
    Setting(#[from] BadSetting),
    /// The cluster's key cannot be used.
    #[error(transparent)]
    Key(#[from] TlsError),
    /// A certificate without its key, or the other way round.
    #[error("{0} and {1} must be specified together")]
    NoPair(&'static str, &'static str),
}

impl Config {
    /// Settles the settings from `args` and the surroundings.
    ///
    /// # Errors
    /// [`BadConfig`], with the spelling that the user wrote.
    pub fn load(args: &[String]) -> Result<Self, BadConfig> {
        let settings = PROGRAM.settle_here(args, &[])?;
        let public_url = settings.get("public-url").trim_end_matches('/').to_owned();
        Ok(Self {
            listen: settings.get("listen").to_owned(),
            api_listen: settings.get("api-listen").to_owned(),
            identity: identity(&settings, "cert-file", "key-file")?,
            packages: settings.get("packages").into(),
            is_replicated: false,
            public_url: Some(public_url).filter(|url| !url.is_empty()),
            endpoints: settings.list("endpoints"),
            tls: tls(&settings)?,
            prefix: settings.get("prefix").to_owned(),
            trusted_networks: networks(settings.get("trusted-networks"))
                .expect("the setting's check parsed it"),
            request_timeout: settings.duration("request-timeout"),
            log_level: settings.get("log-level").to_owned(),
        })
    }
}

fn identity(
    settings: &Settings,
    certificate: &'static str,
    key: &'static str,
) -> Result<Option<(PathBuf, PathBuf)>, BadConfig> {
    let path = |name: &str| settings.given(name).map(PathBuf::from);
    match (path(certificate), path(key)) {
        (Some(certificate), Some(key)) => Ok(Some((certificate, key))),
        (None, None) => Ok(None),
        (Some(_), None) | (None, Some(_)) => Err(BadConfig::NoPair(certificate, key)),
    }
}

fn tls(settings: &Settings) -> Result<Option<TlsFiles>, BadConfig> {
    let trusted_ca = settings.given("etcd-cafile").map(PathBuf::from);
    let identity = identity(settings, "etcd-certfile", "etcd-keyfile")?;
    if identity.is_some() || trusted_ca.is_some() {
        return Ok(Some(TlsFiles { trusted_ca, identity, ..TlsFiles::default() }));
    }
    if let Some(machine) = Pass::of_machine()? {
        return Ok(Some(machine.into()));
    }
    // On the computer of whoever builds releases. A store without TLS asks for no file.
    let is_closed = settings.list("endpoints").iter().any(|url| url.starts_with("https://"));
    if is_closed { Ok(Pass::of_user(None)?.map(Pass::for_people)) } else { Ok(None) }
}
