//! fleetd's settings: every name, default and check, and what they mean together.

use std::{
    collections::BTreeMap,
    fs,
    net::{IpAddr, Ipv4Addr},
    path::{Path, PathBuf},
    time::Duration,
};

use proa_base::settings::{BadSetting, Program, Settings, checks, read_file, setting, switch};
use proa_base::{duration, ids::MachineId, machine, text};
use proa_transport::tls::{Pass, TlsError, TlsFiles};

/// Where fleetd looks for its file when `-config` is not given.
pub const CONFIG_FILE: &str = "/etc/fleet/fleet.conf";

/// All that fleetd can be told. A key of the file is the same name with `_`.
///
/// Source: fleet 1.0, "Deploying and configuring fleet"; `listen`, `advertise`,
/// `machine-id` and `socket` are this program's own. The registry is not the
/// original's, so neither is the default of its prefix.
pub const PROGRAM: Program = Program {
    name: "fleetd",
    cmdline: "fleet",
    env: "FLEET",
    settings: &[
        setting("etcd-servers", "http://127.0.0.1:2379", "comma-separated client URLs of the store", servers),
        setting("etcd-cafile", "", "CA bundle used to verify the members' certificates", checks::any),
        setting(
            "etcd-certfile",
            "",
            "client certificate file for the store, including its chain",
            checks::any,
        ),
        setting("etcd-keyfile", "", "private key file for etcd-certfile", checks::any),
        setting("etcd-key-prefix", "/proa/fleet/", "key prefix of the unit registry in the store", prefix),
        setting("etcd-request-timeout", "5", "timeout for requests to the store, in seconds", seconds),
        setting(
            "engine-reconcile-interval",
            "2.0",
            "interval between periodic scheduler runs, in seconds",
            seconds,
        ),
        setting(
            "agent-ttl",
            "30s",
            "TTL of the machine's lease, after which an unresponsive machine is considered dead",
            ttl,
        ),
        setting(
            "boot-grace-period",
            "5m",
            "time to wait for machines that are still booting after a cluster-wide power failure; 0s disables it",
            grace_period,
        ),
        setting(
            "public-ip",
            "",
            "IP address to advertise to the cluster (default: detected automatically)",
            ip,
        ),
        setting(
            "metadata",
            "",
            "machine metadata for MachineMetadata= in units: key=value,key=value",
            metadata,
        ),
        setting("units-directory", "/run/fleet/units/", "directory for unit files", absolute),
        setting("listen", "", "also serve the API on this TCP address, HOST:PORT", listen),
        setting(
            "advertise",
            "",
            "API address to advertise to other machines (default: derived from listen)",
            listen,
        ),
        setting(
            "socket",
            "/run/fleet.sock",
            "path of the API's Unix socket; an empty value disables it",
            socket,
        ),
        setting("machine-id", "", "ID of this machine (default: read from /etc/machine-id)", machine_id),
        setting("token-limit", "100", "maximum number of entries per page in API responses", token_limit),
        setting(
            "verbosity",
            "0",
            "log verbosity: 0 for events, 1 or higher for debug messages",
            checks::number,
        ),
        switch("systemd-user", "false", "run units in the user's systemd instance", checks::boolean),
        switch("disable-engine", "false", "never run the scheduler on this machine", checks::boolean),
        switch("disable-watches", "false", "poll the store instead of watching it", checks::boolean),
        // No meaning here; files of the original's users have them.
        switch("verify-units", "false", "accepted, without effect: it is obsolete", checks::any),
        setting("authorized-keys-file", "", "accepted, without effect: it is obsolete", checks::any),
        switch("enable-grpc", "false", "accepted, without effect: it is obsolete", checks::any),
        setting("etcd-username", "", "must be empty; fleetd authenticates with etcd-certfile", no_name),
        setting("etcd-password", "", "must be empty; fleetd does not use password authentication", no_name),
    ],
};

