//! HTTP routes: HAProxy, its certificates, and ACME. None of it runs while the cluster has no route.

mod acme;
mod acme_http;
mod certificates;
mod credentials;
mod haproxy;
mod renewal_info;

use std::{collections::BTreeSet, net::Ipv4Addr};

use proa_fleet_model::service::records::SecretId;
use proa_fleet_registry::certificates::CertificateStore;
use proa_network_client::Error;
use proa_network_model::proxy::{Routes, wanted_records};
use proa_network_model::{addresses, floating::Role, state::State};
use tokio::sync::watch;

use crate::{config::Config, daemon::report};
use certificates::Certificates;
use haproxy::Haproxy;

pub use haproxy::is_configured;

/// The number of machines that compete for ACME orders.
const ACME_MACHINES: usize = 3;

/// The input of the tasks that use the store.
#[derive(Clone, Default, PartialEq, Eq)]
struct Demand {
    hosts: BTreeSet<String>,
    /// Whether an HTTPS route has the host `*`.
    has_any_host: bool,
    /// The addresses at which clients reach this machine, the most likely first.
    addresses: Vec<Ipv4Addr>,
    may_order: bool,
    decides_ca: bool,
}

/// The daemon's side of the proxy.
pub struct Ingress {
    pub routes: Routes,
    demand: watch::Sender<Option<Demand>>,
    /// `None` until the store has been read. A running proxy keeps its certificates meanwhile.
    certificates: watch::Receiver<Option<Certificates>>,
    /// The records with the credentials of routes; `None` until there is a state.
    records: watch::Sender<Option<BTreeSet<SecretId>>>,
    credentials: watch::Receiver<credentials::Loaded>,
    haproxy: Haproxy,
    /// The floating IP while it is handed over, and the value that the proxy has.
    handed_over: (Option<Ipv4Addr>, Option<Option<Ipv4Addr>>),
    /// Whether the proxy is late with its response to a probe. A command would then block the daemon.
    pub is_stalled: bool,
    is_dirty: bool,
    problem: Option<String>,
}

impl Ingress {
    pub fn start(config: &Config) -> Result<Self, Error> {
        let store =
            CertificateStore::new(&config.fleet).map_err(|error| Error::Refused(error.to_string()))?;
        let (demand, (sender, certificates)) = (watch::Sender::default(), watch::channel(None));
        tokio::spawn(certificates::follow(store.clone(), demand.subscribe(), sender));
        let (records, (sender, credentials)) =
            (watch::Sender::default(), watch::channel(credentials::restore()));
        tokio::spawn(credentials::follow(store.clone(), records.subscribe(), sender));
        tokio::spawn(acme::run(store, config.acme.clone(), demand.subscribe()));
        let ((routes, handed_over, problem), haproxy) =
            (Default::default(), Haproxy::new(config.upstream.clone()));
        Ok(Self {
            routes,
            demand,
            certificates,
            records,
            credentials,
            haproxy,
            handed_over,
            is_stalled: false,
            is_dirty: true,
            problem,
        })
    }

    pub fn set(&mut self, state: &State, routes: Routes) {
        let rank = state.reachable().filter(|subnet| *subnet < state.subnet).count();
        let mut all = state.definitions().flat_map(|(_, definition)| &definition.network.routes);
        let local = proa_base::net::locals().unwrap_or_default().into_iter().map(|local| local.address);
        let demand = Some(Demand {
            hosts: routes.hosts.clone(),
            has_any_host: all.any(|route| route.tls && route.location.host().is_none()),
            addresses: addresses::by_preference(state, local),
            may_order: rank < ACME_MACHINES,
            decides_ca: rank == 0,
        });
        self.handed_over.0 = state.machine.floating_ip.filter(|_| state.floating.role == Role::Leaving);
        if *self.demand.borrow() != demand {
            self.demand.send_replace(demand);
        }
        let records = Some(wanted_records(state));
        if *self.records.borrow() != records {
            self.records.send_replace(records);
        }
        self.is_dirty |= routes != self.routes;
        self.routes = routes;
        self.synchronize();
    }

    /// Brings the proxy up to date. A failure affects only routes, and the next call tries again.
    pub fn synchronize(&mut self) {
        self.is_dirty |= self.credentials.borrow_and_update().has_changed();
        if self.is_stalled {
            return;
        }
        let (wanted, applied) = self.handed_over;
        if applied != Some(wanted) && self.has_routes() && haproxy::set_handed_over(wanted).is_ok() {
            self.handed_over.1 = Some(wanted);
        }
        let latest = self.certificates.borrow_and_update();
        if !self.is_dirty && !latest.has_changed() {
            return;
        }
        let certificates = latest.clone();
        drop(latest);
        let map = self.routes.with_credentials(&self.credentials.borrow().credentials);
        let result = self.haproxy.apply(&map, certificates.as_ref());
        self.is_dirty = !matches!(result, Ok(true));
        if !matches!(result, Ok(false)) {
            report(
                &mut self.problem,
                result.err().map(|error| format!("cannot configure the proxy: {error}")),
            );
        }
    }

    /// Whether the proxy should run.
    pub fn has_routes(&self) -> bool {
        !self.routes.map.is_empty()
    }

    /// Whether the proxy is current, or waiting for it is pointless.
    pub fn is_settled(&self) -> bool {
        let loaded = self.credentials.borrow();
        let has_credentials =
            !loaded.has_changed() && self.records.borrow().iter().all(|it| it.is_subset(&loaded.attempted));
        (!self.is_dirty && has_credentials) || self.problem.is_some() || self.certificates.borrow().is_none()
    }
}
