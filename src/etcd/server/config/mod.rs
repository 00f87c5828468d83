//! From settled settings to what one member is started with.

mod start;
mod tls;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use proa_base::settings::{Settings, Source};
use proa_etcd_api::url::{self, Address, is_on_network};
use proa_transport::{listener::Listen, tls::Pass};

use crate::auth::{AuthConfig, TokenKind};
use crate::settings::{PROGRAM, Settled, is_weak_suite};
use crate::{guests::Protected, metrics::Detail, visitors::Visitors};

pub use start::{Cluster, Discovery, Fallback, Registration, SrvDomain, SrvRole, Start, V3Token};
pub use tls::{PeerPlan, ServerPlan, unauthenticated_ports};

/// Space for data when `--quota-backend-bytes` is 0. Source: etcd's `DefaultQuotaBytes`.
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;
/// Log entries between two snapshots when `--snapshot-count` is 0. Source: etcd's `DefaultSnapshotCount`.
const DEFAULT_SNAPSHOT_COUNT: u64 = 100_000;
/// Source: etcd's `simpleTokenTTLDefault`.
const DEFAULT_TOKEN_TTL_S: u64 = 300;
/// Source: etcd, which takes Go's `bcrypt.DefaultCost`.
const DEFAULT_BCRYPT_COST: u32 = 10;
/// Largest request: an entry must fit a segment of the log and a peer frame, 16 MiB both.
const MOST_REQUEST_BYTES: usize = 8 << 20;
/// How long the name of a host is waited for at a first start. Source: etcd's `URLStringsEqual`.
const RESOLVE_PATIENCE: Duration = Duration::from_secs(30);
/// Source: etcd's check of `--election-timeout`.
const MAX_ELECTION_MS: u64 = 50_000;

/// When history is given up without being asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Never.
    Off,
    /// What takes room, but nothing that is young while there is room.
    Bounded,
    /// What is older than this.
    Periodic(Duration),
    /// All but this many revisions.
    Revisions(i64),
}

/// What one member is started with.
#[derive(Clone, Debug)]
pub struct Config {
    /// `--name`.
    pub name: String,
    /// `--data-dir`.
    pub data_dir: PathBuf,
    /// Where clients are served.
    pub listen_clients: Vec<Listen>,
    /// Where metrics and health are served besides.
    pub listen_metrics: Vec<Listen>,
    /// `--metrics`.
    pub metrics: Detail,
    /// How clients are served where TLS is spoken.
    pub client_tls: Option<ServerPlan>,
    /// What programs of this machine show to members on others, where the key closes these.
    pub programs: Option<Pass>,
    /// The file of the key that beacons are sealed with.
    pub beacon_key: Option<PathBuf>,
    /// Where peers are heard.
    pub listen_peers: Vec<Listen>,
    /// How members speak TLS with each other.
    pub peer_tls: PeerPlan,
    /// Client URLs to tell others.
    pub advertise_client_urls: Vec<String>,
    /// Peer URLs to tell others.
    pub advertise_peer_urls: Vec<String>,
    /// What to do with a new data dir.
    pub start: Start,
    /// `--force-new-cluster`: the member that is there goes on without the others.
    pub is_alone: bool,
    /// `--initial-cluster-token`.
    pub token: String,
    /// `--heartbeat-interval`, milliseconds.
    pub heartbeat_ms: u64,
    /// `--election-timeout`, milliseconds.
    pub election_ms: u64,
    /// `--snapshot-count`, log entries.
    pub snapshot_count: u64,
    /// `--strict-reconfig-check`.
    pub strict_reconfig: bool,
    /// `--replace-member-after`; zero disables replacement.
    pub replace_member_after: Duration,
    /// `--quota-backend-bytes`, with its default filled in.
    pub quota_bytes: u64,
    /// `--max-request-bytes`.
    pub max_request_bytes: usize,
    /// `--max-txn-ops`.
    pub max_txn_ops: usize,
    /// `--max-concurrent-streams`.
    pub max_streams: u32,
    /// `--experimental-watch-progress-notify-interval`.
    pub watch_progress_every: Duration,
    /// `--bcrypt-cost`, `--auth-token`, `--auth-token-ttl`.
    pub auth: AuthConfig,
    /// `--auto-compaction-*`.
    pub auto_compaction: AutoCompaction,
    /// `--enable-v2`.
    pub serves_v2: bool,
    /// `--enable-grpc-gateway`.
    pub serves_json: bool,
    /// `--wal-dir`, as [`proa_etcd_member::log_dir::elsewhere`] gives it.
    pub log_dir: Option<PathBuf>,
    /// `--cors` and `--host-whitelist`.
    pub visitors: Visitors,
    /// The keys that apps and containers may not touch.
    pub protected: Protected,
    /// A message for each port that does not authenticate its clients.
    pub open_ports: Vec<String>,
    /// What is odd about the settings, and allowed.
    pub warnings: Vec<String>,
}

