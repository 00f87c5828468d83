//! fleetd for a simulated machine, so that a benchmark can run thousands in one process.
//!
//! It runs the production membership, schedule, agent, reporter and election loops with the caller's stand-in
//! for systemd. It has no API, disk probe or locks.

use std::sync::Arc;

use tokio::{sync::watch, task::JoinSet};

use crate::agent::{Agent, Support};
use crate::health::Monitor;
use crate::quadlet::Generator;
use crate::secret_files::SecretFiles;
pub use crate::systemd::{Error, ServiceManager, UnitStatus};
use crate::units_dir::UnitsDir;
use crate::{Failed, engine, membership, reporter, schedule};
use proa_fleet_registry::{config::Config, secrets::Vault, store::Store};

/// Starts a machine with a connection of its own. Dropping the tasks cuts its power.
///
/// # Errors
/// The store's address or the units directory is unusable.
pub fn start(config: Config, manager: impl ServiceManager + 'static) -> Result<JoinSet<()>, Failed> {
    let (store, dir) = (Store::of(&config)?, UnitsDir::open(&config.units_directory)?);
    let (config, mut tasks) = (Arc::new(config), JoinSet::new());
    let (lease, lease_seen) = watch::channel(None);
    let (wanted, wanted_seen) = watch::channel(None);
    let (states, states_seen) = watch::channel(None);
    let (degradation, votes) = (watch::channel(None).1, watch::Sender::default().subscribe());
    let observations = membership::Observations { degradation, votes };
    tasks.spawn(membership::run(store.clone(), Arc::clone(&config), dir.boot()?, lease, observations));
    let vault = Vault::new(store.clone(), Arc::clone(&config));
    tasks.spawn(schedule::run(store.clone(), vault, config.machine_id, config.watches, wanted));
    tasks.spawn(reporter::run(store.clone(), config.machine_id, lease_seen, states_seen));
    let (monitor, mut support) = (Monitor::without_disks(), Support::new(&config));
    support.secrets = SecretFiles::new(config.units_directory.join(".run/secrets"));
    tasks
        .spawn(Agent::new(manager, dir, Generator::of(&config), wanted_seen, states, monitor, support).run());
    if config.engine {
        tasks.spawn(engine::run(store, config, watch::Sender::new(None)));
    }
    Ok(tasks)
}
