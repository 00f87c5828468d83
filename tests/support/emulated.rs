//! A cluster of virtual machines that boot the image under test.

use std::path::Path;
use std::time::{Duration, Instant};

use proa_qemu::{Accel, Cluster, Fleet, Image, Machine, Outside};
use tempfile::TempDir;

use crate::{etcd::proa, prerequisites::image_dir, wait};

/// Longer than a download, two boots and the wait for health take on a busy host.
pub const TIMEOUT: Duration = Duration::from_secs(600);
/// The lines of each console in a failure's message.
const CONSOLE_LINES: usize = 40;

/// The machines and their directory.
pub struct Emulated {
    pub cluster: Cluster,
    /// The time from which [`Self::note`] counts.
    pub start: Instant,
    // Last, so that the machines end before their disks are deleted.
    directory: TempDir,
}

impl Emulated {
    /// Creates the machines, without power.
    pub fn new(directory: TempDir, size: u8, parameters: &str, outside: Outside) -> Self {
        let image = Image::open(&image_dir()).unwrap_or_else(|error| panic!("{error}"));
        let accel = Accel::find(&image, directory.path()).unwrap();
        println!("accelerator: {}", accel.name());
        let cluster = Cluster::new(&image, accel, size, parameters, outside, directory.path()).unwrap();
        Self { cluster, start: Instant::now(), directory }
    }

    /// Powers all machines on, with this much memory instead of the default.
    pub fn power_on(mut self, memory_mib: Option<u32>) -> Self {
        if let Some(memory_mib) = memory_mib {
            self.cluster.machines.iter_mut().for_each(|machine| machine.give_memory(memory_mib));
        }
        self.start = Instant::now();
        self.cluster.power_on().unwrap_or_else(|error| panic!("{error}"));
        self
    }

    /// A directory for the test's files.
    pub fn dir(&self) -> &Path {
        self.directory.path()
    }

    /// Logs a step with its time.
    pub fn note(&self, what: &str) {
        println!("{:6.1} s  {what}", self.start.elapsed().as_secs_f64());
    }

    /// Repeats `attempt` until it succeeds, or panics with its last error and the consoles.
    #[track_caller]
    pub fn wait_for<T>(&self, what: &str, attempt: impl FnMut() -> Result<T, String>) -> T {
        match wait::retry(TIMEOUT, Duration::from_millis(500), attempt) {
            Ok(result) => {
                self.note(what);
                result
            }
            Err(cause) => panic!("{what}: not within {TIMEOUT:?}: {cause}\n{}", self.consoles()),
        }
    }

    /// fleetctl for one machine's API.
    pub fn fleet(&self, number: usize) -> Fleet {
        Fleet { proa: proa(), endpoint: self.cluster.machines[number].fleet_endpoint(), identity: None }
    }

    /// The number of the machine whose console has shown this ID, or its first eight digits.
    pub fn number_of(&self, id: &str) -> usize {
        let line = format!("machine {}", &id[..8]);
        let found = self.cluster.machines.iter().position(|machine| machine.serial_text().contains(&line));
        found.unwrap_or_else(|| panic!("no console has shown the machine {id}"))
    }

    /// The last lines of each console.
    pub fn consoles(&self) -> String {
        let tail = |machine: &Machine| {
            let text = machine.serial_text();
            let lines = Vec::from_iter(text.lines());
            format!(
                "--- {}'s console ends:\n{}\n",
                machine.name(),
                lines[lines.len().saturating_sub(CONSOLE_LINES)..].join("\n")
            )
        };
        self.cluster.machines.iter().map(tail).collect()
    }
}