/// Settings that are good one by one and bad together. The text names them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadConfig(String);

impl BadConfig {
    pub(crate) fn new(text: String) -> Self {
        Self(text)
    }

    /// Discovery was asked for on a machine without an IPv4 address.
    pub fn no_network(address: IpAddr) -> Self {
        Self(format!(
            "--discovery requires an IPv4 address on the cluster network, but this machine has \
             {address}"
        ))
    }
}

/// What a member cannot know from its settings.
#[derive(Clone, Debug)]
pub struct Machine {
    /// The address that others reach this machine by.
    pub address: IpAddr,
    /// The host name.
    pub host_name: String,
    /// The address of the host in a URL, if it has one within this time.
    pub resolve: fn(&str, Duration) -> Option<SocketAddr>,
    /// The cluster's key, if it is closed by one.
    pub key: Option<KeyFile>,
}

/// Where a machine keeps its cluster's key.
#[derive(Clone, Debug)]
pub struct KeyFile {
    /// The file.
    pub file: PathBuf,
    /// Whether there may be members without the key, which cannot dial one that has it by TLS.
    pub takes_open: bool,
}

impl Config {
    /// Puts the settings of a run together. Variables beside a file are left out if they do not fit it: etcd looks at none.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn of_run(settled: &Settled, machine: &Machine) -> Result<Self, BadConfig> {
        let new =
            |settings| Ok(Self { protected: settled.protected.clone(), ..Self::new(settings, machine)? });
        let config: Result<Self, BadConfig> = new(&settled.settings);
        let (Err(error), Some(plain)) = (&config, &settled.without_variables) else { return config };
        let Ok(mut plain) = new(plain) else { return config };
        plain.warnings.push(format!("{error}. Ignoring all ETCD_ variables and using only --config-file"));
        Ok(plain)
    }

    /// Puts the settings together.
    ///
    /// # Errors
    /// [`BadConfig`] when two settings contradict each other.
    pub fn new(settings: &Settings, machine: &Machine) -> Result<Self, BadConfig> {
        let discovery = start::lan(settings);
        let name = match (settings.get("name"), &discovery) {
            ("", Some(_)) => machine.host_name.clone(),
            ("", None) => "default".to_owned(),
            (name, _) => name.to_owned(),
        };
        // Machines that must find each other cannot listen on loopback.
        let is_left = |name| discovery.is_some() && settings.source(name) == Source::Default;
        let listen_peer_urls = match is_left("listen-peer-urls") {
            true => vec!["http://0.0.0.0:2380".to_owned()],
            false => listened(settings, "listen-peer-urls"),
        };
        let mut listen_client_urls = listened(settings, "listen-client-urls");
        let mut told_client_urls = listen_client_urls.clone();
        // Nor can they ask each other's members, or pass clients on to them. Who has
        // certificates does not want this without them.
        let is_plain = settings.get("cert-file").is_empty() && !settings.is_on("auto-tls");
        if is_left("listen-client-urls") && is_plain && !machine.address.is_loopback() {
            told_client_urls = vec![format!("http://{}", SocketAddr::new(machine.address, 2379))];
            listen_client_urls.extend_from_slice(&told_client_urls);
        }
        let mut advertise_peer_urls =
            advertise(settings, "initial-advertise-peer-urls", &listen_peer_urls, machine);
        if discovery.is_some() {
            refuse_sockets(&advertise_peer_urls)?;
        }
        let (heartbeat_ms, election_ms) = timing(settings)?;
        let data_dir = match settings.get("data-dir") {
            "" => PathBuf::from(format!("{name}.etcd")),
            path => PathBuf::from(path),
        };
        let mut warnings = Vec::new();
        warnings.extend(without_effect(settings));
        let replacement = PROGRAM.find("replace-member-after");
        if discovery.is_none() && replacement.is_some_and(|it| settings.get(it.name) != it.default) {
            warnings.push("--replace-member-after has no effect without --discovery=lan://...".to_owned());
        }
        let is_there = has_member(&data_dir);
        // Whoever has data starts whatever is known of the first members.
        let patience = if is_there { Duration::ZERO } else { RESOLVE_PATIENCE };
        let resolve = |url: &str| (machine.resolve)(url, patience);
        let start = match start::choose(settings, discovery, &name, &advertise_peer_urls, &resolve) {
            // They are about the first start, and often those of another one.
            Err(error) if is_there => {
                let dir = data_dir.display();
                warnings.push(format!("{error}. Starting anyway, because {dir} already contains a member"));
                Start::New(Cluster([(name.clone(), advertise_peer_urls.clone())].into()))
            }
            start => start?,
        };
        let mut advertise_client_urls =
            advertise(settings, "advertise-client-urls", &told_client_urls, machine);
        let [client_key, peer_key] = ["", "peer-"].map(|prefix| tls::key_file(settings, prefix, machine));
        let is_closed = machine.key.as_ref().is_some_and(|key| !key.takes_open);
        if is_closed && client_key.is_some() {
            with_tls(&mut advertise_client_urls);
        }
        // A list of members names each by the URL that it was given there.
        if is_closed && peer_key.is_some() && matches!(start, Start::Discover(_)) {
            with_tls(&mut advertise_peer_urls);
        }
        // Others know this member by what the list says, if that names the same host by another name.
        if let Start::New(Cluster(members)) | Start::Join(Cluster(members)) = &start
            && let Some(listed) = members.get(&name)
        {
            advertise_peer_urls = listed.clone();
        }
        let wal_dir = settings.given("wal-dir");
        let log_dir =
            wal_dir.and_then(|path| proa_etcd_member::log_dir::elsewhere(&data_dir, Path::new(path)));
        let reuse_port = settings.is_on("socket-reuse-port");
        let mut served = listen_client_urls.clone();
        served.extend(settings.list("listen-client-http-urls"));
        let metrics_urls = settings.list("listen-metrics-urls");
        let both = [served.as_slice(), &metrics_urls].concat();
        if machine.key.is_some() {
            warnings.extend(tls::unauthenticated_ports(settings));
        }
        if client_key.is_some() {
            warnings.extend(served.iter().filter(|url| !is_on_network(url)).map(|url| {
                format!(
                    "clients of {url} have the role app unless they present an identity or the cluster key"
                )
            }));
        }
        Ok(Self {
            listen_metrics: tls::listens("listen-metrics-urls", &metrics_urls, reuse_port)?,
            metrics: match settings.get("metrics") {
                "extensive" => Detail::Extensive,
                _ => Detail::Basic,
            },
            listen_clients: tls::listens("listen-client-urls", &served, reuse_port)?,
            client_tls: tls::clients(settings, &data_dir, &both, client_key.clone(), &mut warnings)?,
            programs: client_key
                .clone()
                .map(|file| Pass::Programs(file, told_address(&advertise_client_urls), None)),
            beacon_key: peer_key.clone(),
            listen_peers: tls::listens("listen-peer-urls", &listen_peer_urls, reuse_port)?,
            peer_tls: tls::peers(settings, &data_dir, &listen_peer_urls, peer_key, &mut warnings)?,
            data_dir,
            advertise_client_urls,
            advertise_peer_urls,
            start,
            is_alone: settings.is_on("force-new-cluster"),
            name,
            token: settings.get("initial-cluster-token").to_owned(),
            heartbeat_ms,
            election_ms,
            snapshot_count: match settings.parsed("snapshot-count") {
                0 => DEFAULT_SNAPSHOT_COUNT,
                count => count,
            },
            replace_member_after: settings.duration("replace-member-after"),
            strict_reconfig: settings.is_on("strict-reconfig-check"),
            quota_bytes: match settings.parsed::<i64>("quota-backend-bytes") {
                0 => DEFAULT_QUOTA_BYTES,
                // Less than nothing is no quota.
                bytes => u64::try_from(bytes).unwrap_or(i64::MAX as u64),
            },
            max_request_bytes: request_bytes(settings, &mut warnings),
            max_txn_ops: settings.parsed("max-txn-ops"),
            max_streams: settings.parsed("max-concurrent-streams"),
            watch_progress_every: progress_every(settings),
            auth: AuthConfig {
                bcrypt_cost: bcrypt_cost(settings, &mut warnings),
                token_ttl: Duration::from_secs(match settings.parsed::<u64>("auth-token-ttl") {
                    0 => DEFAULT_TOKEN_TTL_S,
                    // 136 years; clocks cannot add all that fits a number.
                    seconds => seconds.min(u32::MAX.into()),
                }),
                tokens: TokenKind::parse(settings.get("auth-token"))
                    .map_err(|right| BadConfig::new(format!("--auth-token: {right}")))?,
            },
            auto_compaction: auto_compaction(settings)?,
            serves_v2: settings.is_on("enable-v2"),
            serves_json: settings.is_on("enable-grpc-gateway"),
            log_dir,
            visitors: Visitors::new(&settings.list("cors"), &settings.list("host-whitelist")),
            protected: Protected::default(),
            open_ports: tls::open_ports(settings, machine.key.is_some()),
            warnings,
        })
    }
}

