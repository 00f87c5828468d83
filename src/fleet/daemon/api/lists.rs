//! The lists of units, states and machines. The first page reads the records, and later pages reuse them.

use std::time::{Duration, Instant};

use http::{HeaderValue, Response, StatusCode};
use proa_fleet_model::api::{
    self, ApiError, Machine, MachinePage, PageToken, Unit, UnitPage, UnitState, UnitStatePage,
};
use proa_fleet_model::registry::{PREFIX, states_prefix};
use proa_fleet_model::{cluster::Cluster, lookup::Files};
use proa_fleet_registry::{cache::Cache, store::Place};
use proa_transport::http::{Body, json};
use tokio::task::{block_in_place, spawn_blocking};

use super::{Api, OPEN, access::Filter, no_store};
use crate::{people, route::StateQuery};

/// The age at which a list is read again even for a later page.
const MAX_AGE: Duration = Duration::from_secs(60);

/// The latest version of each list, with the time when it was read.
#[derive(Default)]
pub(super) struct Lists {
    units: Cache<(Instant, Vec<Unit>)>,
    states: Cache<(Instant, Vec<UnitState>)>,
    machines: Cache<(Instant, Vec<Machine>)>,
}

/// Applies `select` to a list. Reads take turns, so a page is never older than the client's first one.
async fn cached<T: Send + 'static, R>(
    cache: &Cache<(Instant, Vec<T>)>,
    token: PageToken,
    read: impl Future<Output = Result<Vec<T>, ApiError>>,
    select: impl FnOnce(&[T]) -> R,
) -> Result<R, ApiError> {
    let asked = Instant::now();
    let mut slot = cache.lock().await;
    let list = match slot.take().filter(|(at, _)| *at > asked || (token.page > 1 && at.elapsed() < MAX_AGE)) {
        Some(list) => list,
        None => (Instant::now(), read.await?),
    };
    Ok(select(&slot.insert(list).1))
}

impl Api {
    fn page(&self, token: Option<&str>) -> Result<PageToken, ApiError> {
        let limit = self.config.token_limit;
        token.map_or(Ok(PageToken::first(limit)), |token| PageToken::decode(token, limit))
    }

    async fn list_units(&self, files: Files) -> Result<Vec<Unit>, ApiError> {
        let cluster = self.read_all().await?.cluster;
        let units = block_in_place(|| api::units(&cluster, files));
        // The response need not wait until a large registry is freed.
        spawn_blocking(|| drop(cluster));
        Ok(units)
    }

    pub(super) async fn all_units(&self, filter: &Filter) -> Result<Response<Body>, ApiError> {
        let mut units = self.list_units(Files::Summarized).await?;
        units.retain(|it| filter.shows_unit(&it.name));
        Ok(json(StatusCode::OK, &UnitPage { units, ..UnitPage::default() }))
    }

    pub(super) async fn units(
        &self,
        token: Option<String>,
        is_own: bool,
        filter: &Filter,
    ) -> Result<Response<Body>, ApiError> {
        let page = self.page(token.as_deref())?;
        let (mut units, next_page_token) =
            cached(&self.lists.units, page, self.list_units(Files::Whole), |all| page.cut(all)).await?;
        units.retain(|it| filter.shows_unit(&it.name));
        if !is_own {
            units.iter_mut().for_each(|unit| self.tell_as_the_original(unit));
        }
        Ok(json(StatusCode::OK, &UnitPage { units, next_page_token }))
    }

    /// The states of one unit, or of all.
    async fn list_states(&self, unit: Option<&str>) -> Result<Vec<UnitState>, ApiError> {
        let Ok(unit) = unit.map(str::parse).transpose() else { return Ok(Vec::new()) };
        let prefix = unit.map_or_else(|| format!("{PREFIX}states/"), |unit| states_prefix(&unit));
        let snapshot = self.store.read(&prefix).await.map_err(no_store)?;
        Ok(block_in_place(|| api::unit_states(&Cluster::from_entries(snapshot.entries))))
    }

    pub(super) async fn all_states(&self, filter: &Filter) -> Result<Response<Body>, ApiError> {
        let mut states = self.list_states(None).await?;
        states.retain(|it| filter.shows_unit(&it.name));
        Ok(json(StatusCode::OK, &UnitStatePage { states, ..UnitStatePage::default() }))
    }

    pub(super) async fn states(
        &self,
        query: StateQuery,
        filter: &Filter,
    ) -> Result<Response<Body>, ApiError> {
        let page = self.page(query.token.as_deref())?;
        let select = |all: &[UnitState]| match query.machine.map(|machine| machine.to_string()) {
            Some(machine) => {
                page.cut(&Vec::from_iter(all.iter().filter(|state| state.machine_id == machine).cloned()))
            }
            None => page.cut(all),
        };
        let read = self.list_states(query.unit.as_deref());
        let (mut states, token) = if query.unit.is_some() {
            select(&read.await?)
        } else {
            cached(&self.lists.states, page, read, select).await?
        };
        states.retain(|it| filter.shows_unit(&it.name));
        Ok(json(StatusCode::OK, &UnitStatePage { states, next_page_token: query.next(token) }))
    }

    pub(super) async fn state(&self, name: &str) -> Result<Response<Body>, ApiError> {
        let states = self.list_states(Some(name)).await?;
        Ok(json(
            StatusCode::OK,
            states.first().ok_or_else(|| ApiError::new(404, "unit state does not exist"))?,
        ))
    }

    async fn list_machines(&self) -> Result<Vec<Machine>, ApiError> {
        Ok(api::machines(&self.read(&["machines", "metadata", "cordons"].map(Place::all)).await?.cluster))
    }

    pub(super) async fn all_machines(&self) -> Result<Response<Body>, ApiError> {
        self.machine_page((self.list_machines().await?, String::new())).await
    }

    pub(super) async fn machines(&self, token: Option<String>) -> Result<Response<Body>, ApiError> {
        let page = self.page(token.as_deref())?;
        self.machine_page(
            cached(&self.lists.machines, page, self.list_machines(), |all| page.cut(all)).await?,
        )
        .await
    }

    async fn machine_page(
        &self,
        (machines, next_page_token): (Vec<Machine>, String),
    ) -> Result<Response<Body>, ApiError> {
        let ids = machines.iter().filter_map(|machine| machine.id.parse().ok()).collect();
        let mut response = json(StatusCode::OK, &MachinePage { machines, next_page_token });
        // That needs a quorum.
        let is_current = self.stale.is_some();
        if is_current && people::is_open(&self.store.client(), &self.config, &ids).await.map_err(no_store)? {
            response.headers_mut().insert(OPEN, HeaderValue::from_static("1"));
        }
        Ok(response)
    }
}
