//! Doctor's observation of the cluster from this machine, for alerts and metrics.

use std::sync::Arc;
use std::time::{Duration, Instant};

use proa_admin_client::diagnosis;
use proa_admin_model::doctor::Observation;
use proa_base::utc::now_unix_s;
use proa_machine_api::{Result, status::reachable};
use proa_machine_client::observe;
use proa_machine_host::peers::connect_locally;
use tokio::{sync::Mutex, time::timeout};

use crate::{daemon::Daemon, view};

/// An observation is reused for this long, and longer in a large cluster: 25 requests a second in all.
const MAX_AGE: Duration = Duration::from_secs(4);
const AGE_PER_MACHINE: Duration = Duration::from_millis(40);
/// The probes write to each disk and ping the peers, so they are this many times rarer.
const PROBE_RATIO: u32 = 15;
const STORE_TIMEOUT: Duration = Duration::from_secs(15);

struct Cached {
    observation: Arc<Observation>,
    observed: Instant,
    probed: Instant,
}

/// A recent observation. Callers share it, so their number does not multiply the load.
pub async fn recent(daemon: &Daemon) -> Result<Arc<Observation>> {
    static CACHE: Mutex<Option<Cached>> = Mutex::const_new(None);
    let mut cache = CACHE.lock().await;
    let max_age = |it: &Cached| MAX_AGE.max(AGE_PER_MACHINE * it.observation.machines.len() as u32);
    if let Some(cached) = cache.as_ref().filter(|it| it.observed.elapsed() < max_age(it)) {
        return Ok(Arc::clone(&cached.observation));
    }
    let cluster = connect_locally().await?;
    let machines = observe::all(&cluster).await?;
    let (checks, probed) = match cache.as_ref().filter(|it| it.probed.elapsed() < max_age(it) * PROBE_RATIO) {
        Some(cached) => (cached.observation.checks.clone(), cached.probed),
        None => (diagnosis::checks(&cluster, observe::alive(&machines)).await.value, Instant::now()),
    };
    let mut observation =
        Observation { machines, checks, now_unix_s: now_unix_s(), ..Observation::default() };
    if reachable(&observation.machines).any(|(_, it)| it.store.has_quorum) {
        let read = async {
            tokio::try_join!(
                view::read(daemon, None),
                proa_backup_agent::records::overview(daemon),
                proa_image_agent::list(daemon)
            )
        };
        // All or nothing, so that a failed read is not mistaken for the end of a problem.
        if let Ok(Ok((view, backups, images))) = timeout(STORE_TIMEOUT, Box::pin(read)).await {
            (observation.view, observation.backups, observation.images) = (Some(view), Some(backups), images);
        }
    }
    let observation = Arc::new(observation);
    *cache = Some(Cached { observation: Arc::clone(&observation), observed: Instant::now(), probed });
    Ok(observation)
}