/// fleetd's settings as values.
#[derive(Clone, Debug)]
pub struct Config {
    /// Members of the store: `http://HOST:PORT` or `https://HOST:PORT`.
    pub etcd_servers: Vec<String>,
    /// Whom to trust and what to show where TLS is spoken with them.
    pub etcd_tls: Option<TlsFiles>,
    /// What opens the other machines, and closes this one, if the cluster has a key.
    pub pass: Option<Pass>,
    /// Prefix of every key in the store.
    pub key_prefix: String,
    /// How long one request to the store may take.
    pub request_timeout: Duration,
    /// How often the engine looks without being told.
    pub reconcile_interval: Duration,
    /// Time to live of this machine's lease.
    pub agent_ttl: Duration,
    /// The time for which units wait for their machines after a power failure.
    pub boot_grace: Duration,
    /// The address that others reach this machine by.
    pub public_ip: IpAddr,
    /// What units can ask for.
    pub metadata: BTreeMap<String, String>,
    /// Where unit files are written.
    pub units_directory: PathBuf,
    /// The TCP address of the API, if any: `HOST:PORT`.
    pub listen: Option<String>,
    /// Where other machines reach the API, if they can: `HOST:PORT`.
    pub advertise: Option<String>,
    /// The API's socket, if any.
    pub socket: Option<PathBuf>,
    /// Who this machine is.
    pub machine_id: MachineId,
    /// Entries of one page of the API.
    pub token_limit: u16,
    /// The level of the log: `info` or `debug`.
    pub log_level: &'static str,
    /// Whether units run in the user's systemd.
    pub systemd_user: bool,
    /// Whether this machine may decide for the cluster.
    pub engine: bool,
    /// Whether the store is watched, rather than read at intervals alone.
    pub watches: bool,
}

/// Why fleetd cannot start with what it was told.
#[derive(Debug, thiserror::Error)]
pub enum BadConfig {
    /// A certificate without its key, or the other way round.
    #[error("{given} requires {missing}")]
    NoPair {
        /// What was given.
        given: &'static str,
        /// What was not.
        missing: &'static str,
    },
    /// The cluster's key cannot be used.
    #[error(transparent)]
    Key(#[from] TlsError),
    /// A setting is wrong.
    #[error(transparent)]
    Setting(#[from] BadSetting),
    /// A setting of the configuration file is wrong.
    #[error("{}: {source}", path.display())]
    InFile {
        /// The file.
        path: PathBuf,
        /// What is wrong in it.
        #[source]
        source: BadSetting,
    },
    /// The configuration file that was asked for cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// Why not.
        #[source]
        source: std::io::Error,
    },
    /// Nobody said who this machine is.
    #[error("{path} does not contain a valid machine ID ({reason}); specify --machine-id")]
    NoMachineId {
        /// Where it was looked for.
        path: &'static str,
        /// What is wrong there.
        reason: String,
    },
}

impl Config {
    /// Settles fleetd's settings from `args`, its surroundings and its file.
    ///
    /// `-config FILE` names the file; [`CONFIG_FILE`] may be absent, a named one may not.
    ///
    /// # Errors
    /// [`BadConfig`], with the spelling that the user wrote.
    pub fn load(args: &[String]) -> Result<Self, BadConfig> {
        let (named, args) = take_config_flag(args)?;
        let path = named.as_deref().unwrap_or(Path::new(CONFIG_FILE));
        let text = match fs::read(path) {
            Ok(bytes) => text::decode(&bytes).map_err(|error| BadConfig::File {
                path: path.to_owned(),
                source: std::io::Error::new(std::io::ErrorKind::InvalidData, error),
            })?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound && named.is_none() => String::new(),
            Err(source) => return Err(BadConfig::File { path: path.to_owned(), source }),
        };
        let pairs = read_file(&text);
        // The file alone first, so that a complaint about it names it.
        PROGRAM
            .settle(&[], &|_| None, &[], &pairs)
            .map_err(|source| BadConfig::InFile { path: path.to_owned(), source })?;
        Self::from_settings(&PROGRAM.settle_here(&args, &pairs)?)
    }

