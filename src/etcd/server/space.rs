//! The quota and its NOSPACE alarm.
//!
//! Free disk space is measured here too, but raises no alarm, which would stop the whole cluster:
//! the member's health monitor handles it.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use proa_etcd_api::command::{Command, command::Op};
use proa_etcd_api::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction};
use proa_etcd_member::database::Size;
use proa_etcd_member::node::{LOW_BYTES, Node};
use proa_etcd_store::{Raiser, Reply, is_essential, takes_space};

/// How often the disk is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// The database's files may take this many times the quota while deleted data
/// waits to be given back: merging rewrites at most all of it once.
const MOST_TIMES_QUOTA: u64 = 2;
/// And this much beside, however small the quota: eight files of 8 MiB gather
/// before they are merged, and half as much is in memory on its way to files.
const MERGING_BYTES: u64 = 96 << 20;
/// Of the quota, what must be regained before writes are
/// taken again, so that the alarm does not flutter.
const REGAIN_PERCENT: u64 = 5;
/// With a cluster key, the replicated alarm waits until the data is this many times the quota.
/// Deletions cannot be refused and each one takes up to the size of what it deletes, so apps that
/// stop at 90 % can still double their data. The alarm would then block operators, too.
const RESERVE_TIMES_QUOTA: u64 = 3;

/// What was last seen of the disk.
#[derive(Debug, Default)]
pub struct Space {
    low: AtomicBool,
    /// Whether all growth is refused, by the replicated alarm.
    exhausted: AtomicBool,
    /// Prefixes that stay writable above the quota; `None` without a cluster key, where any client
    /// could write there.
    reserved_prefixes: Option<Vec<String>>,
    total_bytes: AtomicU64,
    in_use_bytes: AtomicU64,
    spare_bytes: AtomicU64,
}

/// One look at the disk.
#[derive(Clone, Copy, Debug)]
struct Seen {
    /// Bytes of the database's files.
    total_bytes: u64,
    /// What of them is not merely waiting to be given back.
    in_use_bytes: u64,
    free_bytes: u64,
}

impl Space {
    /// `reserved_prefixes` are those that only machines and operators can write, if there are such.
    pub fn new(reserved_prefixes: Option<Vec<String>>) -> Self {
        Self { reserved_prefixes, ..Self::default() }
    }

    /// Whether this member refuses `op` because of the quota.
    pub fn refuses(&self, op: &Op) -> bool {
        let may_use_reserve = || {
            let prefixes = self.reserved_prefixes.as_deref();
            !self.exhausted.load(Ordering::Relaxed) && prefixes.is_some_and(|all| is_essential(op, all))
        };
        self.is_low() && takes_space(op) && !may_use_reserve()
    }

    /// Whether the quota is exceeded, so that writes that grow the database are to be refused.
    pub fn is_low(&self) -> bool {
        self.low.load(Ordering::Relaxed)
    }

    /// Bytes of the database on the disk.
    pub fn database_bytes(&self) -> u64 {
        self.total_bytes.load(Ordering::Relaxed)
    }

    /// The size that the database may reach: the quota, or what the disk allows if that is less.
    pub fn capacity_bytes(&self, quota_bytes: u64) -> u64 {
        match self.total_bytes.load(Ordering::Acquire) {
            // The disk has not been measured yet.
            0 => quota_bytes,
            files_bytes => {
                quota_bytes.min(files_bytes.saturating_add(self.spare_bytes.load(Ordering::Relaxed)))
            }
        }
    }

    /// How large the database is, as last seen.
    pub fn size(&self) -> Size {
        Size {
            total_bytes: self.total_bytes.load(Ordering::Relaxed),
            in_use_bytes: self.in_use_bytes.load(Ordering::Relaxed),
        }
    }
}

/// Whether the quota is exceeded, given whether it was.
///
/// What has been deleted and compacted comes back by itself a little later, so
/// the quota counts what is in use; but the disk must bear the rest meanwhile.
fn is_over_quota(was_short: bool, seen: Seen, quota_bytes: u64) -> bool {
    let regained = if was_short { REGAIN_PERCENT } else { 0 };
    let most = quota_bytes - quota_bytes / 100 * regained;
    let most_total = most.saturating_mul(MOST_TIMES_QUOTA).saturating_add(MERGING_BYTES);
    seen.in_use_bytes > most || seen.total_bytes > most_total
}

