//! `PATCH /units`: many `PUT /units/NAME` in one request and a few transactions.
//!
//! The response has `null` or an error for each unit. Each unit succeeds or fails, and is audited, by itself.

use std::collections::BTreeSet;

use futures_util::{FutureExt, future::join_all};
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use proa_fleet_model::api::{ApiError, Put, Unit, judge_put};
use proa_fleet_model::{lookup::MAX_BATCH_UNITS, txn::Txn, unit_name::UnitName};
use proa_transport::http::{Body, MAX_BODY_BYTES, json};

use super::{Api, no_store, reads::Excerpt, services};
use crate::people::User;

impl Api {
    pub(super) async fn patch_units(
        &self,
        user: &User,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, ApiError> {
        let units: Vec<Unit> = services::read(request, MAX_BODY_BYTES).await?;
        let names = check_names(&units)?;
        let excerpt = self.read_for_change(&names).await?;
        let results = self.set_units(&excerpt, &names, &units).map(std::sync::Arc::new).shared();
        let mut changes = Vec::new();
        for (index, unit) in units.iter().enumerate() {
            let result = results.clone().map(move |results| results[index].clone());
            changes.push(async move {
                user.change(&format!("set unit {}", unit.desired_state), &unit.name, result).await.err()
            });
        }
        Ok(json(StatusCode::OK, &join_all(changes).await))
    }

    async fn set_units(
        &self,
        excerpt: &Excerpt,
        names: &[UnitName],
        units: &[Unit],
    ) -> Vec<Result<(), ApiError>> {
        let mut results = vec![Ok(()); units.len()];
        let mut batches: Vec<(Txn, Vec<usize>)> = Vec::new();
        for (index, (name, unit)) in names.iter().zip(units).enumerate() {
            match excerpt.unmanaged(name).and_then(|existing| judge_put(name.as_str(), unit, existing)) {
                Ok(Put::Created(txn) | Put::Changed(txn)) => {
                    if let Some((batch, members)) = batches.last_mut()
                        && batch.absorb(&txn)
                    {
                        members.push(index);
                    } else {
                        batches.push((txn, vec![index]));
                    }
                }
                Ok(Put::Unchanged) => {}
                Err(error) => results[index] = Err(error),
            }
        }
        for (batch, members) in batches {
            let committed = self.store.commit(&batch).await.map_err(no_store);
            for index in members {
                results[index] = match &committed {
                    Ok(Some(_)) => Ok(()),
                    // One of the units was modified concurrently.
                    Ok(None) => self.set_unit(&units[index].name, &units[index], true).await.map(drop),
                    Err(error) => Err(error.clone()),
                };
            }
        }
        results
    }
}

fn check_names(units: &[Unit]) -> Result<Vec<UnitName>, ApiError> {
    let distinct: BTreeSet<&String> = units.iter().map(|unit| &unit.name).collect();
    if units.len() > MAX_BATCH_UNITS || distinct.len() < units.len() {
        return Err(ApiError::new(
            400,
            format!("expected at most {MAX_BATCH_UNITS} units with different names"),
        ));
    }
    units
        .iter()
        .map(|unit| {
            unit.name.parse().map_err(|error| ApiError::new(400, format!("{:?}: {error}", unit.name)))
        })
        .collect()
}