    fn from_settings(settings: &Settings) -> Result<Self, BadConfig> {
        let public_ip = match settings.get("public-ip") {
            "" => own_address(),
            _ => settings.parsed("public-ip"),
        };
        let given = |name: &str| settings.given(name).map(str::to_owned);
        let listen = given("listen");
        let advertise =
            given("advertise").or_else(|| listen.as_deref().and_then(|listen| reachable(listen, public_ip)));
        let pass = Pass::of_machine()?;
        Ok(Self {
            etcd_servers: list(settings.get("etcd-servers")),
            etcd_tls: tls(settings)?.or_else(|| pass.clone().map(TlsFiles::from)),
            pass,
            key_prefix: settings.get("etcd-key-prefix").to_owned(),
            request_timeout: Duration::from_secs_f64(settings.parsed("etcd-request-timeout")),
            reconcile_interval: Duration::from_secs_f64(settings.parsed("engine-reconcile-interval")),
            agent_ttl: settings.duration("agent-ttl"),
            boot_grace: settings.duration("boot-grace-period"),
            public_ip,
            metadata: pairs(settings.get("metadata")).expect("checked by metadata"),
            units_directory: PathBuf::from(settings.get("units-directory")),
            listen,
            advertise,
            socket: settings.given("socket").map(PathBuf::from),
            machine_id: who(settings.get("machine-id"))?,
            token_limit: settings.parsed("token-limit"),
            log_level: if settings.parsed::<u64>("verbosity") == 0 { "info" } else { "debug" },
            systemd_user: settings.is_on("systemd-user"),
            engine: !settings.is_on("disable-engine"),
            watches: !settings.is_on("disable-watches"),
        })
    }
}

/// Source: fleet 1.0, `etcd_cafile`, `etcd_certfile`, `etcd_keyfile`.
fn tls(settings: &Settings) -> Result<Option<TlsFiles>, BadConfig> {
    let path = |name: &str| settings.given(name).map(PathBuf::from);
    let identity = match (path("etcd-certfile"), path("etcd-keyfile")) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        (Some(_), None) => return Err(BadConfig::NoPair { given: "etcd-certfile", missing: "etcd-keyfile" }),
        (None, Some(_)) => return Err(BadConfig::NoPair { given: "etcd-keyfile", missing: "etcd-certfile" }),
    };
    let trusted_ca = path("etcd-cafile");
    let is_wanted = identity.is_some() || trusted_ca.is_some();
    Ok(is_wanted.then(|| TlsFiles { trusted_ca, identity, ..TlsFiles::default() }))
}

/// Parts `-config FILE` from the flags that the settings table knows.
fn take_config_flag(args: &[String]) -> Result<(Option<PathBuf>, Vec<String>), BadConfig> {
    let mut path = None;
    let mut rest = Vec::new();
    let mut words = args.iter();
    while let Some(word) = words.next() {
        let name = word.strip_prefix("--").or_else(|| word.strip_prefix('-'));
        match name {
            Some("config") => {
                let no_value = || BadSetting::NoValue { spelling: word.clone() };
                path = Some(PathBuf::from(words.next().ok_or_else(no_value)?));
            }
            Some(name) if name.starts_with("config=") => path = Some(PathBuf::from(&name["config=".len()..])),
            Some(_) | None => rest.push(word.clone()),
        }
    }
    Ok((path, rest))
}

fn who(given: &str) -> Result<MachineId, BadConfig> {
    const PATH: &str = "/etc/machine-id";
    if !given.is_empty() {
        return Ok(given.parse().expect("checked by machine_id"));
    }
    let missing = |reason: String| BadConfig::NoMachineId { path: PATH, reason };
    let text = fs::read_to_string(PATH).map_err(|error| missing(error.to_string()))?;
    text.trim().parse().map_err(|error: proa_base::ids::BadMachineId| missing(error.to_string()))
}

/// The address to tell others: inside the machine's `proa.network` if it has one there.
fn own_address() -> IpAddr {
    machine::advertised_address().unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
}

/// Where others reach a listener: a wildcard host stands for the public address,
/// loopback is reached by nobody.
fn reachable(listen: &str, public_ip: IpAddr) -> Option<String> {
    let (host, port) = listen.rsplit_once(':')?;
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    match bare.parse::<IpAddr>() {
        Ok(address) if address.is_unspecified() => {
            Some(std::net::SocketAddr::new(public_ip, port.parse().ok()?).to_string())
        }
        Ok(address) if address.is_loopback() => None,
        Ok(_) | Err(_) => Some(listen.to_owned()),
    }
}

