//! A member whose data are a copy of those of another one that runs: two machines of one disk.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use proa_base::ids::MachineId;
use proa_etcd_member::node::{NodeError, write_durably};
use proa_etcd_replica::founding::Beacon;

use crate::air::{Heard, open};
use crate::lan::{LanConfig, LanError, encode_promise, found, read_promise};

/// The file in the data dir with the address that the member was last reached at, and on a second line the
/// boot of its machine in which that was.
const ADDRESS_FILE: &str = "address";
/// Where Linux has a boot's id.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// The file in the data dir that says whose copy they are, until they are out of the way.
const COPIED_FILE: &str = "copied";
/// How long a member with another address than before listens for another one with its id: that sends a
/// beacon every second.
const LISTEN: Duration = Duration::from_millis(3_500);
/// How long one at its place does. Whoever took that place meanwhile answers at once, unless a key closes the
/// cluster: then it has to have heard the question's seal first.
const GLANCE: Duration = Duration::from_millis(300);
const SEALED_GLANCE: Duration = Duration::from_millis(1_300);
/// How long unconfirmed beacons with this machine's ID delay the start. In a large cluster, the original
/// can take many seconds to echo a nonce. Without a limit, a replayed beacon would keep the member down.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(120);
/// Between two questions.
const ASK_EVERY: Duration = Duration::from_millis(100);

/// A member that runs, and whose data are here as well.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Original {
    /// Its peer URL.
    pub peer_url: String,
    /// The machine id that it has, and this machine had.
    pub machine: MachineId,
}

/// Whether the data here are a copy, and the machine that they come from runs.
///
/// A copied disk is in another machine, so its address is another one than the data were last used at. A
/// member that has the address of before asks but shortly, once a boot: the copy may have been started while
/// its machine was off.
///
/// # Errors
/// See [`LanError`].
pub async fn original(config: &LanConfig) -> Result<Option<Original>, LanError> {
    let path = config.data_dir.join(ADDRESS_FILE);
    let known = std::fs::read_to_string(&path).unwrap_or_default();
    let here = format!("{}\n{}", config.peer_url, std::fs::read_to_string(BOOT_ID).unwrap_or_default());
    if known == here {
        return Ok(None);
    }
    let is_at_its_place = known.lines().next() == Some(&config.peer_url);
    let air = open(config).map_err(config.network())?;
    let patience = match (is_at_its_place, &config.key) {
        (false, _) => LISTEN,
        (true, None) => GLANCE,
        (true, Some(_)) => SEALED_GLANCE,
    };
    let (mut end, latest) = (Instant::now() + patience, Instant::now() + CONFIRMATION_TIMEOUT);
    // Of two that only listen one goes on.
    let is_original = |heard: &Beacon| {
        is_twin(config, heard) && (heard.member.is_some() || heard.peer_url < config.peer_url)
    };
    while Instant::now() < end {
        // Two copies that start at the same time hear each other.
        air.send(&Beacon::of_listener(&config.myself())).await;
        let pause = (Instant::now() + ASK_EVERY).min(end);
        while let Some(heard) = air.receive(pause).await {
            match heard {
                Heard::Fresh(heard) if is_original(&heard) => {
                    return Ok(Some(Original { peer_url: heard.peer_url, machine: config.machine }));
                }
                Heard::Unconfirmed(heard) if is_original(&heard) => end = latest.min(Instant::now() + LISTEN),
                Heard::Fresh(_) | Heard::Unconfirmed(_) | Heard::Other => {}
            }
        }
    }
    write_durably(&path, here.as_bytes())?;
    Ok(None)
}

fn is_twin(config: &LanConfig, heard: &Beacon) -> bool {
    heard.token == config.cluster && heard.machine == config.machine && heard.peer_url != config.peer_url
}

/// Whether a machine with this member's data wants to know if this member runs.
pub fn asks_for(config: &LanConfig, heard: &Beacon) -> bool {
    is_twin(config, heard) && heard.member.is_none()
}

