//! The probes for `proactl doctor`, which are too expensive for every status request.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::time::Instant;

use futures_util::future::join_all;
use proa_admin_client::identity;
use proa_base::exposure::Permission;
use proa_machine_api::{Result, status::Checks};
use proa_machine_host::system::{blocking, output, probe, property, read, systemctl};
use proa_network_model::{VXLAN_INTERFACE, state::Tunnel};
use tokio::sync::Mutex;

use crate::daemon::Daemon;

const DISK_PROBE_FILE: &str = "/var/lib/proa/fsync-probe";
/// The peers whose MTU a machine probes: the next ones by subnet, so that all machines are covered.
const MTU_PEERS: usize = 4;
/// The small and full-size packets that tell a wrong MTU from random loss.
const MTU_PROBES: usize = 8;
const IP_AND_ICMP_BYTES: u32 = 28;
/// A unit is in a crash loop after this many restarts, until it has run for [`STABLE_S`].
const MIN_RESTARTS: u32 = 3;
const STABLE_S: u64 = 60;
/// The settings that name certificate files.
const CERTIFICATES: [&str; 4] = ["cert-file", "peer-cert-file", "trusted-ca-file", "peer-trusted-ca-file"];

pub async fn run(daemon: &Daemon) -> Checks {
    // Viewers can call this, so concurrent requests must not multiply the load.
    static RUNNING: Mutex<()> = Mutex::const_new(());
    let _running = RUNNING.lock().await;
    let fsync_ms = fsync_ms().await;
    let ((broken_links, blackholes), crash_loops, failed_scripts, mut open_ports) =
        tokio::join!(overlay(), crash_loops(), probe(failed_scripts()), crate::exposure::ports(daemon));
    let address = proa_base::machine::advertised_address().ok();
    let local =
        proa_base::net::locals().unwrap_or_default().into_iter().find(|local| Some(local.address) == address);
    let files = CERTIFICATES.iter().filter_map(|name| daemon.etcd().ok()?.given(name));
    let files = files.chain([daemon.update_setting("etcd-certfile")]).map(std::path::Path::new);
    let client = daemon
        .fleet()
        .ok()
        .and_then(|fleet| Some(fleet.config.etcd_tls.as_ref()?.identity.as_ref()?.0.as_path()));
    let network = proa_network_client::status::read_state().ok();
    let health = proa_network_client::status::read_health().unwrap_or_default();
    let uptime_s = proa_base::machine::uptime_s();
    let restarts = health.restarts.into_iter().map(|(unit, at_s)| (unit, uptime_s.saturating_sub(at_s)));
    let permission = Permission::current();
    let mut open_ports_if =
        |wanted| if permission == wanted { std::mem::take(&mut open_ports) } else { Vec::new() };
    Checks {
        inherited_ports: open_ports_if(Permission::Inherited),
        refused_ports: open_ports_if(Permission::Denied),
        has_public_peer_ports: proa_network_client::status::has_public_peer_ports(),
        serving_faults: health.fitness.local_faults().map(str::to_owned).collect(),
        hung_daemons: restarts.collect(),
        fsync_ms,
        mtu: local.map_or(0, |local| mtu(&local.interface)),
        broken_links,
        blackholes,
        crash_loops: crash_loops.unwrap_or_default(),
        conntrack_entries: conntrack("count"),
        conntrack_limit: conntrack("max"),
        firewall_problem: proa_network_client::status::firewall_problem(),
        ports_in_use: network.iter().flat_map(|it| &it.ports.in_use).map(ToString::to_string).collect(),
        shadowed_ports: network
            .and_then(|it| proa_network_client::ports::shadowed(&it).ok())
            .unwrap_or_default(),
        failed_scripts: failed_scripts.unwrap_or_default(),
        certificates: files
            .chain(client)
            .filter_map(|path| Some((path.display().to_string(), identity::expiry(path)?)))
            .collect(),
    }
}

/// The `count` or the `max` of the conntrack table's entries; 0 if it is unknown.
pub fn conntrack(name: &str) -> u64 {
    read(format!("/proc/sys/net/netfilter/nf_conntrack_{name}")).trim().parse().unwrap_or(0)
}

