//! Determines this machine's fitness in each round, and repairs its proxy and DNS server.

use std::{io, path::Path};

use proa_base::{file, machine::uptime_s};
use proa_network_client::{HEALTH_FILE, STOPPING_FILE, status};
use proa_network_model::fitness::{self, Fitness, Report};
use proa_network_model::watchdog::{Probe, Repair, Watchdog};
use proa_network_model::{health_check, mesh::Mesh, state::State};
use tokio::sync::watch;

use crate::config::Config;
use crate::health_server::{self, Input};
use crate::ingress::{self, Ingress};
use crate::watchdog::{self, DNS, DnsProbe, PROXY, ProxyProbe};

/// The rounds after a boot until a dead tunnel is detected.
const STARTUP_ROUNDS: u32 = 8;

/// The probes and their results.
pub struct Monitor {
    report: Report,
    saved: Option<Report>,
    proxy: (ProxyProbe, Watchdog),
    dns: (DnsProbe, Watchdog),
    rounds: u32,
    server: watch::Sender<Input>,
}

impl Monitor {
    /// Continues with the results of the previous netd, so that a restart moves no traffic.
    pub fn start(config: &Config) -> io::Result<Self> {
        let first =
            || Report { fitness: Fitness { is_starting: true, ..Fitness::default() }, ..Report::default() };
        let mut report = status::read_health().unwrap_or_else(|_| first());
        report.shutdown_delay = config.health_listen.map(|_| config.shutdown_delay);
        let server = watch::Sender::new(Input { fitness: report.fitness, peers: Vec::new() });
        if let Some(address) = config.health_listen {
            tokio::spawn(health_server::serve(address, server.subscribe()));
        }
        let dns = (DnsProbe::open()?, Watchdog::default());
        Ok(Self { report, saved: None, proxy: Default::default(), dns, rounds: 0, server })
    }

    pub fn fitness(&self) -> Fitness {
        self.report.fitness
    }

    /// One round.
    pub fn advance(&mut self, state: &State, ingress: &mut Ingress, mesh: &mut Mesh, has_store: bool) {
        self.rounds = self.rounds.saturating_add(1);
        self.probe(ingress);
        let (old, proxy, dns) = (self.report.fitness, &self.proxy.1, &self.dns.1);
        let is_faulty = |it: &Watchdog, was_faulty| it.is_faulty() || (was_faulty && !it.is_responding());
        let is_decided = |it: &Watchdog| it.is_responding() || it.is_faulty();
        let has_started = self.rounds >= STARTUP_ROUNDS && is_decided(proxy) && is_decided(dns);
        let new = Fitness {
            is_stopping: Path::new(STOPPING_FILE).exists(),
            is_starting: old.is_starting && !has_started,
            lacks_proxy: is_faulty(proxy, old.lacks_proxy),
            lacks_dns: is_faulty(dns, old.lacks_dns),
            is_stale: self.report.lag.advance(mesh.awaited.take(), state.cluster.revision, has_store),
            missing_services: fitness::missing_services(state),
            is_isolated: !state.peers.is_empty() && state.reachable().next().is_none(),
            is_unreliable: mesh.reliability.is_blamed(state),
        };
        if new.reason() != old.reason() {
            match new.reason() {
                Some(reason) => tracing::warn!("other machines are preferred for traffic: {reason}"),
                None => tracing::info!("this machine can serve all traffic"),
            }
        }
        let help = "Whether this machine can serve all traffic.";
        proa_metrics::set("netd_serving", help, u8::from(new.reason().is_none()).into());
        self.report.fitness = new;
        let peers = if new == Fitness::default() { Vec::new() } else { health_check::peers(state) };
        self.server.send_replace(Input { fitness: new, peers });
        if self.saved.as_ref() != Some(&self.report) {
            let json = serde_json::to_vec(&self.report).expect("all keys serialize as strings");
            self.saved = file::replace(Path::new(HEALTH_FILE), &json).ok().map(|()| self.report.clone());
        }
    }

    fn probe(&mut self, ingress: &mut Ingress) {
        let proxy = watchdog::observe(PROXY, self.proxy.0.poll() || !ingress.has_routes());
        ingress.is_stalled = matches!(proxy, Probe::Silent { .. });
        // Without its certificates, the proxy would only fail to start.
        let proxy = self.proxy.1.advance(proxy).filter(|_| ingress::is_configured());
        let dns = self.dns.1.advance(watchdog::observe(DNS, self.dns.0.poll()));
        for (unit, name, repair) in [(PROXY, "proxy", proxy), (DNS, "DNS server", dns)] {
            let Some(repair) = repair else { continue };
            if repair == Repair::Kill {
                tracing::warn!("restarting the {name}, which does not respond");
                self.report.restarts.insert(unit.to_owned(), uptime_s());
            }
            watchdog::repair(unit, repair);
        }
    }
}
