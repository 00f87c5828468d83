//! The store, as fleetd is configured to reach it.

use proa_etcd_client::{Client, Timeouts};
use proa_fleet_registry::{config::Config, store::Store};
use proa_machine_api::Result;

/// fleetd's settings, and the clients that follow from them.
pub struct Fleet {
    /// fleetd's settings.
    pub config: Config,
    /// fleet's registry.
    pub registry: Store,
    /// A client that does not fall back to other members.
    pub local: Client,
    local_url: String,
}

impl Fleet {
    /// A new connection. One from the time when this machine was on standby is still relayed to another member.
    pub fn reconnect(&self) -> Result<Client> {
        connect(&self.config, &self.local_url)
    }

    pub(crate) fn new() -> Result<Self> {
        let config = Config::load(&[])?;
        let own = config.public_ip.to_string();
        let is_local = |url: &&String| proa_base::url::parse(url).is_ok_and(|url| url.address.host() == own);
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
