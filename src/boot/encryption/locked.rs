//! The wait of a machine that cannot unlock or encrypt its `/var` yet.
//!
//! A locked machine runs no systemd. `/init` starts networkd in a chroot, from a copy of the configuration on the
//! boot partition, and continues the same boot afterwards.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use proa_base::{cmdline::Word, ids::MachineId, random::random};
use proa_config::encryption::Locked;
use proa_key::UnlockKey;

use super::early_network::{EarlyNetwork, addresses};
use super::gate::Gate;
use super::manual::Shared;
use super::network_record::{Record, Setup};
use super::{About, Result, measurement, tang};
use crate::{console, mounts::SYSROOT};

const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The time for a new network to get an address, before the machine reports that it has none.
const QUIET_TIME: Duration = Duration::from_secs(20);
/// The time after which another network configuration is tried. Spanning tree can delay DHCP for a minute.
const SETUP_TIME: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Whether an attempt can use the network.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Link {
    Offline,
    Online,
}

/// The circumstances of a wait.
pub struct Wait<'a> {
    pub gate: &'a Gate<'a>,
    /// Whether the volume exists, so that an operator can unlock it.
    pub has_data: bool,
    /// The time after which the boot fails. An outage of the Tang servers does not count.
    pub timeout: Option<Duration>,
}

impl Wait<'_> {
    /// Repeats `attempt` until it has opened the volume, or an operator has supplied a key. The network starts only
    /// if the first attempt fails.
    pub fn run(&self, mut attempt: impl FnMut(Link) -> Result) -> Result {
        let Err(reason) = attempt(Link::Offline) else { return Ok(()) };
        // The network's configuration is not measured.
        measurement::end();
        let Gate { volume, words, .. } = *self.gate;
        let record = Record::load(Path::new(SYSROOT)).unwrap_or_default();
        let key = UnlockKey::from_random(random().about("cannot generate a key")?);
        let mut locked = Locked {
            machine_id: record.machine_id.clone(),
            name: record.name.clone(),
            public_key: key.public(),
            reason,
            ..Locked::default()
        };
        if self.has_data {
            locked.uuid = volume.uuid().unwrap_or_default();
            locked.cluster_keys = volume.header().unwrap_or_default().cluster_keys();
        }
        let shared = Shared { gate: self.gate, key, locked: locked.into(), is_done: AtomicBool::new(false) };
        let mut networks = Networks::new(&record, words)?;
        std::thread::scope(|scope| {
            scope.spawn(|| shared.serve(words));
            let result = self.retry(&shared, &mut networks, attempt);
            shared.is_done.store(true, Ordering::Relaxed);
            result
        })
    }

    fn retry(
        &self,
        shared: &Shared,
        networks: &mut Networks,
        mut attempt: impl FnMut(Link) -> Result,
    ) -> Result {
        let (mut start, mut announced) = (Instant::now(), None);
        loop {
            networks.rotate_if_due();
            let reached = networks.wait_for_address();
            // Before the attempt, so that a server's return cannot fall between the two.
            if self.timeout.is_some() && !reached.is_empty() && self.is_tang_down() {
                start = Instant::now();
            }
            let Err(reason) = attempt(if reached.is_empty() { Link::Offline } else { Link::Online }) else {
                return Ok(());
            };
            shared.locked().reason.clone_from(&reason);
            if self.timeout.is_some_and(|timeout| start.elapsed() > timeout) {
                return Err(format!(
                    "this release cannot unlock /var, so the previous one boots next: {reason}"
                ));
            }
            let state = Some((reason, reached));
            if std::mem::replace(&mut announced, state.clone()) != state {
                shared.announce();
            }
            let pause = Instant::now();
            while pause.elapsed() < RETRY_INTERVAL {
                if self.gate.outcome() == Some(Ok(())) {
                    return Ok(());
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        }
    }

    /// Whether the release's network works, but no Tang server responds. The previous release would wait too.
    fn is_tang_down(&self) -> bool {
        let has_received = |name: &str| {
            let count = std::fs::read_to_string(format!("/sys/class/net/{name}/statistics/rx_packets"));
            count.is_ok_and(|it| it.trim() != "0")
        };
        proa_base::nic::list().iter().any(|it| has_received(&it.name))
            && self.gate.volume.header().is_ok_and(|header| tang::is_unreachable(&header))
    }
}

/// The network configurations that a locked machine tries in turn.
struct Networks<'a> {
    record: &'a Record,
    id: MachineId,
    /// The running one first.
    setups: Vec<Setup>,
    running: Option<(EarlyNetwork, Instant)>,
}

impl<'a> Networks<'a> {
    fn new(record: &'a Record, words: &[Word]) -> Result<Self> {
        let temporary = MachineId::from_random(random().about("cannot generate an ID")?);
        Ok(Self {
            record,
            id: record.machine_id.parse().unwrap_or(temporary),
            setups: record.setups(words),
            running: None,
        })
    }

    fn rotate_if_due(&mut self) {
        if let Some((_, since)) = &self.running {
            let is_due = since.elapsed() >= SETUP_TIME;
            // The disk may be in another machine, with other adapters. The default is DHCP on all of them.
            if is_due && addresses().is_empty() && !self.setups.contains(&Setup::default()) {
                self.setups.push(Setup::default());
            }
            if !is_due || self.setups.len() == 1 {
                return;
            }
            self.running = None;
            self.setups.rotate_left(1);
            console::say("trying another network configuration");
        }
        match EarlyNetwork::start(&self.setups[0], self.id, &self.record.name) {
            Ok(network) => self.running = Some((network, Instant::now())),
            Err(error) => console::say(error),
        }
    }

    fn wait_for_address(&self) -> Vec<std::net::IpAddr> {
        let Some((network, since)) = &self.running else { return Vec::new() };
        while addresses().is_empty() && since.elapsed() < QUIET_TIME {
            std::thread::sleep(POLL_INTERVAL);
        }
        network.update_name_servers();
        addresses()
    }
}