/// Whether there are data to start with: a member's, or the original's.
pub(crate) fn has_member(data_dir: &Path) -> bool {
    proa_etcd_member::node::is_member(data_dir) || crate::takeover::find(data_dir).is_some()
}

/// Where to listen; an empty value asks for the default.
fn listened(settings: &Settings, name: &str) -> Vec<String> {
    let given = settings.list(name);
    let default = || PROGRAM.find(name).map(|setting| setting.default.to_owned()).into_iter().collect();
    if given.is_empty() { default() } else { given }
}

/// A line for each setting that somebody has changed, and that changes nothing, and for values that are left out.
fn without_effect(settings: &Settings) -> Vec<String> {
    let mut lines = PROGRAM.without_effect(settings);
    let weak: Vec<String> =
        settings.list("cipher-suites").into_iter().filter(|name| is_weak_suite(name)).collect();
    if !weak.is_empty() {
        lines.push(format!("--cipher-suites: ignoring insecure suites: {}", weak.join(", ")));
    }
    lines
}

/// Source: etcd, which takes its default for a cost that bcrypt does not have.
fn bcrypt_cost(settings: &Settings, warnings: &mut Vec<String>) -> u32 {
    let wanted: u64 = settings.parsed("bcrypt-cost");
    match u32::try_from(wanted) {
        Ok(cost @ 4..=31) => cost,
        Ok(_) | Err(_) => {
            warnings.push(format!(
                "--bcrypt-cost={wanted} is outside the range 4 to 31; using {DEFAULT_BCRYPT_COST}"
            ));
            DEFAULT_BCRYPT_COST
        }
    }
}

