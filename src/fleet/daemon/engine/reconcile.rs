//! The elected engine's loop: catch up with the store, plan what has changed, and commit.

use std::{convert::Infallible, time::Duration};

use futures_util::{StreamExt, TryStreamExt, stream};
use proa_etcd_client::Error;
use proa_fleet_model::registry::{LeaseId, Millis, Revision};
use proa_fleet_model::{engine::Policy, planner::Planner, service::plan::Step, service::schedule};
use proa_fleet_registry::mirror::{Mirror, WatchLost};
use proa_fleet_registry::{config::Config, store::Store};
use tokio::{
    task::block_in_place,
    time::{Instant, sleep, timeout_at},
};

use super::RETRY_PAUSE;
use crate::watchdog;

/// Between two full reads and plans, which are only a safeguard. One takes about a second for 10,000 units.
const RESYNC: Duration = Duration::from_secs(1800);
/// Changes within this time are planned together.
const MIN_GATHER: Duration = Duration::from_millis(10);
/// After a long plan the engine gathers for as long as the plan took, up to this limit, so batches grow with the load.
const MAX_GATHER: Duration = Duration::from_millis(500);
/// Added to that after a failed guard, which a corrupt record can cause indefinitely.
const CONFLICT_PAUSE: Duration = Duration::from_millis(200);
/// The steps of different services are independent. The store syncs concurrent ones to disk together.
const CONCURRENT_STEPS: usize = 8;

/// The reason why a mirror is abandoned.
enum Interruption {
    Resync,
    Replaced,
    Store(Error),
}

impl From<Error> for Interruption {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
}

impl From<WatchLost> for Interruption {
    fn from(_: WatchLost) -> Self {
        Self::Resync
    }
}

struct Leader<'a> {
    store: &'a Store,
    config: &'a Config,
    term: Revision,
    lease: LeaseId,
    started: Instant,
    planner: Planner,
    /// The time spent in the planner since the last pause, plus any [`CONFLICT_PAUSE`].
    busy: Duration,
    /// The second in which the schedules of jobs were last checked.
    scheduled_unix_s: u64,
}

