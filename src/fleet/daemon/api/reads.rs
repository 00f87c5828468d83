//! Reads of the part of the registry that a request is about.

use std::collections::{BTreeMap, BTreeSet};

use proa_fleet_model::api::{ApiError, Existing, is_dead};
use proa_fleet_model::lookup::{own_keys, referenced_keys};
use proa_fleet_model::registry::{Event, Key, Revision, schedule_prefix, states_prefix};
use proa_fleet_model::{cluster::Cluster, service::commands::check_unmanaged, unit_name::UnitName};
use proa_fleet_registry::store::Place;

use super::{Api, no_store};

/// Some of the registry's records, all as of one revision.
pub(super) struct Excerpt {
    pub cluster: Cluster,
    pub revision: Revision,
}

impl Excerpt {
    /// What a change of this unit is judged by.
    pub fn existing(&self, name: &UnitName) -> Result<Existing, ApiError> {
        let unit = self.cluster.known_unit(name);
        if unit.is_none() && self.cluster.units().contains_key(name) {
            return Err(ApiError::new(500, format!("cannot parse the registry record of {name}")));
        }
        let states = self.cluster.states().get(name).into_iter().flat_map(BTreeMap::values);
        Ok(Existing {
            unit,
            read_at: self.revision,
            is_dead: unit.is_some_and(|unit| is_dead(&unit, states)),
        })
    }

    /// [`Self::existing`], but refuses the replica of a service.
    pub fn unmanaged(&self, name: &UnitName) -> Result<Existing, ApiError> {
        check_unmanaged(self.cluster.catalog(), name, &[])?;
        self.existing(name)
    }
}

fn own_places(names: &[UnitName]) -> Vec<Place> {
    names
        .iter()
        .flat_map(|name| own_keys(name).map(Place::Key).chain([Place::Under(states_prefix(name))]))
        .collect()
}

impl Api {
    pub(super) async fn read(&self, places: &[Place]) -> Result<Excerpt, ApiError> {
        let snapshot = self.store.read_together(places).await.map_err(no_store)?;
        Ok(Excerpt { cluster: Cluster::from_entries(snapshot.entries), revision: snapshot.revision })
    }

    pub(super) async fn read_more(&self, excerpt: &mut Excerpt, places: &[Place]) -> Result<(), ApiError> {
        let entries = self.store.read_at(places, excerpt.revision).await.map_err(no_store)?;
        entries.into_iter().for_each(|entry| excerpt.cluster.apply(Event::Put(entry)));
        Ok(())
    }

    pub(super) async fn read_all(&self) -> Result<Excerpt, ApiError> {
        let (cluster, revision) = self.store.read_cluster().await.map_err(no_store)?;
        Ok(Excerpt { cluster, revision })
    }

    /// The records for [`Excerpt::existing`].
    pub(super) async fn read_for_change(&self, names: &[UnitName]) -> Result<Excerpt, ApiError> {
        self.read(&[own_places(names), vec![Place::all("volume-work")]].concat()).await
    }

    /// These units with their files, placements, states and machines.
    pub(super) async fn read_units(&self, names: &[UnitName]) -> Result<Cluster, ApiError> {
        Ok(self.read_with_units(&[], names).await?.cluster)
    }

    /// [`Self::read_units`] and other records.
    pub(super) async fn read_with_units(
        &self,
        places: &[Place],
        names: &[UnitName],
    ) -> Result<Excerpt, ApiError> {
        let mut excerpt =
            self.read(&[places, &[Place::Key(Key::Leader)], &own_places(names)].concat()).await?;
        if !excerpt.cluster.has_pending_records()
            && names.iter().any(|name| excerpt.cluster.units().contains_key(name))
        {
            return self.read_all().await;
        }
        self.read_references(&mut excerpt, names).await?;
        Ok(excerpt)
    }

    async fn read_references(&self, excerpt: &mut Excerpt, names: &[UnitName]) -> Result<(), ApiError> {
        let mut requested = BTreeSet::new();
        loop {
            let keys = names.iter().flat_map(|name| referenced_keys(&excerpt.cluster, name));
            let places: Vec<Place> =
                keys.filter(|key| requested.insert(key.clone())).map(Place::Key).collect();
            if places.is_empty() {
                return Ok(());
            }
            self.read_more(excerpt, &places).await?;
        }
    }

    /// All cordons, with the units on their machines.
    pub(super) async fn read_cordons(&self) -> Result<Cluster, ApiError> {
        let mut excerpt = self.read(&[Place::all("cordons"), Place::Key(Key::Leader)]).await?;
        let machines = excerpt.cluster.cordons().keys();
        let schedules: Vec<Place> = machines.map(|id| Place::Under(schedule_prefix(*id))).collect();
        self.read_more(&mut excerpt, &schedules).await?;
        let names: BTreeSet<UnitName> =
            excerpt.cluster.schedule().values().flat_map(BTreeMap::keys).cloned().collect();
        let names = Vec::from_iter(names);
        if !excerpt.cluster.has_pending_records() && !names.is_empty() {
            return Ok(self.read_all().await?.cluster);
        }
        self.read_more(&mut excerpt, &own_places(&names)).await?;
        self.read_references(&mut excerpt, &names).await?;
        Ok(excerpt.cluster)
    }
}