/// etcd takes any number here, and so do unit files that were written for it.
fn request_bytes(settings: &Settings, warnings: &mut Vec<String>) -> usize {
    let wanted: usize = settings.parsed("max-request-bytes");
    if wanted > MOST_REQUEST_BYTES {
        warnings.push(format!(
            "--max-request-bytes={wanted} exceeds the maximum; requests are limited to \
             {MOST_REQUEST_BYTES} bytes"
        ));
    }
    wanted.min(MOST_REQUEST_BYTES)
}

/// Source: etcd, which takes 0 for its default.
fn progress_every(settings: &Settings) -> Duration {
    let given = match settings.given("watch-progress-notify-interval") {
        Some(_) => settings.duration("watch-progress-notify-interval"),
        None => settings.duration("experimental-watch-progress-notify-interval"),
    };
    if given.is_zero() { Duration::from_secs(600) } else { given }
}

/// The URLs to tell others: as set, else as listened on, with the machine's
/// address in place of "any".
fn advertise(settings: &Settings, name: &str, listen: &[String], machine: &Machine) -> Vec<String> {
    let set = settings.list(name);
    if !set.is_empty() {
        return set.iter().map(|text| text.trim_end_matches('/').to_owned()).collect();
    }
    let reachable = |text: &String| match text.parse() {
        Ok(Listen { address: Address::Tcp(address), encrypted, .. }) if address.ip().is_unspecified() => {
            let scheme = if encrypted { "https" } else { "http" };
            format!("{scheme}://{}", SocketAddr::new(machine.address, address.port()))
        }
        Ok(_) | Err(_) => text.trim_end_matches('/').to_owned(),
    };
    listen.iter().map(reachable).collect()
}