/// Measures the database and the disk for as long as the process lives.
pub async fn watch(space: Arc<Space>, node: Node, folder: std::path::PathBuf, quota_bytes: u64) {
    let mut alarms = None;
    let has_reserve = space.reserved_prefixes.is_some();
    let alarm_bytes = quota_bytes.saturating_mul(if has_reserve { RESERVE_TIMES_QUOTA } else { 1 });
    loop {
        let (look, at) = (folder.clone(), node.clone());
        match tokio::task::spawn_blocking(move || look_at(&look, at.view().view.size().in_use_bytes)).await {
            Ok(Ok(seen)) => {
                node.set_free_bytes(seen.free_bytes);
                space.in_use_bytes.store(seen.in_use_bytes, Ordering::Relaxed);
                space.spare_bytes.store(seen.free_bytes.saturating_sub(LOW_BYTES), Ordering::Relaxed);
                // After the free space, because this marks the disk as measured.
                space.total_bytes.store(seen.total_bytes, Ordering::Release);
                space.low.store(is_over_quota(space.is_low(), seen, quota_bytes), Ordering::Relaxed);
                let was_exhausted = space.exhausted.load(Ordering::Relaxed);
                space.exhausted.store(is_over_quota(was_exhausted, seen, alarm_bytes), Ordering::Relaxed);
                node.set_over_quota(has_reserve && space.is_low());
                // A task of its own, because a proposal can take seconds.
                alarms.get_or_insert_with(|| tokio::spawn(keep_alarms(Arc::clone(&space), node.clone())));
            }
            Ok(Err(error)) => tracing::warn!("{}: {error}", folder.display()),
            Err(_) => return,
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Keeps this member's alarm in step with its quota. As the leader, also clears the alarms of absent
/// members while the data is within the quota, because they cannot clear their own.
async fn keep_alarms(space: Arc<Space>, node: Node) {
    loop {
        // Compared with what is raised, not with what was done last: an alarm
        // may be of an earlier run, and somebody may have cleared it by hand.
        let at = node.clone();
        let raised =
            tokio::task::spawn_blocking(move || (at.raiser(AlarmType::Nospace), at.orphaned_alarms()));
        let Ok((raiser, orphaned)) = raised.await else { return };
        let (low, own_id) = (space.exhausted.load(Ordering::Relaxed), node.now().member_id);
        if must_change(raiser, low) && set_alarm(&node, own_id, low).await {
            tracing::warn!("alarm NOSPACE {}", if low { "raised" } else { "cleared" });
        }
        for member_id in orphaned {
            if !low && set_alarm(&node, member_id, false).await {
                tracing::warn!(
                    "cleared the NOSPACE alarm of member {member_id:x}, which is down or degraded"
                );
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Whether the member is to raise or clear its alarm. One that a client has raised stays until a client
/// clears it.
fn must_change(raiser: Option<Raiser>, is_short: bool) -> bool {
    match raiser {
        None => is_short,
        Some(Raiser::Member) => !is_short,
        Some(Raiser::Client) => false,
    }
}

async fn set_alarm(node: &Node, member_id: u64, on: bool) -> bool {
    let action = if on { AlarmAction::Activate } else { AlarmAction::Deactivate };
    let request = AlarmRequest { action: action as i32, member_id, alarm: AlarmType::Nospace as i32 };
    matches!(node.propose_as_member(Command { op: Some(Op::Alarm(request)) }).await, Ok(Reply::Alarm(_)))
}

fn look_at(folder: &Path, in_use_bytes: u64) -> io::Result<Seen> {
    Ok(Seen {
        total_bytes: size_of(folder)?,
        in_use_bytes,
        free_bytes: proa_base::disk::usable_bytes(folder)?,
    })
}

/// Bytes of all files below `folder`.
fn size_of(folder: &Path) -> io::Result<u64> {
    let mut sum = 0;
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        // Files come and go while the database merges them.
        let Ok(metadata) = entry.metadata() else { continue };
        sum += if metadata.is_dir() { size_of(&entry.path()).unwrap_or(0) } else { metadata.len() };
    }
    Ok(sum)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn room_must_be_regained_before_writes_are_taken_again() {
        const GIB: u64 = 1 << 30;
        let quota = 2 * GIB;
        #[rustfmt::skip]
        let rows = [
            ("plenty",              false, GIB,               GIB,       GIB,             false),
            ("quota exceeded",      false, quota + 1,         quota + 1, GIB,             true),
            ("just below again",    true,  quota - 1,         quota - 1, GIB,             true),
            ("well below",          true,  quota / 100 * 94,  quota,     GIB,             false),
            ("much to give back",   false, GIB,               2 * quota, GIB,             false),
            ("too much of it",      false, GIB,               5 * GIB,   GIB,             true),
            ("disk full",           false, GIB,               GIB,       0,               false),
        ];
        for (name, was_short, in_use_bytes, total_bytes, free_bytes, want) in rows {
            let seen = Seen { total_bytes, in_use_bytes, free_bytes };
            assert_eq!(is_over_quota(was_short, seen, quota), want, "{name}");
        }
    }

    #[test]
    fn the_capacity_is_the_quota_unless_the_disk_is_known_to_be_smaller() {
        let rows =
            [("not measured", 0, 0, 100), ("a large disk", 10, 500, 100), ("a small disk", 10, 20, 30)];
        for (name, files_bytes, spare_bytes, want) in rows {
            let space = Space {
                total_bytes: files_bytes.into(),
                spare_bytes: spare_bytes.into(),
                ..Space::default()
            };
            assert_eq!(space.capacity_bytes(100), want, "{name}");
        }
    }

    #[test]
    fn files_are_counted_below_the_folder() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join("sub")).unwrap();
        std::fs::write(folder.path().join("a"), [0; 10]).unwrap();
        std::fs::write(folder.path().join("sub/b"), [0; 5]).unwrap();
        let seen = look_at(folder.path(), 7).unwrap();
        assert_eq!((seen.total_bytes, seen.in_use_bytes), (15, 7));
        assert!(seen.free_bytes > 0);
    }
}
