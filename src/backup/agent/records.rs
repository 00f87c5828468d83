//! The records of backups in the store.
//!
//! | key under `/proa/backups/`, after the registry's prefix | value |
//! |---|---|
//! | `target` | [`Settings`] |
//! | `records/<target's ID>/<repository>` | [`Record`] |
//! | `locks/<repository>` | the ID of the machine that writes to it, under a lease |

use proa_backup_model::records::{self as model, Overview, Record, Settings};
use proa_backup_model::{destination, plan, routes, target::Access};
use proa_base::secret::SecretBytes;
use proa_fleet_model::registry::{Entry, PREFIX};
use proa_fleet_model::txn::{Guard, Op, Txn};
use proa_fleet_model::{service::backup::TARGET_SECRET, service::volumes::inventory};
use proa_fleet_registry::store::{Changes, Store};
use proa_machine_api::{About, Result};
use proa_machine_host::{Host, peers::connect_locally};

use super::now_unix_s;

const PARENT: &str = "/proa/backups";
const MAX_ATTEMPTS: usize = 20;

pub(crate) fn store(host: &Host) -> Result<Store> {
    Ok(host.fleet()?.registry.under(PARENT))
}

fn target_key() -> String {
    format!("{PREFIX}target")
}

pub(crate) async fn read_key(store: &Store, key: &str) -> Result<Option<Entry>> {
    Ok(store.read(key).await?.entries.into_iter().find(|it| it.key == key))
}

pub(crate) async fn settings(host: &Host) -> Result<Option<Settings>> {
    let entry = read_key(&store(host)?, &target_key()).await?;
    entry.map(|it| serde_json::from_slice(&it.value)).transpose().about("invalid backup settings")
}

/// The changes of the settings from now on.
pub(crate) async fn watch(host: &Host) -> Result<Changes> {
    let store = store(host)?;
    Ok(store.watch(&target_key(), store.revision().await?))
}

/// Sets or removes the settings.
pub(crate) async fn write_settings(host: &Host, settings: Option<&Settings>) -> Result {
    let op = match settings {
        Some(settings) => Op::Put { key: target_key(), value: serde_json::to_vec(settings)?, lease: None },
        None => Op::Delete { key: target_key() },
    };
    Ok(store(host)?.commit(&Txn { guards: Vec::new(), ops: vec![op] }).await.map(drop)?)
}

/// The content of the target's secret, whichever target it belongs to.
pub(crate) async fn secret(host: &Host) -> Result<Option<Access>> {
    // serde's message could quote a credential.
    Ok(host.secret(TARGET_SECRET).await?.and_then(|value| serde_json::from_slice(&value).ok()))
}

/// Sets or removes the target's secret.
pub(crate) async fn write_secret(access: Option<&Access>) -> Result {
    let value = access.map(|it| serde_json::to_value(SecretBytes(serde_json::to_vec(it)?))).transpose()?;
    let (method, path) =
        (if value.is_some() { "PUT" } else { "DELETE" }, format!("v1/secrets/{TARGET_SECRET}"));
    connect_locally().await?.delegate(routes::FLEET, method, &path, value).await.map(drop)
}

pub(crate) async fn access(host: &Host, settings: &Settings) -> Result<Access> {
    secret(host).await?.filter(|it| it.id == settings.id).ok_or_else(|| {
        format!(
            "the secret {TARGET_SECRET} lacks the credentials for {0}; run proactl backup target set --existing {0}",
            settings.location
        )
        .into()
    })
}

/// The records of one target.
pub(crate) struct Records {
    store: Store,
    prefix: String,
}

impl Records {
    pub fn of(host: &Host, target_id: &str) -> Result<Self> {
        Ok(Self { store: store(host)?, prefix: format!("{PREFIX}records/{target_id}/") })
    }

    pub async fn all(&self) -> Result<model::Records> {
        let entries = self.store.read(&self.prefix).await?.entries.into_iter();
        let parse =
            |it: Entry| Some((it.key[self.prefix.len()..].into(), serde_json::from_slice(&it.value).ok()?));
        Ok(entries.filter_map(parse).collect())
    }

    pub async fn get(&self, repository: &str) -> Result<Record> {
        self.update(repository, |_| {}).await
    }

    /// Changes a record by compare-and-swap, and returns it. One that does not exist starts empty.
    pub async fn update(&self, repository: &str, change: impl Fn(&mut Record)) -> Result<Record> {
        let key = format!("{}{repository}", self.prefix);
        for _ in 0..MAX_ATTEMPTS {
            let entry = read_key(&self.store, &key).await?;
            let old: Record =
                entry.as_ref().and_then(|it| serde_json::from_slice(&it.value).ok()).unwrap_or_default();
            let mut new = old.clone();
            change(&mut new);
            let put = Op::Put { key: key.clone(), value: serde_json::to_vec(&new)?, lease: None };
            let txn = Txn { guards: vec![Guard::unchanged(&key, entry.as_ref())], ops: vec![put] };
            if new == old || self.store.commit(&txn).await?.is_some() {
                return Ok(new);
            }
        }
        Err(format!("the record of {repository} keeps changing").into())
    }

    pub async fn remove(&self, repository: &str) -> Result {
        let ops = vec![Op::Delete { key: format!("{}{repository}", self.prefix) }];
        Ok(self.store.commit(&Txn { guards: Vec::new(), ops }).await.map(drop)?)
    }

    /// Deletes the records of all other targets. A target's own catalog brings them back.
    pub async fn remove_others(&self) -> Result {
        let keys = self.store.keys(&format!("{PREFIX}records/")).await?;
        for key in keys.into_iter().filter(|it| !it.starts_with(&self.prefix)) {
            self.store.commit(&Txn { guards: Vec::new(), ops: vec![Op::Delete { key }] }).await?;
        }
        Ok(())
    }
}

/// The state of all backups.
pub async fn overview(host: &Host) -> Result<Overview> {
    let (settings, now_unix_s) = (settings(host).await?, now_unix_s());
    let cluster = host.fleet()?.registry.read_cluster().await?.0;
    let stored = match &settings {
        Some(settings) => Records::of(host, &settings.id)?.all().await?,
        None => model::Records::new(),
    };
    let groups = plan::groups(&cluster, &stored);
    let mut records = plan::complete(stored, &groups, &settings.clone().unwrap_or_default(), now_unix_s);
    destination::add_outages(&mut records, &cluster);
    Ok(Overview { settings, records, unreported: plan::unreported(&inventory::list(&cluster)), now_unix_s })
}
