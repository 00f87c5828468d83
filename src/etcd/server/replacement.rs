//! Member replacement in a store with LAN discovery: the leader's policy, and the return of a removed member.
//!
//! A member that learns of its removal records that and exits. Its next start archives the data and continues
//! as a standby. It does not apply for membership until the store has been complete without it, because that
//! would undo `etcdctl member remove` and `proactl retire`.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, io};

use proa_base::reboot_lock::{Intent, holder_key, intent_key};
use proa_etcd_api::etcdserverpb::RangeRequest;
use proa_etcd_client::prefix_range;
use proa_etcd_member::log_dir;
use proa_etcd_member::node::{Node, NodeError, ReplacementPolicy, write_durably};
use proa_etcd_replica::founding::{Cluster, Machines, Promise};
use tokio::sync::watch;

use crate::config::Config;
use crate::identities::read;
use crate::lan::{self, LanConfig, LanError, encode_promise};
use crate::run::RunError;

/// The file with the name of the archive, until all data has been moved there.
const ARCHIVING_FILE: &str = "archiving";
/// The file that keeps a removed member from taking its own vacancy.
const REMOVED_FILE: &str = "removed";
/// The prefix of archives, which `proactl restore` uses too.
const ARCHIVE_PREFIX: &str = "before-";
/// A fifth of the shortest timeout, so a reboot is known well before it could be mistaken for a death.
const POLICY_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the member informed of coordinated reboots.
pub async fn update_policy(node: Node, timeout: Duration) {
    loop {
        if node.now().is_leader {
            node.set_replacement_policy(ReplacementPolicy { timeout, rebooting: rebooting(&node) });
        }
        tokio::time::sleep(proa_base::tick::until_next(POLICY_INTERVAL)).await;
    }
}

/// The members whose machines hold a reboot lock with a live lease.
fn rebooting(node: &Node) -> Vec<u64> {
    let prefix = holder_key("");
    let (key, range_end) = prefix_range(prefix.as_bytes());
    let holders = read(node, &RangeRequest { key, range_end, ..RangeRequest::default() });
    let members = holders.iter().filter_map(|holder| {
        let key = intent_key(str::from_utf8(&holder.key[prefix.len()..]).ok()?).into();
        let intent = read(node, &RangeRequest { key, ..RangeRequest::default() }).pop()?;
        Some(serde_json::from_slice::<Intent>(&intent.value).ok()?.member)
    });
    members.collect()
}

/// Records that this member was removed, so that its next start neither uses the data nor bootstraps a store.
///
/// # Errors
/// The data directory cannot be written.
pub fn record_removal(lan: &LanConfig, cluster_id: u64) -> Result<(), LanError> {
    let cluster = lan::found(lan)?.unwrap_or(Cluster { id: cluster_id, founders: Machines::new() });
    let promise = Promise { outside: Some(cluster), ..Promise::default() };
    write_durably(&lan.promise_path(), &encode_promise(&promise))?;
    let unix_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let mut names = (unix_s..).map(|time| format!("{ARCHIVE_PREFIX}{time}"));
    let name = names.find(|name| !lan.data_dir.join(name).exists()).expect("the range has no end");
    write_durably(&lan.data_dir.join(ARCHIVING_FILE), name.as_bytes())?;
    tracing::warn!("after a restart, this machine continues as a standby");
    Ok(())
}

/// Archives the data of a removed member. An interrupted run is completed by the next one.
///
/// # Errors
/// The data cannot be moved.
pub fn archive_if_removed(config: &Config) -> Result<(), RunError> {
    let (data_dir, marker) = (&config.data_dir, config.data_dir.join(ARCHIVING_FILE));
    let Ok(name) = fs::read_to_string(&marker) else { return Ok(()) };
    let archive = data_dir.join(&name);
    let failed = |source| NodeError::Io { action: "move data to", path: archive.clone(), source };
    if config.is_alone && !archive.exists() {
        // The operator is recovering the store from this data.
        return Ok(fs::remove_file(&marker).map_err(failed)?);
    }
    if !archive.exists() {
        if !data_dir.join("log").exists() {
            // An interrupted run may have left a dangling link to a separate log directory.
            log_dir::settle(data_dir, config.log_dir.as_deref())?;
        }
        log_dir::set_aside(data_dir, &name).and_then(|()| fs::create_dir(&archive)).map_err(failed)?;
    }
    move_member(data_dir, &archive).map_err(failed)?;
    tracing::warn!(
        "this machine's member was removed from the store; its data is kept in {}",
        archive.display()
    );
    Ok(())
}

fn move_member(data_dir: &Path, archive: &Path) -> io::Result<()> {
    for entry in fs::read_dir(data_dir)? {
        let name = entry?.file_name();
        let stays = [ARCHIVE_PREFIX, ARCHIVING_FILE, "founding", "copied-from-", "restored", "lost+found"];
        if !stays.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            fs::rename(data_dir.join(&name), archive.join(&name))?;
        }
    }
    fs::File::open(archive)?.sync_all()?;
    fs::rename(data_dir.join(ARCHIVING_FILE), data_dir.join(REMOVED_FILE))?;
    fs::File::open(data_dir)?.sync_all()
}

/// On the machine of a removed member, waits until the store is complete again.
pub async fn wait_for_successor(lan: &LanConfig, peer_urls: &mut watch::Receiver<Vec<String>>) {
    let marker = lan.data_dir.join(REMOVED_FILE);
    if !marker.exists() {
        return;
    }
    tracing::info!(
        "a removed member does not take its own vacancy; to allow that, delete {} and restart etcd",
        marker.display()
    );
    let is_complete = peer_urls.wait_for(|urls| urls.len() >= lan.size).await.is_ok();
    if is_complete && let Err(error) = fs::remove_file(&marker) {
        tracing::warn!("cannot delete {}: {error}", marker.display());
    }
}
