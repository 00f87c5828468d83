//! The plans for moving plain units. Requesting one changes nothing.

use hyper::{Response, StatusCode};
use proa_fleet_model::{api::ApiError, moves, unit_name::UnitName};

use super::{Api, Body, json, no_store};

impl Api {
    pub(super) async fn plan_rebalance(&self) -> Result<Response<Body>, ApiError> {
        let plan = self.mirror.read(&self.store, |it| moves::rebalance(&it.cluster));
        Ok(json(StatusCode::OK, &plan.await.map_err(no_store)?))
    }

    pub(super) async fn plan_move(&self, name: UnitName) -> Result<Response<Body>, ApiError> {
        let plan = self.mirror.read(&self.store, move |it| {
            let refuse = |reason| ApiError::new(409, format!("cannot move {name}: {reason}"));
            moves::of_unit(&it.cluster, &name).map_err(refuse)
        });
        Ok(json(StatusCode::OK, &plan.await.map_err(no_store)??))
    }
}
