//! Keeps the dashboard's state current. Units are watched; machines are polled, more slowly in a large cluster.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use proa_admin_model::doctor::{Finding, Observation, diagnose};
use proa_admin_model::routes;
use proa_backup_model::records::Overview;
use proa_base::known::{Gap, Known, Partial};
use proa_base::utc::now_unix_s;
use proa_machine_api::status::{Checks, Report};
use proa_machine_api::view::View;
use proa_machine_client::{observe, unlock};
use serde::Serialize;
use tokio::time::sleep;

use super::Dashboard;
use crate::{diagnosis, identity};

const VIEW_INTERVAL: Duration = Duration::from_millis(200);
const STATUS_INTERVAL: Duration = Duration::from_secs(4);
/// The wait for one machine's status. With [`STATUS_INTERVAL`], it bounds the time for which a dead one looks healthy.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// The probes write to each disk and ping the peers, so they are this many times rarer.
const CHECK_RATIO: u32 = 3;
/// The time beyond its interval after which a value is stale, although its request has not failed yet.
const GRACE: Duration = Duration::from_secs(8);
/// The pause for each machine limits an endpoint to 50 forwarded requests a second.
const PAUSE_PER_MACHINE: Duration = Duration::from_millis(20);
/// A view has about 300 bytes for each unit, so this pause limits the traffic to 1.5 MB/s.
const PAUSE_PER_UNIT: Duration = Duration::from_micros(200);
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default, Serialize)]
pub struct State {
    /// It increases with each change.
    pub version: u64,
    pub machines: Known<Vec<Report>>,
    pub view: Known<View>,
    backups: Known<Overview>,
    #[serde(skip)]
    checks: Known<Partial<BTreeMap<String, Checks>>>,
    #[serde(skip)]
    identity_expiry_unix_s: Option<u64>,
}

impl State {
    /// Doctor's findings in the parts that are current.
    pub fn findings(&self) -> Known<Partial<Vec<Finding>>> {
        self.machines.map(|machines| {
            let (view, backups, checks) =
                (self.view.current(), self.backups.current(), self.checks.current());
            let missing = [
                ("the services", view.err()),
                ("the backups", backups.err()),
                ("the machines' probes", checks.err()),
            ];
            let mut gaps =
                Vec::from_iter(missing.into_iter().filter_map(|(what, cause)| Some(Gap::new(what, cause?))));
            let checks = checks.cloned().unwrap_or_default();
            gaps.extend(checks.gaps);
            let observation = Observation {
                machines: machines.clone(),
                checks: checks.value,
                view: view.ok().cloned(),
                backups: backups.ok().cloned(),
                images: Vec::new(),
                identity_expiry_unix_s: self.identity_expiry_unix_s,
                now_unix_s: now_unix_s(),
            };
            Partial { value: diagnose(&observation), gaps }
        })
    }

    fn status_interval(&self) -> Duration {
        STATUS_INTERVAL.max(PAUSE_PER_MACHINE * self.machines.last().map_or(0, Vec::len) as u32)
    }

    fn view_interval(&self) -> Duration {
        VIEW_INTERVAL.max(PAUSE_PER_UNIT * self.view.last().map_or(0, |it| it.units.len()) as u32)
    }

    fn alive(&self) -> Vec<proa_machine_api::inventory::Machine> {
        self.machines.current().map(|it| observe::alive(it)).unwrap_or_default()
    }

    /// Marks the values whose requests hang. Returns whether there are any.
    fn expire(&mut self) -> bool {
        let (now, polled) = (now_unix_s(), self.status_interval());
        // The read of a large cluster's machines takes about as long as the pause after it.
        let of_machines = (polled + GRACE.max(polled)).as_secs();
        // A request for the view waits for a change as long as one for a status may take.
        let of_view = (self.view_interval() + STATUS_INTERVAL + GRACE).as_secs();
        let is_changed = self.machines.expire(of_machines, now)
            | self.view.expire(of_view, now)
            | self.backups.expire(of_machines, now)
            | self.checks.expire(of_machines * u64::from(CHECK_RATIO), now);
        self.version += u64::from(is_changed);
        is_changed
    }
}