/// Plans and commits until another engine is elected.
pub async fn run(store: &Store, config: &Config, term: Revision, lease: LeaseId) {
    let mut leader = Leader {
        store,
        config,
        term,
        lease,
        started: Instant::now(),
        planner: Planner::default(),
        busy: Duration::ZERO,
        scheduled_unix_s: 0,
    };
    loop {
        watchdog::progress(RETRY_PAUSE);
        let Err(interruption) = leader.follow().await;
        match interruption {
            Interruption::Resync => {}
            Interruption::Replaced => return,
            Interruption::Store(error) => {
                // Suspicion starts over: while the store was silent nobody could be heard.
                leader.planner = Planner::default();
                tracing::warn!("engine: {error}; scheduling is paused until the store responds");
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

impl Leader<'_> {
    /// Reads the registry once, and then plans on what the watch adds to it.
    async fn follow(&mut self) -> Result<Infallible, Interruption> {
        let mut mirror = Mirror::load(self.store).await?;
        for (key, problem) in mirror.cluster.garbage() {
            tracing::warn!("engine: cannot parse registry key {key}: {problem}");
        }
        self.planner.reset(&mirror.cluster);
        let until =
            Instant::now() + if self.config.watches { RESYNC } else { self.config.reconcile_interval };
        loop {
            self.catch_up(&mut mirror).await?;
            self.schedule_units(&mut mirror).await?;
            self.advance_services(&mirror).await?;
            self.wait(&mut mirror).await?;
            if Instant::now() >= until {
                return Err(Interruption::Resync);
            }
        }
    }

    /// A plan from an outdated mirror would place units twice, or take a machine that has returned for lost.
    async fn catch_up(&mut self, mirror: &mut Mirror) -> Result<(), Interruption> {
        watchdog::progress(self.config.reconcile_interval);
        let current = self.store.revision().await?;
        mirror.catch_up(current, &mut |cluster, event| self.planner.apply(cluster, event)).await?;
        let is_leader = mirror.cluster.leader().is_some_and(|leader| leader.create_revision == self.term);
        if is_leader { Ok(()) } else { Err(Interruption::Replaced) }
    }

    /// Runs the planner without occupying a worker of the runtime, which renews the leases.
    fn plan<T>(&mut self, work: impl FnOnce(&mut Planner, Millis) -> T) -> T {
        let (began, now) = (Instant::now(), Millis(millis(self.started.elapsed())));
        let result = block_in_place(|| work(&mut self.planner, now));
        self.busy += began.elapsed();
        proa_metrics::add(
            "fleet_engine_examined_total",
            "Units and services examined by the scheduler.",
            self.planner.take_examined(),
        );
        result
    }

    async fn schedule_units(&mut self, mirror: &mut Mirror) -> Result<(), Interruption> {
        let policy = Policy { boot_grace_ms: millis(self.config.boot_grace), ..Policy::default() };
        let (term, lease) = (self.term, self.lease);
        let txns = self.plan(|planner, now| {
            let plan = planner.plan_units(&mirror.cluster, &policy, now);
            proa_metrics::add("fleet_engine_plans_total", "Scheduler runs on this machine.", 1);
            proa_metrics::add("fleet_engine_decisions_total", "Scheduling decisions.", plan.decisions.len());
            for (decision, why) in &plan.decisions {
                tracing::info!("engine: {decision:?} (reason: {why:?})");
            }
            plan.transactions(term, lease)
        });
        for txn in &txns {
            watchdog::progress(self.config.reconcile_interval);
            // Later decisions may depend on this one. The next plan makes them again.
            if self.store.commit(txn).await?.is_none() {
                self.busy += CONFLICT_PAUSE;
                break;
            }
        }
        if txns.is_empty() { Ok(()) } else { self.catch_up(mirror).await }
    }

    async fn advance_services(&mut self, mirror: &Mirror) -> Result<(), Error> {
        let (store, term) = (self.store, self.term);
        let mut steps = self.plan(|planner, now| planner.plan_services(&mirror.cluster, term, now));
        if steps.is_empty() {
            steps = self.plan(|planner, now| planner.plan_balance(&mirror.cluster, term, now));
        }
        let now_unix_s = proa_base::utc::now_unix_s();
        if std::mem::replace(&mut self.scheduled_unix_s, now_unix_s) != now_unix_s {
            steps.extend(schedule::steps(mirror.cluster.catalog(), now_unix_s, schedule::zones()));
        }
        let commits: Vec<_> = steps.iter().map(|step| commit(store, step)).collect();
        let committed: Vec<bool> =
            stream::iter(commits).buffer_unordered(CONCURRENT_STEPS).try_collect().await?;
        if committed.contains(&false) {
            self.busy += CONFLICT_PAUSE;
        }
        Ok(())
    }

    /// Applies events until one of them, a timer or the reconcile interval calls for a plan.
    async fn wait(&mut self, mirror: &mut Mirror) -> Result<(), WatchLost> {
        watchdog::progress(self.config.reconcile_interval);
        let gather = std::mem::take(&mut self.busy).clamp(MIN_GATHER, MAX_GATHER);
        let timer = self
            .planner
            .wake_at()
            .map(|at| Duration::from_millis(at.0).saturating_sub(self.started.elapsed()));
        let mut until =
            Instant::now() + timer.unwrap_or(Duration::MAX).min(self.config.reconcile_interval).max(gather);
        while Instant::now() < until {
            if self.planner.has_work() {
                until = until.min(Instant::now() + gather);
            }
            timeout_at(until, mirror.advance(&mut |cluster, event| self.planner.apply(cluster, event)))
                .await
                .unwrap_or(Ok(()))?;
        }
        Ok(())
    }
}

/// Returns whether the step's guards held.
async fn commit(store: &Store, step: &Step) -> Result<bool, Error> {
    watchdog::progress(RETRY_PAUSE);
    let revision = store.commit(&step.txn).await?;
    Ok(revision.inspect(|_| step.events.iter().for_each(|event| tracing::info!("{event}"))).is_some())
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
