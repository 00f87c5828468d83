//! `netd firewall`: installs the tables that every machine has, and restores them after changes by others.
//!
//! The tables are rewritten only if their plan or their content in the kernel has changed. `netd run` repairs its
//! own table after every other transaction, so two unconditional repairs would trigger each other forever.
//!
//! It is a process of its own, because its tables must exist from early boot, without a store.

use std::{
    collections::BTreeSet,
    convert::Infallible,
    fs::{self, File},
    io,
    os::unix::fs::OpenOptionsExt,
    thread::sleep,
    time::Duration,
};

use proa_base::{file, notify};
use proa_fleet_model::service::network::Protocol;
use proa_network_client::netlink::links;
use proa_network_client::netlink::netfilter::Netfilter;
use proa_network_client::netlink::nftables::Changes;
use proa_network_client::{Context, Error, PROBLEM_FILE, status, sysctl, tolerate};
use proa_network_model::ruleset::host::{self, Host};
use proa_network_model::ruleset::policy::{Forward, Policy, listening_port};
use proa_network_model::ruleset::{self, user_data};
use proa_network_model::{nftables::Table, rotation::Rotation};
use proa_system::systemd::systemctl;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::{nft, settings};
use crate::daemon::report;

const DIRECTORY: &str = "/run/proa/firewall";
const INSTALLED_FILE: &str = "/run/proa/firewall/installed.json";
const PODMAN_NETWORKS: &str = "/var/lib/containers/networks";
const PODMAN_TABLE: &str = "netavark";
/// The longest delay after a change of the interfaces or of a daemon's port. A change of the rules is an event.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two checks, which limits the load if another program keeps changing the rules.
const PAUSE: Duration = Duration::from_millis(50);
const HALF_CLOSED_TIMEOUT: &str = "netfilter/nf_conntrack_tcp_timeout_close_wait";

/// The addresses on which the cluster's daemons are set to listen, as `HOST:PORT` or URLs.
pub type Listeners = fn() -> Vec<String>;

/// The last installation.
#[derive(PartialEq, Serialize, Deserialize)]
struct Installed {
    policy: Policy,
    script: String,
    /// The checksum of the tables in the kernel.
    checksum: u64,
}

/// Keeps the rules installed until the process is killed. They stay in place afterwards.
///
/// # Errors
/// If a flag is invalid or the kernel has no nftables. Other failures are logged, and reported in the status.
pub fn run(args: &[String], listeners: Listeners) -> Result<Infallible, Error> {
    let (policy, ignored) = settings::load(args)?;
    // The daemons wait for this unit, which is worth the time only if their ports are restricted.
    let mut is_awaited = policy.restricts_ports();
    if !is_awaited {
        let _ = notify::notify("READY=1");
    }
    let netfilter = Netfilter::open().context("open a netfilter socket")?;
    let changes = Changes::subscribe().context("watch the nftables rules")?;
    tolerate(fs::remove_file(PROBLEM_FILE), &[libc::ENOENT]).context("clear the firewall's status")?;
    let (mut reported, mut has_sysctls, mut others) = (None, false, OtherTables::default());
    let mut verified = None;
    loop {
        let mut result = reconcile(&netfilter, with_ports(policy.clone(), listeners), &mut verified);
        if result.is_ok() && !has_sysctls {
            result = set_sysctls(&policy).context("set the network's sysctls");
            has_sysctls = result.is_ok();
        }
        let restored = others.restore(&netfilter).context("restore the containers' rules");
        let errors = [result, restored].into_iter().filter_map(|it| Some(it.err()?.to_string()));
        let problems: Vec<_> = errors.chain(ignored.iter().cloned()).collect();
        let problem = (!problems.is_empty()).then(|| problems.join("; "));
        if problem != reported {
            // The log has it too.
            let _ = file::replace(PROBLEM_FILE.as_ref(), problems.join("; ").as_bytes());
        }
        report(&mut reported, problem);
        if std::mem::take(&mut is_awaited) {
            let _ = notify::notify("READY=1");
        }
        notify::watchdog_ping();
        sleep(PAUSE);
        changes.wait(POLL_INTERVAL).context("watch the nftables rules")?;
    }
}

/// Brings the rules up to date now, for a caller that must not continue without them.
///
/// # Errors
/// If they cannot be installed.
pub fn apply(listeners: Listeners) -> Result<(), Error> {
    // The daemon's settings may come from its unit.
    let policy = match load::<Installed>(INSTALLED_FILE) {
        Ok(Some(installed)) => installed.policy,
        Ok(None) | Err(_) => with_ports(settings::load(&[])?.0, listeners),
    };
    reconcile(&Netfilter::open().context("open a netfilter socket")?, policy, &mut None)
}

fn with_ports(mut policy: Policy, listeners: Listeners) -> Policy {
    if policy.restricts_ports() {
        let ports = listeners().into_iter().filter_map(|address| listening_port(&address));
        policy.cluster_ports.extend(ports.map(|port| (Protocol::Tcp, port)));
    }
    policy
}