async fn failed_scripts() -> Result<Vec<String>> {
    let table = systemctl("list-units --failed --plain --no-legend user-script-*.service").await?;
    Ok(table.lines().filter_map(|line| line.split_whitespace().next()).map(str::to_owned).collect())
}

fn mtu(interface: &str) -> u32 {
    read(format!("/sys/class/net/{interface}/mtu")).trim().parse().unwrap_or(0)
}

async fn fsync_ms() -> u64 {
    // A hung disk blocks at most one thread.
    static WRITING: Mutex<()> = Mutex::const_new(());
    let start = Instant::now();
    let median = probe(async {
        let writing = WRITING.lock().await;
        blocking(move || {
            let (_writing, file) = (writing, std::fs::File::create(DISK_PROBE_FILE)?);
            let mut times = Vec::new();
            for _ in 0..5 {
                let start = Instant::now();
                file.write_all_at(&[0; 4096], 0).and_then(|()| file.sync_data())?;
                times.push(start.elapsed());
            }
            times.sort();
            Ok(times[2])
        })
        .await
    });
    median.await.unwrap_or_else(|_| start.elapsed()).as_millis() as u64
}

async fn overlay() -> (BTreeMap<String, String>, Vec<String>) {
    let Ok(state) = proa_network_client::status::read_state() else { return Default::default() };
    let address = |subnet| state.cluster.subnets.get(&subnet).map(|machine| machine.address.to_string());
    let id = |subnet| state.cluster.subnets.get(&subnet).map(|machine| machine.id.clone());
    let broken = state.peers.iter().filter_map(|(subnet, tunnel)| match tunnel {
        Tunnel::Blocked(reason) => Some((id(*subnet)?, reason.clone())),
        _ => state
            .unreachable
            .get(subnet)
            .and_then(|it| Some((id(*it)?, "no response in the tunnel".to_owned()))),
    });
    let broken = broken.collect();
    let mut peers: Vec<_> = state.reachable().filter(|subnet| *subnet != state.subnet).collect();
    peers.sort_by_key(|subnet| *subnet < state.subnet);
    peers.truncate(MTU_PEERS);
    let probes: Vec<_> = peers.iter().map(|subnet| is_blackhole(subnet.gateway().to_string())).collect();
    let results = peers.into_iter().zip(join_all(probes).await);
    (broken, results.filter_map(|(subnet, is_lost)| address(subnet).filter(|_| is_lost)).collect())
}

async fn is_blackhole(address: String) -> bool {
    let full_size = mtu(VXLAN_INTERFACE).saturating_sub(IP_AND_ICMP_BYTES);
    if ping(&address, full_size).await {
        return false;
    }
    let pair = async |_| tokio::join!(ping(&address, 16), ping(&address, full_size));
    join_all((0..MTU_PROBES).map(pair)).await.into_iter().all(|(small, large)| small && !large)
}

async fn ping(address: &str, bytes: u32) -> bool {
    output(&["ping", "-q", "-c", "1", "-W", "1", "-s", &bytes.to_string(), address]).await.is_ok()
}

async fn crash_loops() -> Result<BTreeMap<String, u32>> {
    let show = systemctl(
        "show --state=running,activating,deactivating --property=Id,NRestarts,StateChangeTimestampMonotonic,SubState *.service",
    );
    let (text, uptime_s) = (
        tokio::time::timeout(std::time::Duration::from_secs(15), show).await??,
        proa_base::machine::uptime_s(),
    );
    let loops = text.split("\n\n").filter_map(|unit| {
        let restarts =
            property(unit, "NRestarts").parse().ok().filter(|restarts| *restarts >= MIN_RESTARTS)?;
        let since_s = property(unit, "StateChangeTimestampMonotonic").parse::<u64>().ok()? / 1_000_000;
        let is_stable = property(unit, "SubState") == "running" && uptime_s >= since_s + STABLE_S;
        (!is_stable).then(|| (property(unit, "Id").to_owned(), restarts))
    });
    Ok(loops.collect())
}