pub async fn run(dashboard: &Dashboard) {
    let expire = async {
        loop {
            dashboard.state.send_if_modified(State::expire);
            sleep(Duration::from_millis(500)).await;
        }
    };
    tokio::join!(
        follow_view(dashboard),
        follow_machines(dashboard),
        follow_backups(dashboard),
        follow_checks(dashboard),
        expire
    );
}

async fn wait_for_page(dashboard: &Dashboard) {
    let _ = dashboard
        .visited
        .subscribe()
        .wait_for(|last| last.is_some_and(|last| last.elapsed() < IDLE_TIMEOUT))
        .await;
}

/// Changes the state, and waits for the time that `change` returns.
async fn update(dashboard: &Dashboard, change: impl FnOnce(&mut State) -> Duration) {
    let mut pause = Duration::ZERO;
    dashboard.state.send_modify(|state| (state.version, pause) = (state.version + 1, change(state)));
    sleep(pause).await;
    wait_for_page(dashboard).await;
}

async fn follow_view(dashboard: &Dashboard) {
    wait_for_page(dashboard).await;
    loop {
        let query = dashboard
            .state
            .borrow()
            .view
            .current()
            .map(|it| format!("?after={}", it.revision))
            .unwrap_or_default();
        let (mut changes, alive) = (dashboard.state.subscribe(), dashboard.state.borrow().alive().len());
        // The request may hang on the machine that has died.
        let loss = async { drop(changes.wait_for(|it| (1..alive).contains(&it.alive().len())).await) };
        let view = tokio::select! {
            view = dashboard.cluster.any().get(routes::CLUSTER, &query) => view,
            () = loss => continue,
        };
        update(dashboard, |state| {
            state.view.update(view, now_unix_s());
            if state.view.current().is_ok() { state.view_interval() } else { STATUS_INTERVAL }
        })
        .await;
    }
}

async fn follow_machines(dashboard: &Dashboard) {
    let cluster = &dashboard.cluster;
    wait_for_page(dashboard).await;
    loop {
        let start = Instant::now();
        let reports = match cluster.machines().await {
            Ok(machines) => Ok(observe::reports_within(cluster, machines, STATUS_TIMEOUT).await),
            Err(error) => Err(unlock::find_locked(&cluster.context.endpoints).await.unwrap_or(error)),
        };
        update(dashboard, |state| {
            let before = state.alive();
            state.machines.update(reports, now_unix_s());
            // They would blame the tunnels to a machine that is back.
            if state.alive() != before {
                state.checks = Known::default();
            }
            state.identity_expiry_unix_s = cluster.identity().and_then(identity::expiry);
            // The wait for a dead machine has aged the others' reports.
            state.status_interval().saturating_sub(start.elapsed().min(STATUS_INTERVAL * 3 / 4))
        })
        .await;
    }
}

async fn follow_backups(dashboard: &Dashboard) {
    wait_for_page(dashboard).await;
    loop {
        let backups = dashboard.cluster.any().get(routes::BACKUP_STATUS, "").await;
        update(dashboard, |state| {
            state.backups.update(backups, now_unix_s());
            state.status_interval()
        })
        .await;
    }
}

async fn follow_checks(dashboard: &Dashboard) {
    loop {
        let _ = dashboard.state.subscribe().wait_for(|it| it.machines.current().is_ok()).await;
        let alive = dashboard.state.borrow().alive();
        let checks = diagnosis::checks(&dashboard.cluster, alive.clone()).await;
        update(dashboard, |state| match state.alive() == alive {
            true => {
                state.checks = Known::Current { value: checks, time_unix_s: now_unix_s() };
                state.status_interval() * CHECK_RATIO
            }
            false => Duration::ZERO,
        })
        .await;
    }
}
