//! Machines of the image that users get, which follow an update server on this host.

use std::ops::{Deref, DerefMut};
use std::{env, path::Path};

use proa_qemu::{Outside, machine::CONTAINERS_MEMORY_MIB};

pub use crate::emulated::TIMEOUT as PATIENCE;
use crate::{emulated::Emulated, prerequisites::image_dir, publisher::Publisher};

/// The releases of tests/releases that no machine may keep.
pub const BAD_RELEASES: [&str; 9] = [
    "kernel-crash",
    "kernel-hang",
    "kernel-invalid",
    "kernel-panic",
    "init-crash",
    "init-hang",
    "store-dead",
    "unit-dead",
    "containers-dead",
];

/// The bad releases that `PROA_BAD_RELEASES` selects, or else `usual`: a comma-separated list of
/// names and of the groups `kernels`, `userlands` and `all`.
pub fn bad_releases(usual: &str) -> Vec<&'static str> {
    let wanted = env::var("PROA_BAD_RELEASES").unwrap_or_else(|_| usual.to_owned());
    let select = |selector: &str| {
        let selected = Vec::from_iter(BAD_RELEASES.into_iter().filter(|name| {
            let group = if name.starts_with("kernel-") { "kernels" } else { "userlands" };
            [*name, group, "all"].contains(&selector)
        }));
        assert!(!selected.is_empty(), "{selector} is not kernels, userlands, all or one of {BAD_RELEASES:?}");
        selected
    };
    wanted.split(',').flat_map(select).collect()
}

/// The version of a test's release, above that of any image.
pub fn version(number: usize) -> String {
    format!("1000.0.{number}")
}

/// One machine as the update server sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    pub machine: String,
    pub version: String,
    pub status: String,
    /// Why it was offered nothing when it asked last; a dash when it was.
    pub refusal: String,
}

/// Machines, and who publishes releases for them.
pub struct Bench {
    pub publisher: Publisher,
    // Last, because it has the publisher's directory.
    machines: Emulated,
}

impl Deref for Bench {
    type Target = Emulated;

    fn deref(&self) -> &Emulated {
        &self.machines
    }
}

impl DerefMut for Bench {
    fn deref_mut(&mut self) -> &mut Emulated {
        &mut self.machines
    }
}

impl Bench {
    /// Switches `size` machines on, once `prepare` has made its releases.
    pub fn boot(size: u8, prepare: impl FnOnce(&Publisher, &Path)) -> Self {
        Self::boot_with(size, "", prepare)
    }

    /// Like [`Self::boot`], with additional kernel parameters.
    pub fn boot_with(size: u8, parameters: &str, prepare: impl FnOnce(&Publisher, &Path)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let publisher = Publisher::start(dir.path());
        prepare(&publisher, &image_dir());
        let words = format!(
            "update.server={} update.group=stable update.reboot-strategy=etcd-lock update.poll-interval=5s \
             update.lock-interval=2s update.good-after=5s update.boot-deadline=120s {parameters}",
            publisher.url()
        );
        // The units of a cluster are containers.
        let memory_mib = (size > 1).then_some(CONTAINERS_MEMORY_MIB);
        Self { publisher, machines: Emulated::new(dir, size, &words, Outside::Host).power_on(memory_mib) }
    }

    /// Waits until the server's table of machines is as `wanted`.
    pub fn wait_for_table(&self, what: &str, wanted: impl Fn(&[Seen]) -> bool) {
        self.wait_for(what, || {
            let seen = self.seen();
            if wanted(&seen) { Ok(()) } else { Err(format!("the server knows {seen:?}")) }
        });
    }

    /// The server's table of machines.
    pub fn seen(&self) -> Vec<Seen> {
        let table = self.publisher.omahactl(&["instance", "list", "--no-legend"]);
        let line = |line: &str| {
            // Cells are padded with tabs to their column's width, and never empty.
            let cells: Vec<&str> = line.split('\t').map(str::trim).filter(|cell| !cell.is_empty()).collect();
            let [machine, _, _, version, status, _, refusal] = cells[..] else { panic!("a row: {line:?}") };
            let [machine, version, status, refusal] = [machine, version, status, refusal].map(str::to_owned);
            Seen { machine, version, status, refusal }
        };
        table.lines().map(line).collect()
    }

    /// How often a machine started a slot.
    pub fn starts(&self, number: usize, letter: char) -> usize {
        starts(&self.cluster.machines[number].serial_text(), letter)
    }

    /// The starts of both slots, of each machine.
    pub fn all_starts(&self) -> Vec<(usize, usize)> {
        let both = |number| (self.starts(number, 'A'), self.starts(number, 'B'));
        (0..self.cluster.machines.len()).map(both).collect()
    }
}

/// How often a console shows the start of a slot, by what the first stage says of each. Where that
/// starts the slot's own kernel, it says the same once more under that one.
pub fn starts(console: &str, letter: char) -> usize {
    let is_start = |(slot, later): &(char, &str)| *slot == letter && !later.contains("starting kernel");
    slots_said(console).into_iter().filter(is_start).count()
}

/// The slots that the first stage named on a console, each with what was said until the next.
/// Not by lines: the kernel may say something in the middle of one.
pub fn slots_said(console: &str) -> Vec<(char, &str)> {
    let parts: Vec<&str> = console.split(" (partition ").collect();
    parts.windows(2).filter_map(|pair| Some((pair[0].chars().last()?, pair[1]))).collect()
}
