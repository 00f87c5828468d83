//! HTTP routes: HAProxy, its certificates, and ACME. None of it runs while the cluster has no route.

mod acme;
mod acme_http;
mod certificates;
mod haproxy;

use std::collections::BTreeSet;

use proa_fleet_daemon::certificates::CertificateStore;
use proa_network_model::{proxy::Routes, state::State};
use tokio::sync::watch;

use crate::{Error, config::Config, daemon::report};
use certificates::Certificates;
use haproxy::Haproxy;

/// The number of machines that compete for ACME orders.
const ACME_MACHINES: usize = 3;

/// The input of the tasks that use the store.
#[derive(Clone, Default, PartialEq, Eq)]
struct Demand {
    hosts: BTreeSet<String>,
    may_order: bool,
}

/// The daemon's side of the proxy.
pub struct Ingress {
    pub routes: Routes,
    demand: watch::Sender<Option<Demand>>,
    /// `None` until the store has been read. A running proxy keeps its certificates meanwhile.
    certificates: watch::Receiver<Option<Certificates>>,
    haproxy: Haproxy,
    is_dirty: bool,
    problem: Option<String>,
}

impl Ingress {
    pub fn start(config: &Config) -> Result<Self, Error> {
        let store =
            CertificateStore::new(&config.fleet).map_err(|error| Error::Refused(error.to_string()))?;
        let (demand, (sender, certificates)) = (watch::Sender::default(), watch::channel(None));
        tokio::spawn(certificates::follow(store.clone(), demand.subscribe(), sender));
        tokio::spawn(acme::run(store, config.acme.clone(), demand.subscribe()));
        let (routes, haproxy, problem) = Default::default();
        Ok(Self { routes, demand, certificates, haproxy, is_dirty: true, problem })
    }

    pub fn set(&mut self, state: &State, routes: Routes) {
        let may_order = state.reachable().filter(|subnet| *subnet < state.subnet).count() < ACME_MACHINES;
        let demand = Some(Demand { hosts: routes.hosts.clone(), may_order });
        if *self.demand.borrow() != demand {
            self.demand.send_replace(demand);
        }
        self.is_dirty |= routes != self.routes;
        self.routes = routes;
        self.synchronize();
    }

    /// Brings the proxy up to date. A failure affects only routes, and the next call tries again.
    pub fn synchronize(&mut self) {
        let latest = self.certificates.borrow_and_update();
        if !self.is_dirty && !latest.has_changed() {
            return;
        }
        let certificates = latest.clone();
        drop(latest);
        let result = self.haproxy.apply(&self.routes.map, certificates.as_ref());
        self.is_dirty = !matches!(result, Ok(true));
        if !matches!(result, Ok(false)) {
            report(
                &mut self.problem,
                result.err().map(|error| format!("cannot configure the proxy: {error}")),
            );
        }
    }

    /// Whether the proxy is current, or waiting for it is pointless.
    pub fn is_settled(&self) -> bool {
        !self.is_dirty || self.problem.is_some() || self.certificates.borrow().is_none()
    }
}