/// `a,b` or, as files of the original have it, `["a","b"]`.
fn list(text: &str) -> Vec<String> {
    let items = text.trim().trim_start_matches('[').trim_end_matches(']').split(',');
    let bare = items.map(|item| item.trim().trim_matches('"').trim());
    bare.filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

fn pairs(text: &str) -> Result<BTreeMap<String, String>, String> {
    let mut out = BTreeMap::new();
    for item in text.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        match item.split_once('=') {
            Some((key, value)) if !key.trim().is_empty() && !value.trim().is_empty() => {
                out.insert(key.trim().to_owned(), value.trim().to_owned());
            }
            Some(_) | None => {
                return Err(format!("{item:?} is not a key=value pair; expected key=value,key=value"));
            }
        }
    }
    Ok(out)
}

fn servers(value: &str) -> Result<(), String> {
    let right = "expected a comma-separated list of http://HOST:PORT or https://HOST:PORT".to_owned();
    let good = |url: &String| {
        url.strip_prefix("http://")
            .or_else(|| url.strip_prefix("https://"))
            .and_then(|rest| rest.trim_end_matches('/').rsplit_once(':'))
            .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0))
    };
    let list = list(value);
    (!list.is_empty() && list.iter().all(good)).then_some(()).ok_or(right)
}

fn prefix(value: &str) -> Result<(), String> {
    let good = value.starts_with('/') && value.len() > 1;
    good.then_some(()).ok_or_else(|| "expected a path that starts with /".into())
}

fn seconds(value: &str) -> Result<(), String> {
    match value.parse::<f64>() {
        Ok(number) if (0.05..=3600.0).contains(&number) => Ok(()),
        Ok(_) | Err(_) => Err("expected a number of seconds from 0.05 to 3600, such as 2.0".into()),
    }
}

/// The store counts leases in whole seconds, and a beat every third of it must
/// survive one slow answer.
fn ttl(value: &str) -> Result<(), String> {
    match duration::parse(value) {
        Ok(ttl) if (2..=3600).contains(&ttl.as_secs()) => Ok(()),
        Ok(_) | Err(_) => Err("expected a duration from 2s to 1h, such as 30s".into()),
    }
}

fn grace_period(value: &str) -> Result<(), String> {
    let is_valid = duration::parse(value).is_ok_and(|period| period.as_secs() <= 3600);
    is_valid.then_some(()).ok_or_else(|| "expected a duration from 0s to 1h, such as 5m".into())
}

fn ip(value: &str) -> Result<(), String> {
    let good = value.is_empty() || value.parse::<IpAddr>().is_ok();
    good.then_some(()).ok_or_else(|| "expected an IP address".into())
}

fn metadata(value: &str) -> Result<(), String> {
    pairs(value).map(drop)
}

fn no_name(value: &str) -> Result<(), String> {
    let right = "password authentication is not supported; leave this empty and set etcd-certfile";
    value.is_empty().then_some(()).ok_or_else(|| right.into())
}

fn absolute(value: &str) -> Result<(), String> {
    value.starts_with('/').then_some(()).ok_or_else(|| "expected a path that starts with /".into())
}

fn socket(value: &str) -> Result<(), String> {
    // Source: unix(7), sun_path.
    let good = value.is_empty() || (value.starts_with('/') && value.len() < 108);
    good.then_some(()).ok_or_else(|| "expected an absolute path of at most 107 bytes".into())
}

fn listen(value: &str) -> Result<(), String> {
    let good = value.is_empty()
        || value
            .rsplit_once(':')
            .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0));
    good.then_some(()).ok_or_else(|| "expected HOST:PORT, such as 0.0.0.0:49153".into())
}

fn machine_id(value: &str) -> Result<(), String> {
    match value {
        "" => Ok(()),
        value => value.parse::<MachineId>().map(drop).map_err(|error| error.to_string()),
    }
}

fn token_limit(value: &str) -> Result<(), String> {
    match value.parse::<u16>() {
        Ok(1..) => Ok(()),
        Ok(0) | Err(_) => Err("expected a whole number from 1 to 65535".into()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
#[path = "config_test.rs"]
mod tests;
