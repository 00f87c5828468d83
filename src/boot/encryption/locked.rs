//! The wait of a machine that cannot unlock or encrypt its `/var` yet.
//!
//! A locked machine runs no systemd. `/init` starts networkd in a chroot, from a copy of the configuration on the
//! boot partition, and continues the same boot afterwards.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use proa_base::{cmdline::Word, ids::MachineId, random::random};
use proa_config::encryption::Locked;
use proa_key::UnlockKey;

use super::early_network::{EarlyNetwork, addresses};
use super::manual::Shared;
use super::network_record::{Record, Setup};
use super::volume::{Credential, Volume};
use super::{About, Result, STATE_NAME};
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
    pub words: &'a [Word],
    pub volume: &'a Volume,
    /// Whether the volume exists, so that an operator can unlock it.
    pub has_data: bool,
    /// The time after which the boot fails.
    pub timeout: Option<Duration>,
}

impl Wait<'_> {
    /// Repeats `attempt` until it has opened the volume, or an operator has supplied a key. The network starts only
    /// if the first attempt fails.
    pub fn run(&self, mut attempt: impl FnMut(Link) -> Result) -> Result {
        let Err(reason) = attempt(Link::Offline) else { return Ok(()) };
        let record = Record::load(Path::new(SYSROOT)).unwrap_or_default();
        let (key, (accepted, keys)) =
            (UnlockKey::from_random(random().about("cannot generate a key")?), mpsc::channel());
        let mut locked = Locked {
            machine_id: record.machine_id.clone(),
            name: record.name.clone(),
            public_key: key.public(),
            reason,
            ..Locked::default()
        };
        if self.has_data {
            locked.uuid = self.volume.uuid().unwrap_or_default();
            locked.cluster_keys = self.volume.header().unwrap_or_default().cluster_keys();
        }
        let shared = Shared {
            volume: self.volume.clone(),
            key,
            locked: locked.into(),
            accepted,
            is_done: AtomicBool::new(false),
        };
        let mut networks = Networks::new(&record, self.words)?;
        std::thread::scope(|scope| {
            scope.spawn(|| shared.serve(self.words));
            let result = self.retry(&shared, &keys, &mut networks, attempt);
            shared.is_done.store(true, Ordering::Relaxed);
            result
        })
    }

    fn retry(
        &self,
        shared: &Shared,
        keys: &Receiver<String>,
        networks: &mut Networks,
        mut attempt: impl FnMut(Link) -> Result,
    ) -> Result {
        let (start, mut announced) = (Instant::now(), None);
        loop {
            networks.rotate_if_due();
            let reached = networks.wait_for_address();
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
            if let Ok(passphrase) = keys.recv_timeout(RETRY_INTERVAL) {
                match self.volume.open(Credential::Passphrase(&passphrase), STATE_NAME) {
                    Ok(()) => break console::say("unlocked /var with the operator's key"),
                    Err(error) => console::say(format_args!("cannot unlock /var: {error}")),
                }
            }
        }
        Ok(())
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
