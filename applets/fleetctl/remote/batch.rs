//! Requests about many units at once.

use futures_util::{StreamExt, TryStreamExt, stream};
use http::{Method, StatusCode};
use proa_base::percent::component as encode;
use proa_fleet_model::{
    api::{ApiError, Unit},
    lookup::{Files, MAX_BATCH_UNITS, UnitReport},
    unit_name::UnitName,
};

use super::{Error, Remote};
use crate::fleetctl::progress_bar::ProgressBar;

/// The size of the names in one URL. Proxies commonly accept 8 KiB.
const MAX_QUERY_BYTES: usize = 6 << 10;
/// The size of the units in one request, unless a single one is larger. fleetd accepts 1 MiB.
const MAX_BODY_BYTES: usize = 512 << 10;
const CONCURRENT_LOOKUPS: usize = 2;

/// Splits items into batches of limited length and size.
fn batches<T>(mut items: &[T], limit_bytes: usize, size: impl Fn(&T) -> usize) -> Vec<&[T]> {
    let mut batches = Vec::new();
    while !items.is_empty() {
        let mut total = 0;
        let fitting = items.iter().take(MAX_BATCH_UNITS).take_while(|item| {
            total += size(item) + 1;
            total <= limit_bytes
        });
        let (batch, rest) = items.split_at(fitting.count().max(1));
        batches.push(batch);
        items = rest;
    }
    batches
}

fn to_json(value: &(impl serde::Serialize + ?Sized)) -> Vec<u8> {
    serde_json::to_vec(value).expect("a unit becomes JSON")
}

impl Remote {
    /// One report for each name, in order.
    pub async fn lookup(&self, names: &[UnitName], files: Files) -> Result<Vec<UnitReport>, Error> {
        let batches = batches(names, MAX_QUERY_BYTES, |name| encode(name.as_str()).len());
        stream::iter(batches)
            .map(|batch| self.lookup_batch(batch, files))
            .buffered(CONCURRENT_LOOKUPS)
            .try_concat()
            .await
    }

    async fn lookup_batch(&self, names: &[UnitName], files: Files) -> Result<Vec<UnitReport>, Error> {
        let list: Vec<String> = names.iter().map(|name| encode(name.as_str())).collect();
        let path =
            format!("/fleet/v1/lookup?summary={}&units={}", files == Files::Summarized, list.join(","));
        self.one_each(self.get(&path).await?, names.len())
    }

    /// Submits files or desired states, in order. Returns the result for each unit.
    pub async fn put_all(&self, units: &[Unit]) -> Result<Vec<Result<(), Error>>, Error> {
        let (mut results, mut bar) = (Vec::new(), ProgressBar::new("Submitting", units.len()));
        for batch in batches(units, MAX_BODY_BYTES, |unit| to_json(unit).len()) {
            bar.show(results.len());
            results.extend(self.put_batch(batch).await?);
        }
        Ok(results)
    }

    async fn put_batch(&self, units: &[Unit]) -> Result<Vec<Result<(), Error>>, Error> {
        let refused = |ApiError { code, message }| {
            Err(Error::Refused {
                status: StatusCode::from_u16(code).unwrap_or(StatusCode::BAD_GATEWAY),
                message,
            })
        };
        if let [unit] = units {
            return Ok(vec![self.put(&unit.name, unit).await]);
        }
        let errors: Vec<Option<ApiError>> =
            self.json(Method::PATCH, "/fleet/v1/units", Some(to_json(units))).await?;
        self.one_each(errors.into_iter().map(|error| error.map_or(Ok(()), refused)).collect(), units.len())
    }

    fn one_each<T>(&self, items: Vec<T>, expected: usize) -> Result<Vec<T>, Error> {
        if items.len() == expected {
            Ok(items)
        } else {
            Err(self.garbage(format!("{} results for {expected} units", items.len())))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_limited_by_length_and_size_but_never_empty() {
        let lengths =
            |sizes: &[usize]| Vec::from_iter(batches(sizes, 1000, |size| *size).iter().map(|it| it.len()));
        assert_eq!(lengths(&[1; 501]), [250, 250, 1]);
        assert_eq!(lengths(&[400, 400, 400, 5000, 1]), [2, 1, 1, 1]);
    }
}
