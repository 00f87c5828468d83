//! Keeps the dashboard's state current. Units are watched; machines are polled, more slowly in a large cluster.

use std::time::{Duration, Instant};

use proa_admin_model::{doctor::Observation, routes};
use proa_machine_client::{now_unix_ms, observe};
use tokio::time::sleep;

use super::Dashboard;
use crate::{diagnosis, identity};

const VIEW_INTERVAL: Duration = Duration::from_millis(200);
const STATUS_INTERVAL: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The pause for each machine limits an endpoint to 50 forwarded requests a second.
const PAUSE_PER_MACHINE: Duration = Duration::from_millis(20);
/// A view has about 300 bytes for each unit, so this pause limits the traffic to 1.5 MB/s.
const PAUSE_PER_UNIT: Duration = Duration::from_micros(200);
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct State {
    /// It increases with each change.
    pub version: u64,
    pub observation: Observation,
    /// The reason why the state is stale.
    pub error: Option<String>,
}

pub async fn run(dashboard: &Dashboard) {
    tokio::join!(follow_view(dashboard), follow_machines(dashboard));
}

async fn wait_for_page(dashboard: &Dashboard) {
    let _ = dashboard
        .visited
        .subscribe()
        .wait_for(|last| last.is_some_and(|last| last.elapsed() < IDLE_TIMEOUT))
        .await;
}

fn update(dashboard: &Dashboard, change: impl FnOnce(&mut State)) {
    dashboard.state.send_modify(|state| {
        state.version += 1;
        state.observation.now_unix_s = now_unix_ms() / 1000;
        change(state);
    });
}

async fn follow_view(dashboard: &Dashboard) {
    let mut query = String::new();
    loop {
        wait_for_page(dashboard).await;
        let view = dashboard.cluster.any().get(routes::CLUSTER, &query).await;
        query = view.as_ref().map(|view| format!("?after={}", view.revision)).unwrap_or_default();
        let pause = view
            .as_ref()
            .map_or(STATUS_INTERVAL, |view| VIEW_INTERVAL.max(PAUSE_PER_UNIT * view.units.len() as u32));
        update(dashboard, |state| {
            (state.error, state.observation.view) = (view.as_ref().err().map(ToString::to_string), view.ok())
        });
        sleep(pause).await;
    }
}

async fn follow_machines(dashboard: &Dashboard) {
    let (cluster, mut next_check) = (&dashboard.cluster, Instant::now());
    loop {
        wait_for_page(dashboard).await;
        // If no endpoint responds, the view has the error.
        let Ok(reports) = observe::all(cluster).await else {
            sleep(STATUS_INTERVAL).await;
            continue;
        };
        let (alive, pause) =
            (observe::alive(&reports), STATUS_INTERVAL.max(PAUSE_PER_MACHINE * reports.len() as u32));
        let backups = cluster.any().get(routes::BACKUP_STATUS, "").await.ok();
        update(dashboard, |state| {
            (state.observation.machines, state.observation.backups) = (reports, backups);
            state.observation.identity_expiry_unix_s = cluster.identity().and_then(identity::expiry);
        });
        if Instant::now() >= next_check {
            let checks = diagnosis::checks(cluster, alive).await;
            update(dashboard, |state| state.observation.checks = checks);
            next_check = Instant::now() + CHECK_INTERVAL;
        }
        sleep(pause).await;
    }
}