/// Says what is spoken at URLs that a cluster's key closes.
fn with_tls(urls: &mut [String]) {
    urls.iter_mut().for_each(|url| *url = url.replacen("http://", "https://", 1));
}

/// Where programs of this machine reach the store: `HOST:PORT`.
fn told_address(client_urls: &[String]) -> String {
    let told = client_urls.first().and_then(|url| url::parse(url).ok());
    told.map_or_else(String::new, |url| url.address.to_string())
}

/// Machines that look for each other would wait for one that no other can dial.
fn refuse_sockets(advertise_peer_urls: &[String]) -> Result<(), BadConfig> {
    let is_socket =
        |text: &&String| url::parse(text).is_ok_and(|url| matches!(url.address, Address::Unix(_)));
    match advertise_peer_urls.iter().find(is_socket) {
        None => Ok(()),
        Some(text) => Err(BadConfig(format!(
            "--initial-advertise-peer-urls: other machines cannot connect to {text}; with \
             --discovery=lan://..., specify http://HOST:PORT or https://HOST:PORT"
        ))),
    }
}

fn timing(settings: &Settings) -> Result<(u64, u64), BadConfig> {
    let (heartbeat_ms, election_ms) =
        (settings.parsed::<u64>("heartbeat-interval"), settings.parsed::<u64>("election-timeout"));
    if election_ms < 5 * heartbeat_ms {
        let text = format!(
            "--election-timeout[{election_ms}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat_ms}ms]"
        );
        return Err(BadConfig(text));
    }
    if election_ms > MAX_ELECTION_MS {
        let text = format!(
            "--election-timeout[{election_ms}ms] is too long, and should be set less than {MAX_ELECTION_MS}ms"
        );
        return Err(BadConfig(text));
    }
    Ok((heartbeat_ms, election_ms))
}

/// Source: etcd's `parseCompactionRetention`: a bare number is hours, or
/// revisions in mode `revision`.
fn auto_compaction(settings: &Settings) -> Result<AutoCompaction, BadConfig> {
    let text = settings.get("auto-compaction-retention");
    if text.is_empty() {
        return Ok(AutoCompaction::Bounded);
    }
    let number = text.parse::<u64>().ok();
    if number == Some(0) {
        return Ok(AutoCompaction::Off);
    }
    if settings.get("auto-compaction-mode") == "revision" {
        return match text.parse::<i64>() {
            Ok(count) => Ok(AutoCompaction::Revisions(count)),
            Err(_) => Err(BadConfig(format!(
                "--auto-compaction-retention: bad value {text:?}: expected a number of revisions \
                 when the mode is revision"
            ))),
        };
    }
    let period = match number {
        Some(hours) => Duration::from_secs(hours.saturating_mul(3600)),
        None => proa_base::duration::parse(text).unwrap_or_default(),
    };
    Ok(if period.is_zero() { AutoCompaction::Off } else { AutoCompaction::Periodic(period) })
}

#[cfg(test)]
mod tests;