/// Tells others with the same data that the member here is on its way. Ends only with an error.
///
/// # Errors
/// See [`LanError`].
pub async fn claim(config: &LanConfig) -> Result<(), LanError> {
    let Some(cluster) = found(config)? else { return Ok(()) };
    let air = open(config).map_err(config.network())?;
    let beacon = Beacon::of_member(&config.myself(), cluster);
    air.repeat(&beacon, ASK_EVERY, |_| false).await
}

/// Writes down that the data here are a copy. Until [`set_aside`] has ended no member may start with them.
///
/// # Errors
/// The system's.
pub fn mark(data_dir: &Path, original: &Original) -> Result<(), NodeError> {
    write_durably(
        &data_dir.join(COPIED_FILE),
        format!("{} {}", original.machine, original.peer_url).as_bytes(),
    )
}

/// What [`mark`] wrote, if it still holds.
pub fn marked(data_dir: &Path) -> Option<Original> {
    let text = std::fs::read_to_string(data_dir.join(COPIED_FILE)).ok()?;
    let (machine, peer_url) = text.split_once(' ')?;
    Some(Original { peer_url: peer_url.to_owned(), machine: machine.parse().ok()? })
}

/// Takes a mark back.
///
/// # Errors
/// The system's.
pub fn unmark(data_dir: &Path) -> io::Result<()> {
    std::fs::remove_file(data_dir.join(COPIED_FILE))
}

/// Moves a member's data to a folder of their own in the data dir, and says which. What stays is the word that
/// their cluster runs elsewhere: this machine may enter it, and founds none.
///
/// # Errors
/// The system's. The mark is there until all is done, so that the next start goes on with it.
pub fn set_aside(config: &LanConfig, original: &Original) -> Result<PathBuf, NodeError> {
    let name = format!("copied-from-{}", original.machine);
    let aside = config.data_dir.join(&name);
    let promise = [aside.join("founding"), config.promise_path()].into_iter().find(|path| path.exists());
    let promise = promise.map(|path| read_promise(&path)).transpose()?.unwrap_or_default();
    let failed = |source| NodeError::Io { action: "move data to", path: aside.clone(), source };
    clear(&config.data_dir, &name).map_err(failed)?;
    write_durably(&config.promise_path(), &encode_promise(&promise.of_copy(&config.cluster)))?;
    unmark(&config.data_dir).map_err(failed)?;
    Ok(aside)
}

