//! Freezes the containers that write to some volumes, and the units whose `StateDirectory=` is among them.
//!
//! `backup-freeze@SECONDS.service` freezes them, and thaws them when it stops for any reason. The freeze therefore
//! ends in time even if this process dies or hangs. Only one freeze may be in progress on a machine.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use proa_system::systemd;
use proa_volume_model::source;

use crate::place::Place;
use crate::users::{self, Reach};
use crate::{Error, RUNTIME_DIRECTORY, Result, child};

/// The unit reads the paths of the `cgroup.freeze` files from this one, in [`RUNTIME_DIRECTORY`].
const LIST_FILE: &str = "frozen";
const CGROUP_ROOT: &str = "/sys/fs/cgroup";
/// The parent of each `StateDirectory=`. Source: systemd.exec(5).
const STATE_ROOT: &str = "/var/lib";
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A freeze in progress. Dropping it thaws the containers.
pub(crate) struct Freeze {
    /// The cgroups that this freeze has changed. A container that its user has paused stays paused.
    own: Vec<PathBuf>,
    writers: BTreeSet<PathBuf>,
    start: Instant,
    limit: Duration,
}

fn cgroups(places: &[Place]) -> Result<BTreeSet<PathBuf>> {
    let mut all = BTreeSet::new();
    for place in places {
        for writer in users::writers(place, Reach::Overlapping)? {
            if writer.cgroup.as_os_str().is_empty() {
                return Err(Error::Invalid(format!(
                    "cannot freeze the container {:.12}, which writes to {}: it has no cgroup",
                    writer.id, place.source
                )));
            }
            all.insert(Path::new(CGROUP_ROOT).join(writer.cgroup));
        }
    }
    // The check of a source keeps Proa's own daemons out, which include this process.
    let may_be_state =
        |it: &&str| source::contains(STATE_ROOT, it) && source::is_host_path(it) && source::check(it).is_ok();
    let directories = Vec::from_iter(places.iter().map(|it| it.source.as_str()).filter(may_be_state));
    if !directories.is_empty() {
        let units = systemd::show("ControlGroup,StateDirectory", &["*.service"])
            .map_err(Error::io("list the units"))?;
        all.extend(state_owners(&units, &directories));
    }
    Ok(all)
}

/// The cgroups of the running units that keep their state in one of some directories, from `systemctl show`.
fn state_owners(units: &str, directories: &[&str]) -> Vec<PathBuf> {
    let is_inside =
        |name: &str| directories.iter().any(|it| source::contains(it, &format!("{STATE_ROOT}/{name}")));
    let owners = units
        .split("\n\n")
        .filter(|it| systemd::property(it, "StateDirectory").split_whitespace().any(is_inside));
    let cgroups = owners.filter_map(|it| systemd::property(it, "ControlGroup").strip_prefix('/'));
    cgroups.map(|it| Path::new(CGROUP_ROOT).join(it)).collect()
}

/// A cgroup that has been removed has no processes either.
fn is_quiet(cgroup: &Path) -> bool {
    match fs::read_to_string(cgroup.join("cgroup.events")) {
        Ok(events) => events.lines().any(|it| it == "frozen 1"),
        Err(_) => !cgroup.exists(),
    }
}

/// Ends the freeze of a process that has died, without waiting for its time limit.
///
/// # Errors
/// systemd does not respond.
pub fn end_abandoned() -> Result {
    if Path::new(RUNTIME_DIRECTORY).join(LIST_FILE).exists() { end() } else { Ok(()) }
}

fn end() -> Result {
    child::output(Command::new("systemctl").args(["stop", "backup-freeze@*.service"])).map(drop)
}

impl Freeze {
    /// Returns once no process of a writer runs any more.
    pub fn begin(places: &[Place], limit_s: u64) -> Result<Self> {
        let (writers, list) = (cgroups(places)?, Path::new(RUNTIME_DIRECTORY).join(LIST_FILE));
        let own: Vec<PathBuf> = writers.iter().filter(|it| !is_quiet(it)).cloned().collect();
        let freeze = Self { own, writers, start: Instant::now(), limit: Duration::from_secs(limit_s) };
        if !freeze.own.is_empty() {
            let lines: String =
                freeze.own.iter().map(|it| format!("{}/cgroup.freeze\n", it.display())).collect();
            fs::write(&list, lines).map_err(Error::file("write", &list))?;
            child::output(
                Command::new("systemctl").args(["start", &format!("backup-freeze@{limit_s}.service")]),
            )?;
        }
        while !freeze.own.iter().all(|it| is_quiet(it)) {
            freeze.check()?;
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(freeze)
    }

    /// Fails once the time is up. Without a writer, nobody is waiting.
    pub fn check(&self) -> Result {
        if self.own.is_empty() || self.start.elapsed() < self.limit {
            return Ok(());
        }
        Err(Error::Invalid(format!(
            "the changes cannot be found and copied within a pause of {} s; in x-proa.backup, raise max_pause, or use \
             dump for a database, or live for independent files",
            self.limit.as_secs()
        )))
    }

    /// Thaws the containers. Returns the length of the pause; `None` if a writer has started or was resumed.
    pub fn finish(self, places: &[Place]) -> Result<Option<Duration>> {
        let is_intact =
            cgroups(places)?.is_subset(&self.writers) && self.writers.iter().all(|it| is_quiet(it));
        self.check()?;
        Ok(is_intact.then(|| if self.own.is_empty() { Duration::ZERO } else { self.start.elapsed() }))
    }
}

impl Drop for Freeze {
    fn drop(&mut self) {
        // This is faster than the unit, which also covers a failure here.
        self.own.iter().for_each(|it| drop(fs::write(it.join("cgroup.freeze"), "0")));
        if !self.own.is_empty() {
            let _ = end();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    #[test]
    fn only_a_running_unit_with_its_state_in_the_data_is_frozen() {
        let units = "ControlGroup=/db.service\nStateDirectory=other db/wal\n\nControlGroup=\nStateDirectory=db\n\n\
                     ControlGroup=/dbus.service\nStateDirectory=dbus\n\nControlGroup=/web.service\nStateDirectory=\n";
        assert_eq!(super::state_owners(units, &["/var/lib/db"]), [Path::new("/sys/fs/cgroup/db.service")]);
    }
}
