//! The machine's status. Each source is probed concurrently and with a timeout, because any of them may be hung.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use http::Request;
use proa_admin_model::redact::redact;
use proa_backup_agent::snapshots;
use proa_base::{exposure::Permission, settings::Settings};
use proa_etcd_api::etcdserverpb::{MemberListRequest, StatusRequest, StatusResponse};
use proa_etcd_server::config::unauthenticated_ports;
use proa_fleet_model::registry::{Key, MachineRecord};
use proa_key::ClusterKey;
use proa_machine_api::Result;
use proa_machine_api::status::{Bootstrap, Hello, Member, Status, Store, Update};
use proa_machine_client::{now_unix_ms, random_id, wire};
use proa_machine_host::system::{blocking, lock, machine_id, probe, property, read, systemctl};
use proa_transport::tls::read_keys;
use proa_update_engine::client::Updater;

use crate::{config, daemon::Daemon};

const BOOT_FILE: &str = "/run/proa/boot-name";
const PACKAGES_DATE_FILE: &str = "/usr/share/proa/packages-date";

/// Creates the value of [`Status::boot`]. Unlike the kernel's boot ID, it also changes with a restart of userspace.
pub fn name_boot() -> Result {
    if !Path::new(BOOT_FILE).exists() {
        std::fs::write(BOOT_FILE, random_id()?)?;
    }
    Ok(())
}

pub async fn hello(daemon: &Daemon) -> Hello {
    let fleetd =
        async { wire::send(&daemon.fleet_socket(), None, Request::get("/").body(wire::full(""))?).await };
    let store = async { Result::Ok(daemon.fleet()?.local.status(StatusRequest {}).await?.leader != 0) };
    let (fleetd, store) = tokio::join!(probe(fleetd), probe(store));
    Hello { id: machine_id(), is_ready: fleetd.is_ok() && store.unwrap_or(false) }
}

pub async fn status(daemon: &Daemon) -> Status {
    let time_unix_ms = now_unix_ms();
    let (registration, member, members, daemons, update, is_proven) = tokio::join!(
        probe(registration(daemon)),
        member_status(daemon),
        probe(members(daemon)),
        probe(stopped_daemons()),
        update(daemon),
        probe(is_proven(daemon))
    );
    let mut problems = daemons.unwrap_or_else(|_| vec!["systemd does not respond".into()]);
    problems.extend(match &registration {
        Err(_) => Some("the store is unavailable".into()),
        Ok(None) => Some("the machine is not registered with fleet".into()),
        Ok(Some(record)) => {
            record.degraded.as_ref().map(|_| "the machine is degraded and takes no units".into())
        }
    });
    // The cause may quote the user data, which viewers must not read.
    if proa_provision_agent::record::failure().is_some() {
        problems = vec!["provisioning failed; see proactl config show user-data".into()];
    }
    problems.extend(crate::encryption::trial_problem());
    let has_data = daemon.has_member_data();
    if has_data && !has_leader(member.as_ref()) {
        problems.push("the local member is not connected to a leader".into());
    }
    let keys = read_keys(&daemon.key_file).ok();
    let has_open_port = daemon.etcd().is_ok_and(|etcd| !unauthenticated_ports(etcd).is_empty());
    let bootstrap = daemon.etcd().map(bootstrap).unwrap_or_default();
    let sampler = lock(&daemon.sampler);
    Status {
        version: property(&read("/etc/os-release"), "IMAGE_VERSION").to_owned(),
        is_proven: is_proven.unwrap_or(false),
        boot: read(BOOT_FILE),
        uptime_s: proa_base::machine::uptime_s(),
        time_unix_ms,
        usage: sampler.usage(),
        history: sampler.history.iter().copied().collect(),
        services: sampler.services.clone(),
        routes: sampler.traffic.recent(),
        problems,
        is_unreliable: proa_network_client::status::read_health().is_ok_and(|it| it.fitness.is_unreliable),
        store: Store {
            has_quorum: registration.is_ok(),
            has_data,
            member: member.and_then(describe_member),
            members: members.unwrap_or_default(),
            configured_size: daemon.etcd().map_or(0, configured_size),
            bootstrap,
        },
        keys: keys.iter().flat_map(|keys| keys.all()).map(ClusterKey::cluster).collect(),
        retired_keys: daemon.retired_keys().into_keys().collect(),
        is_open: match keys {
            Some(keys) => keys.takes_open || has_open_port && Permission::current() != Permission::Denied,
            None => crate::exposure::is_open_without_key(daemon),
        },
        update,
        backups: snapshots::list(daemon),
        backup_interval_s: daemon.work.snapshot_interval.as_secs(),
        backup_error: snapshots::last_error(),
        trial: config::trial_status(),
        recovery: proa_machine_host::recovery_progress(),
        encryption: crate::encryption::state(),
    }
}