/// Moves all but the mark to the folder `name`; what is in there already stays as it is.
fn clear(data_dir: &Path, name: &str) -> io::Result<()> {
    let aside = data_dir.join(name);
    std::fs::create_dir_all(&aside)?;
    proa_etcd_member::log_dir::set_aside(data_dir, name)?;
    for entry in std::fs::read_dir(data_dir)? {
        let path = entry?.path();
        let here = path.file_name().filter(|here| *here != name && *here != COPIED_FILE);
        if let Some(to) = here.map(|here| aside.join(here)).filter(|to| !to.exists()) {
            std::fs::rename(&path, to)?;
        }
    }
    std::fs::File::open(&aside)?.sync_all()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::lan::tests::config;
    use proa_etcd_replica::Founded;
    use proa_etcd_replica::founding::{Decision, Founding, Promise};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_copy_hears_its_original_and_a_member_at_its_place_asks_but_shortly() {
        let folder = tempfile::tempdir().unwrap();
        let first = config(3, 0, 1, &folder);
        let moved = LanConfig { peer_url: "http://127.0.0.1:999".into(), ..first.clone() };
        std::fs::create_dir_all(&first.data_dir).unwrap();
        assert_eq!(original(&first).await.unwrap(), None, "nobody else is there");
        let begin = Instant::now();
        assert_eq!(original(&first).await.unwrap(), None);
        assert!(begin.elapsed() < LISTEN, "it is where it was, and hardly waits");

        // A copy of the data on another machine, while the original runs.
        let founded = Founded::by(&first.cluster, &[first.machine].into(), |_| None);
        let beacon = Beacon::of_member(&first.myself(), founded.cluster());
        let air = open(&first).unwrap();
        let task = tokio::spawn(async move {
            loop {
                air.send(&beacon).await;
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
        let found = original(&moved).await.unwrap().unwrap();
        assert_eq!(found.peer_url, first.peer_url);
        // It was started while the other one was away, and took its place.
        std::fs::write(moved.data_dir.join(ADDRESS_FILE), &moved.peer_url).unwrap();
        assert_eq!(original(&moved).await.unwrap(), Some(found));
        std::fs::remove_file(moved.data_dir.join(ADDRESS_FILE)).unwrap();
        task.abort();

        // Two copies that start together: one of them goes on.
        let (one, other) = tokio::join!(original(&first), original(&moved));
        let found = [one.unwrap(), other.unwrap()];
        assert_eq!(found.iter().flatten().count(), 1, "{found:?}");
    }

    /// A member among hundreds of machines.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_copy_waits_for_an_original_that_is_slow_to_echo_its_nonce() {
        let folder = tempfile::tempdir().unwrap();
        let key = folder.path().join("key");
        std::fs::write(&key, proa_key::ClusterKey::from_random([1; 16]).reveal()).unwrap();
        let first = LanConfig { key: Some(key), ..config(6, 0, 1, &folder) };
        let copy = LanConfig { peer_url: "http://127.0.0.1:999".into(), ..first.clone() };
        let founded = Founded::by(&first.cluster, &[first.machine].into(), |_| None);
        let (air, beacon) = (open(&first).unwrap(), Beacon::of_member(&first.myself(), founded.cluster()));
        let slow = async {
            let end = Instant::now() + LISTEN + SEALED_GLANCE;
            while Instant::now() < end {
                air.send(&beacon).await;
                tokio::time::sleep(ASK_EVERY).await;
            }
            air.repeat(&beacon, ASK_EVERY, |_| false).await
        };
        tokio::select! {
            found = original(&copy) => assert_eq!(found.unwrap().unwrap().peer_url, first.peer_url),
            _ = slow => {}
        }
    }

    #[test]
    fn a_machine_whose_data_were_a_copy_founds_no_cluster_of_its_own() {
        let folder = tempfile::tempdir().unwrap();
        let copy = config(5, 0, 1, &folder);
        let dir = &copy.data_dir;
        let committed = Promise { committed: Some([copy.machine].into()), ..Promise::default() };
        std::fs::create_dir_all(dir.join("log")).unwrap();
        std::fs::write(copy.promise_path(), encode_promise(&committed)).unwrap();
        std::fs::write(dir.join("identity"), "of the member").unwrap();
        let original = Original { peer_url: "http://127.0.0.1:999".into(), machine: copy.machine };
        mark(dir, &original).unwrap();
        assert_eq!(marked(dir), Some(original.clone()));

        // The power goes when a part is done.
        let aside = dir.join(format!("copied-from-{}", copy.machine));
        std::fs::create_dir(&aside).unwrap();
        std::fs::rename(dir.join("identity"), aside.join("identity")).unwrap();
        let other = LanConfig { machine: crate::lan::tests::machine(9), ..copy.clone() };
        assert_eq!(set_aside(&other, &original).unwrap(), aside);
        assert!(aside.join("identity").exists() && aside.join("log").exists() && marked(dir).is_none());
        let mut left: Vec<_> =
            std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        left.sort();
        assert_eq!(left, [aside.file_name().unwrap(), "founding".as_ref()]);

        // Nobody is heard, and one machine would do to found a cluster.
        let promise = read_promise(&other.promise_path()).unwrap();
        let runs = Founded::by(&copy.cluster, &[copy.machine].into(), |_| None).cluster();
        let mut founding = Founding::new(other.myself(), promise, 0);
        for now_ms in (0..60_000).step_by(250) {
            assert_eq!(founding.step(now_ms).decision, Decision::Standby(runs.clone()));
        }
    }
}
