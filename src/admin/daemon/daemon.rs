//! The state that the routes and background tasks share.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use proa_admin_client::{About, Cluster, Error, Result};
use proa_admin_model::{SOCKET, context::Context, inventory::Machine};
use proa_base::settings::{Program, Settings};
use proa_etcd_client::{Client, Timeouts};
use proa_fleet_daemon::{Vault, config::Config, store::Store};
use proa_fleet_model::service::records::{CatalogKey, SecretRecord};
use proa_net::tls::{ClientTls, Pass};

use crate::usage::Sampler;

/// The image's settings for the store.
pub const ETCD_FILE: &str = "/etc/proa/etcd.conf";

/// Other daemons' settings are read once. If they are invalid, only the routes that need them fail.
pub struct Daemon {
    pub settings: Settings,
    /// All programs with kernel parameters.
    pub programs: &'static [&'static Program],
    pub key_file: PathBuf,
    /// The credentials for other machines.
    pub tls: Option<ClientTls>,
    pub update: Result<Settings>,
    etcd: Result<Settings>,
    fleet: Result<Fleet>,
    pub inventory: Mutex<Vec<Machine>>,
    pub sampler: Mutex<Sampler>,
    pub backup_error: Mutex<Option<String>>,
    /// Held during a change to the configuration or the key.
    pub changing: tokio::sync::Mutex<()>,
}

/// The store, as fleetd is configured to reach it.
pub struct Fleet {
    pub config: Config,
    pub registry: Store,
    /// A client that does not fall back to other members.
    pub local: Client,
    local_url: String,
}

impl Daemon {
    pub fn new(settings: Settings, programs: &'static [&'static Program]) -> Self {
        let key_file = proa_base::machine::key_file();
        let etcd = proa_etcd_server::settings::settle_here(&[], Path::new(ETCD_FILE));
        Self {
            settings,
            programs,
            tls: ClientTls::new(Pass::Machine(key_file.clone()).into()).ok(),
            key_file,
            update: proa_update_engine::settings::settle(&[], [])
                .map(|it| it.0)
                .about("invalid update settings"),
            etcd: etcd.map(|it| it.settings).about("invalid etcd settings"),
            fleet: Fleet::new().about("invalid fleet settings"),
            inventory: Mutex::new(crate::inventory::cached()),
            sampler: Mutex::default(),
            backup_error: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
        }
    }

    pub fn fleet(&self) -> Result<&Fleet> {
        self.fleet.as_ref().map_err(Error::clone)
    }

    /// The value of a cluster secret, if it exists.
    pub async fn secret(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let fleet = self.fleet()?;
        let Some(entry) = fleet.registry.get(&CatalogKey::Secret(name.parse()?).into()).await? else {
            return Ok(None);
        };
        let record: SecretRecord = serde_json::from_slice(&entry.value)?;
        let value = Vault::new(fleet.registry.clone(), Arc::new(fleet.config.clone())).open(&record.id).await;
        value.map(Some).about(format!("cannot read the secret {name}"))
    }

    pub fn client(&self) -> Result<Client> {
        Ok(self.fleet()?.registry.client())
    }

    pub fn etcd(&self) -> Result<&Settings> {
        self.etcd.as_ref().map_err(Error::clone)
    }

    pub fn has_member_data(&self) -> bool {
        self.etcd().is_ok_and(|etcd| proa_etcd_member::node::is_member(etcd.get("data-dir").as_ref()))
    }

    pub fn update_setting(&self, name: &str) -> &str {
        self.update.as_ref().map_or("", |settings| settings.get(name))
    }

    pub fn fleet_socket(&self) -> String {
        let path = self.fleet().ok().and_then(|fleet| fleet.config.socket.as_ref());
        path.map_or("/run/fleet.sock".into(), |path| path.display().to_string())
    }
}

impl Fleet {
    /// A new connection. One from the time when this machine was on standby is still relayed to another member.
    pub fn reconnect(&self) -> Result<Client> {
        connect(&self.config, &self.local_url)
    }

    fn new() -> Result<Self> {
        let config = Config::load(&[])?;
        let own = config.public_ip.to_string();
        let is_local =
            |url: &&String| proa_etcd_api::url::parse(url).is_ok_and(|url| url.address.host() == own);
        let url = config
            .etcd_servers
            .iter()
            .find(is_local)
            .or(config.etcd_servers.first())
            .ok_or("no store is configured")?;
        Ok(Self {
            registry: Store::of(&config)?,
            local: connect(&config, url)?,
            local_url: url.clone(),
            config,
        })
    }
}

/// A client of one member, with fleetd's credentials.
pub fn connect(config: &Config, url: &str) -> Result<Client> {
    Ok(match config.etcd_tls.clone() {
        None => Client::with_timeouts(&[url.to_owned()], Timeouts::default())?,
        Some(files) => Client::with_tls(&[url.to_owned()], Timeouts::default(), files)?,
    })
}

/// A client of the whole cluster, through this daemon.
pub async fn connect_locally() -> Result<Cluster> {
    Cluster::connect(Context { endpoints: vec![SOCKET.into()], ..Context::default() }).await
}