fn load<T: DeserializeOwned>(path: &str) -> io::Result<Option<T>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}

fn lock() -> io::Result<File> {
    fs::create_dir_all(DIRECTORY)?;
    // Any user who can open the file could hold the lock.
    let file = File::options().append(true).create(true).mode(0o600).open(format!("{DIRECTORY}/lock"))?;
    file.lock().map(|()| file)
}

/// `verified` has the inputs and the ruleset's generation for which the tables were last found to be right.
fn reconcile(netfilter: &Netfilter, policy: Policy, verified: &mut Option<(Host, u32)>) -> Result<(), Error> {
    let _lock = lock().context("lock the firewall")?;
    let host = Host {
        policy,
        links: links::all().context("list the network interfaces")?,
        podman_bridges: podman_bridges(),
        restrictions: load(user_data::FILE).context("read the servers of the user data")?.unwrap_or_default(),
        address: proa_base::machine::advertised_address().ok(),
        peers: proa_base::peer_addresses::all(),
    };
    let current = (host, netfilter.generation().context("read the nftables rules")?);
    if verified.as_ref() == Some(&current) {
        return Ok(());
    }
    status::set_public_peer_ports(current.0.has_public_peer_ports());
    let (tables, policy) = (host::plan(&current.0), current.0.policy.clone());
    let read = || netfilter.content(libc::NFPROTO_INET, &host::TABLES).context("read the nftables rules");
    let script = tables.iter().map(Table::render).collect();
    let mut wanted = Installed { policy, script, checksum: read()?.checksum };
    match load::<Installed>(INSTALLED_FILE).ok().flatten() {
        Some(installed) if installed == wanted => {
            *verified = Some(current);
            return Ok(());
        }
        Some(installed) if installed.checksum != wanted.checksum => {
            tracing::warn!("restoring the firewall's rules, which another program has changed");
        }
        Some(_) | None => {}
    }
    nft(&wanted.script).context("install the firewall's rules")?;
    let content = read()?;
    // Otherwise another program was faster, and its transaction triggers the next attempt.
    if content.rules == tables.iter().map(Table::rule_count).sum::<usize>() {
        wanted.checksum = content.checksum;
        let json = serde_json::to_vec(&wanted).expect("it has no maps");
        file::replace(INSTALLED_FILE.as_ref(), &json).context("save the firewall's status")?;
    }
    Ok(())
}

fn podman_bridges() -> BTreeSet<String> {
    let files = fs::read_dir(PODMAN_NETWORKS).into_iter().flatten().flatten();
    let networks =
        files.filter_map(|file| serde_json::from_slice::<Value>(&fs::read(file.path()).ok()?).ok());
    let routed = networks.filter(|network| network["driver"] == "bridge" && network["internal"] != true);
    routed.filter_map(|network| Some(network["network_interface"].as_str()?.to_owned())).collect()
}

fn set_sysctls(policy: &Policy) -> io::Result<()> {
    // A client may close its side and then wait for the response. Any value but the kernel's is the operator's.
    if fs::read_to_string(format!("/proc/sys/net/{HALF_CLOSED_TIMEOUT}"))?.trim() == "60" {
        sysctl(HALF_CLOSED_TIMEOUT, "3600")?;
    }
    if policy.forward == Forward::Containers { Ok(()) } else { sysctl("ipv4/ip_forward", "1") }
}

/// The tables that `nft flush ruleset` also deletes: podman's, and the service network's while netd is stopped.
#[derive(Default)]
struct OtherTables {
    /// The ruleset's generation at the last check.
    generation: Option<u32>,
    had_podman_table: bool,
}

impl OtherTables {
    fn restore(&mut self, netfilter: &Netfilter) -> io::Result<()> {
        let generation = Some(netfilter.generation()?);
        if generation == self.generation {
            return Ok(());
        }
        restore_services(netfilter)?;
        let has_podman_table = netfilter.has_table(libc::NFPROTO_INET, PODMAN_TABLE)?;
        if self.had_podman_table && !has_podman_table {
            tracing::warn!("reloading docker.service, because another program has deleted its rules");
            // It fails if the unit has been stopped, which also deletes the table.
            let _ = systemctl(&["--no-block", "reload", "docker.service"]);
        }
        *self = Self { generation, had_podman_table: has_podman_table };
        Ok(())
    }
}

fn restore_services(netfilter: &Netfilter) -> io::Result<()> {
    // netd holds this lock while it runs.
    let Ok(directory) = File::open("/run/netd") else { return Ok(()) };
    if directory.try_lock().is_err() || netfilter.content(libc::NFPROTO_IPV4, &[ruleset::TABLE])?.rules > 0 {
        return Ok(());
    }
    let Ok(state) = status::read_state() else { return Ok(()) };
    tracing::warn!("restoring the service network's rules while netd is stopped");
    nft(&ruleset::plan(&state, &Rotation::choose(&state)).render())
}
