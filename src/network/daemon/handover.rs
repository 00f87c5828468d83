//! Follows and ends the connections that this machine has after a handover of the floating IP.

use std::io;

use proa_network_client::netlink::netfilter::Netfilter;
use proa_network_model::handover::{Connections, is_open};
use proa_network_model::{floating::Role, rotation::Flow, state::State};

use crate::{firewall::challenge_clients, watchdog};

/// The connections to the floating IP.
pub struct Handover {
    netfilter: Netfilter,
    connections: Connections,
}

impl Handover {
    pub fn open() -> io::Result<Self> {
        Ok(Self { netfilter: Netfilter::open()?, connections: Connections::default() })
    }

    /// One round. Returns whether no connection is left.
    pub fn advance(&mut self, state: &State, leaving_rounds: Option<u32>) -> bool {
        let found = leaving_rounds
            .filter(|rounds| Connections::needs_search(*rounds))
            .and_then(|_| self.search(state));
        let step = self.connections.advance(leaving_rounds, found);
        if step.restarts_proxy {
            tracing::info!("closing the proxy's last connections to the floating IP");
            watchdog::systemctl(watchdog::PROXY, &["try-restart --no-block"]);
        }
        // A machine that has taken the address back serves them again.
        if state.floating.role == Role::Standby
            && let Err(error) = challenge_clients(step.resets.iter())
        {
            tracing::warn!("cannot reset the last connections to the floating IP: {error}");
        }
        step.is_drained
    }

    fn search(&self, state: &State) -> Option<Vec<Flow>> {
        let address = state.machine.floating_ip?;
        self.netfilter.flows(|flow| is_open(flow, address)).ok()
    }
}