pub async fn is_proven(daemon: &Daemon) -> Result<bool> {
    // Once it is, the disk is not read again. Until then, a hung disk blocks at most one thread.
    static IS_PROVEN: tokio::sync::Mutex<bool> = tokio::sync::Mutex::const_new(false);
    let (mut is_proven, record) = (IS_PROVEN.lock().await, daemon.update_setting("boot-record").to_owned());
    blocking(move || {
        *is_proven = *is_proven || proa_update_engine::locksmith::is_good(record.as_ref()).is_ok();
        Ok(*is_proven)
    })
    .await
}

async fn registration(daemon: &Daemon) -> Result<Option<MachineRecord>> {
    let entry = daemon.fleet()?.registry.get(&Key::Machine(machine_id().parse()?)).await?;
    Ok(entry.and_then(|entry| serde_json::from_slice(&entry.value).ok()))
}

/// The local member. A machine without data only relays to another one.
pub async fn member(daemon: &Daemon) -> Option<Member> {
    describe_member(member_status(daemon).await?)
}

async fn member_status(daemon: &Daemon) -> Option<StatusResponse> {
    let fleet = daemon.fleet().ok().filter(|_| daemon.has_member_data())?;
    probe(fleet.reconnect().ok()?.status(StatusRequest {})).await.ok()
}

fn has_leader(status: Option<&StatusResponse>) -> bool {
    status.is_some_and(|status| status.leader != 0)
}

fn describe_member(status: StatusResponse) -> Option<Member> {
    let header = status.header?;
    Some(Member {
        id: format!("{:x}", header.member_id),
        is_leader: status.leader == header.member_id,
        raft_index: status.raft_index,
        revision: header.revision,
        size_bytes: status.db_size.unsigned_abs(),
        errors: status.errors,
    })
}

async fn members(daemon: &Daemon) -> Result<BTreeMap<String, Vec<String>>> {
    let list = daemon.fleet()?.local.member_list(MemberListRequest { linearizable: false }).await?;
    Ok(list.members.into_iter().map(|member| (format!("{:x}", member.id), member.peer_urls)).collect())
}

fn configured_size(etcd: &Settings) -> usize {
    let entries = etcd.list("initial-cluster");
    let names: BTreeSet<_> = entries.iter().map(|entry| entry.split('=').next()).collect();
    etcd.get("discovery").split_once("?size=").and_then(|(_, size)| size.parse().ok()).unwrap_or(names.len())
}

pub fn bootstrap(etcd: &Settings) -> Bootstrap {
    let (name, entries) = (etcd.get("name").to_owned(), etcd.list("initial-cluster"));
    let peer_urls: Vec<String> =
        entries.iter().filter_map(|it| Some(it.strip_prefix(&name)?.strip_prefix('=')?.into())).collect();
    if etcd.get("discovery").starts_with("lan://") {
        Bootstrap::Automatic
    } else if ["discovery", "discovery-srv", "discovery-token"].iter().any(|name| etcd.given(name).is_some())
    {
        Bootstrap::External
    } else if peer_urls.is_empty() {
        Bootstrap::Automatic
    } else {
        Bootstrap::Static { name, peer_urls }
    }
}

async fn stopped_daemons() -> Result<Vec<String>> {
    let units = "etcd.service fleetd.service locksmithd.service netd.service netd-firewall.service \
                 proad-worker.service update-engine.service";
    let table = systemctl(&format!("list-units --all --plain --no-legend {units}")).await?;
    let problems = table.lines().filter_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["netd.service", _, "inactive", ..] | [_, _, "active", ..] | [_, "masked", ..] | [] => None,
        [unit, ..] => Some(format!("{unit} is not running")),
    });
    Ok(problems.collect())
}

pub async fn update(daemon: &Daemon) -> Update {
    let query = async {
        let updater = Updater::connect(daemon.update_setting("bus").as_ref()).await?;
        Result::Ok((updater.status().await?, updater.last_attempt().await?.1))
    };
    let ((_, progress, operation, ..), error) = probe(query).await.unwrap_or_default();
    let (server, strategy) = (daemon.update_setting("server"), daemon.update_setting("reboot-strategy"));
    Update {
        state: operation.trim_start_matches("UPDATE_STATUS_").to_lowercase().replace('_', "-"),
        percent: (progress * 100.0) as u8,
        error: redact(&error),
        server: redact(server),
        group: daemon.update_setting("group").to_owned(),
        packages_unix_s: read(PACKAGES_DATE_FILE).trim().parse().ok(),
        reboots: strategy != "off"
            && daemon.update_setting("reboot-window-start").is_empty()
            && (!strategy.is_empty() || !matches!(server, "" | "disabled")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_id_decides_whether_a_member_has_a_leader() {
        let status =
            |leader, error: &str| StatusResponse { leader, errors: vec![error.into()], ..Default::default() };
        assert!(has_leader(Some(&status(7, "no leader"))));
        assert!(!has_leader(Some(&status(0, "any text"))));
        assert!(!has_leader(None));
    }
}
