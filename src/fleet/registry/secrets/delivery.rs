//! Fetches and decrypts the secrets of the units that are scheduled on this machine, and no others.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use proa_fleet_model::{
    cluster::Cluster,
    registry::PREFIX,
    requirements::Requirements,
    service::{
        container::SecretBytes,
        records::{CatalogKey, LOGIN_PREFIX, SecretId},
    },
    unit_name::UnitName,
};

use super::{Error, Vault};
use crate::store::Place;

/// The secrets of one machine's units.
#[derive(Clone, Debug, Default)]
pub struct Delivery {
    /// Each unit's secrets by name, or the reason why one is unavailable.
    pub units: BTreeMap<UnitName, Result<BTreeMap<String, SecretId>, String>>,
    /// The cluster's registry logins.
    pub logins: Vec<SecretId>,
    /// The values of all these IDs.
    pub values: BTreeMap<SecretId, Arc<SecretBytes>>,
    /// Whether a value could not be decrypted, which a key rotation in progress may resolve.
    pub is_incomplete: bool,
}

/// Reads the current secrets, and reuses the values in `known`.
pub async fn fetch(
    vault: &Vault,
    units: &BTreeMap<UnitName, Requirements>,
    known: &Delivery,
) -> Result<Delivery, proa_etcd_client::Error> {
    let references = || units.values().flat_map(|asks| &asks.secrets);
    let names: BTreeSet<_> =
        references().filter(|(_, id)| id.is_none()).flat_map(|(name, _)| name.parse()).collect();
    let mut places = vec![Place::Under(format!("{PREFIX}secrets/{LOGIN_PREFIX}"))];
    places.extend(names.into_iter().map(|name| Place::Key(CatalogKey::Secret(name).into())));
    let current = Cluster::from_entries(vault.registry.read_together(&places).await?.entries);
    let current = &current.catalog().secrets;

    let (mut values, mut errors) = (BTreeMap::new(), BTreeMap::new());
    let ids: BTreeSet<_> =
        references().flat_map(|(_, id)| id).chain(current.values().map(|it| &it.id)).collect();
    for id in ids {
        let value = match known.values.get(id) {
            Some(value) => Ok(Arc::clone(value)),
            None => vault.open(id).await.map(|bytes| Arc::new(SecretBytes(bytes))),
        };
        match value {
            Ok(value) => drop(values.insert(id.clone(), value)),
            Err(Error::Store(error)) => return Err(error),
            Err(error) => drop(errors.insert(id, error)),
        }
    }
    let resolve = |(name, id): (&String, &Option<SecretId>)| {
        let id = id.as_ref().or_else(|| Some(&current.get(&name.parse().ok()?)?.id));
        let id =
            id.ok_or(format!("the secret {name} does not exist; create it with fleetctl secret set {name}"))?;
        errors.get(id).map_or(Ok((name.clone(), id.clone())), |error| {
            Err(format!("cannot read the secret {name}: {error}"))
        })
    };
    let users = units.iter().filter(|(_, asks)| !asks.secrets.is_empty());
    let logins = current
        .iter()
        .filter(|(name, it)| name.as_str().starts_with(LOGIN_PREFIX) && values.contains_key(&it.id));
    Ok(Delivery {
        units: users.map(|(unit, asks)| (unit.clone(), asks.secrets.iter().map(resolve).collect())).collect(),
        logins: logins.map(|(_, login)| login.id.clone()).collect(),
        is_incomplete: !errors.is_empty(),
        values,
    })
}
