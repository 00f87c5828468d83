//! The state that the routes and background tasks share.

use std::ops::Deref;
use std::path::Path;
use std::sync::Mutex;

use proa_base::settings::{Program, Settings};
use proa_machine_api::{About, Error, Result};
use proa_machine_host::{Host, WorkSettings};

use crate::usage::Sampler;

/// The image's settings for the store.
pub const ETCD_FILE: &str = "/etc/proa/etcd.conf";

/// Other daemons' settings are read once. If they are invalid, only the routes that need them fail.
pub struct Daemon {
    pub settings: Settings,
    /// All programs with kernel parameters.
    pub programs: &'static [&'static Program],
    host: Host,
    pub update: Result<Settings>,
    etcd: Result<Settings>,
    pub sampler: Mutex<Sampler>,
    /// Held during a change to the configuration or the key.
    pub changing: tokio::sync::Mutex<()>,
}

impl Deref for Daemon {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.host
    }
}

impl Daemon {
    pub fn new(settings: Settings, programs: &'static [&'static Program]) -> Self {
        let work = WorkSettings {
            snapshot_interval: settings.duration("backup-interval"),
            snapshots_kept: settings.parsed("backup-keep"),
            snapshot_directory: settings.get("backup-directory").into(),
            trash_retention: settings.duration("trash-retention"),
            build_timeout: settings.duration("build-timeout"),
        };
        let etcd = proa_etcd_server::settings::settle_here(&[], Path::new(ETCD_FILE));
        Self {
            settings,
            programs,
            host: Host::new(work),
            update: proa_update_engine::settings::settle(&[], [])
                .map(|it| it.0)
                .about("invalid update settings"),
            etcd: etcd.map(|it| it.settings).about("invalid etcd settings"),
            sampler: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
        }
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
