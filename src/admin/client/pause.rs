//! Stops services while their volumes are copied.
//!
//! Their replica counts are saved on the operator's computer first, so the next run restarts services that a
//! killed one has left stopped.

use std::collections::BTreeMap;

use proa_admin_model::{route::Route, view::View, volumes::Volume};
use proa_fleet_model::service::status::State;
use tokio::signal::unix::{SignalKind, signal};

use crate::power::SETTLE_TIMEOUT;
use crate::{Cluster, Result, contexts, retry, say};

/// The services that use some volumes, with their replica counts.
pub struct Pause {
    file: String,
    services: BTreeMap<String, u32>,
    /// Whether an earlier run has left one of them stopped.
    pub was_interrupted: bool,
}

impl Pause {
    pub async fn plan(cluster: &Cluster, view: &View, volumes: &[Volume]) -> Result<Self> {
        if let Some(volume) = volumes.iter().find(|it| it.per_machine && !it.users.is_empty()) {
            return Err(format!("{} belongs to a global service, which cannot be paused; export it with --live, or run fleetctl down first", volume.id).into());
        }
        let file = format!(
            "paused-{}.json",
            cluster.any().status().await?.keys.first().map_or("local", String::as_str)
        );
        let saved: BTreeMap<String, u32> = contexts::read(&file)?;
        let mut pause = Self { file, services: BTreeMap::new(), was_interrupted: false };
        // Scaling a job would run it again.
        for service in view.services.iter().filter(|it| it.state != State::Completed) {
            let name = service.name.to_string();
            let count = Some(service.desired).filter(|count| *count > 0).or(saved.get(&name).copied());
            if let Some(count) = count.filter(|_| volumes.iter().any(|volume| volume.users.contains(&name))) {
                pause.was_interrupted |= service.desired == 0;
                pause.services.insert(name, count);
            }
        }
        Ok(pause)
    }

    pub fn describe(&self) -> Vec<String> {
        self.services
            .keys()
            .map(|name| format!("Stop the service {name} while its data is copied."))
            .collect()
    }

    pub async fn stop(&self, cluster: &Cluster) -> Result {
        self.update_file(|saved| saved.extend(self.services.clone()))?;
        for name in self.services.keys() {
            scale(cluster, name, 0).await?;
        }
        retry(SETTLE_TIMEOUT, || async {
            let view = cluster.view().await?;
            let services = view.services.iter().filter(|it| self.services.contains_key(it.name.as_str()));
            let running = services
                .flat_map(|it| &it.replicas)
                .find(|replica| view.machines.iter().any(|it| it.id == replica.machine));
            running.map_or(Ok(()), |replica| Err(format!("{} has not stopped", replica.unit).into()))
        })
        .await
    }

    pub async fn resume(&self, cluster: &Cluster) -> Result {
        for (name, count) in &self.services {
            scale(cluster, name, *count)
                .await
                .map_err(|error| error.hint(&format!("run fleetctl scale {name}={count}")))?;
            say(format!("Starting the service {name}"));
        }
        self.update_file(|saved| saved.retain(|name, _| !self.services.contains_key(name)))
    }

    /// Runs `copy` while the services are stopped. They also restart after an error or Ctrl-C.
    pub async fn around(&self, cluster: &Cluster, copy: impl Future<Output = Result>) -> Result {
        let [mut interrupt, mut terminate, mut hangup] = [
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
            signal(SignalKind::hangup())?,
        ];
        let result = tokio::select! {
            result = async { self.stop(cluster).await?; copy.await } => result,
            _ = interrupt.recv() => Err("interrupted".into()),
            _ = terminate.recv() => Err("interrupted".into()),
            _ = hangup.recv() => Err("interrupted".into()),
        };
        self.resume(cluster).await.and(result)
    }

    fn update_file(&self, change: impl FnOnce(&mut BTreeMap<String, u32>)) -> Result {
        let mut saved = contexts::read(&self.file)?;
        change(&mut saved);
        contexts::write_json(&self.file, &saved)
    }
}

async fn scale(cluster: &Cluster, name: &str, count: u32) -> Result {
    cluster
        .delegate(Route::Fleet, "POST", &format!("v1/services/{name}/scale?replicas={count}"), None)
        .await
        .map(drop)
}
