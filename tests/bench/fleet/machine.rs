//! A simulated machine: fleetd's production loops, and a systemd whose units start and stop instantly.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use proa_fleet_daemon::simulation::{self, Error, ServiceManager, UnitStatus};
use proa_fleet_model::service::container::STATUS_PULLED;
use proa_fleet_registry::config::Config;
use tokio::{
    sync::{Notify, mpsc},
    task::JoinSet,
};

/// Dropping it cuts the power.
pub struct Machine {
    pub tasks: JoinSet<()>,
    pub config: Config,
    /// The names of the replicas that start, for a simulated netd.
    pub started: Option<mpsc::UnboundedReceiver<String>>,
    stops: Arc<AtomicUsize>,
}

/// The ID of a machine.
pub fn id(number: usize) -> String {
    format!("{number:08x}{}", "5".repeat(24))
}

impl Machine {
    /// Boots a machine with a new units directory in `root`, and further flags of fleetd.
    pub fn boot(number: usize, root: &Path, flags: &[String]) -> Result<Self, Box<dyn std::error::Error>> {
        let directory = tempfile::tempdir_in(root)?.keep();
        let own = [
            format!("--machine-id={}", id(number)),
            format!("--units-directory={}", directory.display()),
            "--public-ip=127.0.0.1".to_owned(),
        ];
        let (stops, (replicas, started)) = (Arc::default(), mpsc::unbounded_channel());
        let systemd = Systemd { directory, units: BTreeMap::new(), stops: Arc::clone(&stops), replicas };
        let config = Config::load(&[&own, flags].concat())?;
        Ok(Self { tasks: simulation::start(config.clone(), systemd)?, config, started: Some(started), stops })
    }

    /// The number of times that the agent has stopped a unit.
    pub fn stops(&self) -> usize {
        self.stops.load(Ordering::Relaxed)
    }
}

struct Systemd {
    directory: PathBuf,
    /// The active state and the substate of each linked unit.
    units: BTreeMap<String, (&'static str, &'static str)>,
    stops: Arc<AtomicUsize>,
    replicas: mpsc::UnboundedSender<String>,
}

const DEAD: (&str, &str) = ("inactive", "dead");
const PULLED: (&str, &str) = ("active", "exited");

impl ServiceManager for Systemd {
    /// Nothing changes by itself here. A poll never reaches the store, and a thousand a second would fill a core.
    const POLL_INTERVAL: Duration = Duration::from_secs(600);

    fn changed(&self) -> Arc<Notify> {
        Arc::default()
    }

    async fn list(&mut self, names: &[&str]) -> Result<Vec<UnitStatus>, Error> {
        let status = |name: &&str| {
            let (active, sub) = *self.units.get(*name)?;
            let [name, load, active, sub, job] = [name, "loaded", active, sub, ""].map(str::to_owned);
            Some(UnitStatus { name, load, active, sub, job })
        };
        Ok(names.iter().filter_map(status).collect())
    }

    async fn link(&mut self, path: &str) -> Result<(), Error> {
        self.units.entry(path.rsplit('/').next().unwrap_or(path).to_owned()).or_insert(DEAD);
        Ok(())
    }

    async fn enable(&mut self, path: &str) -> Result<(), Error> {
        self.link(path).await
    }

    async fn disable(&mut self, name: &str) -> Result<(), Error> {
        self.units.remove(name);
        Ok(())
    }

    async fn reload(&mut self) -> Result<(), Error> {
        Ok(())
    }

    async fn start(&mut self, name: &str) -> Result<(), Error> {
        let state = match std::fs::read_to_string(self.directory.join(name)) {
            Ok(file) if file.contains("fleet-container pull") => PULLED,
            Ok(file) => {
                if file.contains("fleet-container") {
                    let _ = self.replicas.send(name.to_owned());
                }
                ("active", "running")
            }
            Err(_) => ("failed", "failed"),
        };
        self.units.insert(name.to_owned(), state);
        Ok(())
    }

    async fn stop(&mut self, name: &str) -> Result<(), Error> {
        self.stops.fetch_add(1, Ordering::Relaxed);
        self.kill(name).await
    }

    async fn kill(&mut self, name: &str) -> Result<(), Error> {
        self.units.insert(name.to_owned(), DEAD);
        Ok(())
    }

    async fn reset_failed(&mut self, name: &str) -> Result<(), Error> {
        self.kill(name).await
    }

    fn take_signaled(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }

    async fn restarts_and_status(&mut self, name: &str) -> Result<(u32, String), Error> {
        let pulled = self.units.get(name).filter(|state| **state == PULLED);
        Ok((
            0,
            pulled
                .map(|_| format!("{STATUS_PULLED}registry.example.com/web@sha256:{:064}", 1))
                .unwrap_or_default(),
        ))
    }
}
