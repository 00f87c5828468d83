//! The only code that changes Proa's nftables rules. This module installs the service network's table, restores it
//! after changes by others, and deletes stale conntrack entries. [`host`] does the same for the other tables.
//!
//! Provisioning and the container engine leave their inputs in files, and run `netd apply-firewall` where they
//! must not continue without the rules.
//!
//! The tables have no owner flag. That would protect them from `nft flush ruleset`, but a ruleset that an
//! operator has saved could not be loaded again.

pub mod host;
pub mod settings;

use std::{io, net::SocketAddrV4, process::Command};

use proa_network_client::netlink::netfilter::Netfilter;
use proa_network_model::rotation::{Flow, Rotation};
use proa_network_model::{nftables::Table, reset, ruleset, state::State};
use proa_system::command::{self, QUERY_TIMEOUT};
use socket2::{Domain, Protocol, Socket, Type};

/// The installed rules.
pub(crate) struct Firewall {
    netfilter: Netfilter,
    table: Option<Table>,
    rotation: Option<Rotation>,
    /// The kernel's generation if no other program has changed the ruleset.
    generation: u32,
}

impl Firewall {
    pub fn open() -> io::Result<Self> {
        Ok(Self { netfilter: Netfilter::open()?, table: None, rotation: None, generation: 0 })
    }

    /// Whether another program has changed any table since [`Self::apply`].
    pub fn may_be_damaged(&self) -> bool {
        self.netfilter.generation().ok() != Some(self.generation)
    }

    pub fn apply(&mut self, state: &State, rotation: &Rotation) -> io::Result<()> {
        let table = ruleset::plan(state, rotation);
        let is_updated = self.table.take().is_some_and(|old| {
            let result = self.update(&old, &table);
            result.inspect_err(|error| tracing::warn!("replacing the nftables table: {error}")).is_ok()
        });
        if !is_updated {
            self.restore(&table.render())?;
        }
        self.table = Some(table);
        if self.rotation.as_ref() != Some(rotation) {
            let local: Vec<_> = proa_base::net::locals()?.iter().map(|local| local.address).collect();
            let deleted = self.netfilter.delete_flows(|flow| rotation.is_stale(flow, &local))?;
            let evicted =
                deleted.iter().filter(|flow| flow.is_open && flow.has_reply && rotation.is_evicted(flow));
            if let Err(error) = challenge_clients(evicted) {
                tracing::warn!("cannot reset the connections to a replica that is not ready: {error}");
            }
            self.rotation = Some(rotation.clone());
        }
        Ok(())
    }

    fn update(&mut self, old: &Table, new: &Table) -> io::Result<()> {
        if self.may_be_damaged() {
            self.restore(&old.render_repair())?;
        }
        if old == new { Ok(()) } else { self.commit(&new.render_change(old)) }
    }

    fn restore(&mut self, script: &str) -> io::Result<()> {
        self.generation = self.netfilter.generation()?;
        self.rotation = None;
        self.commit(script)
    }

    fn commit(&mut self, script: &str) -> io::Result<()> {
        nft(script)?;
        self.generation = self.generation.wrapping_add(1);
        Ok(())
    }
}

/// Runs a script as one transaction.
fn nft(script: &str) -> io::Result<()> {
    command::pipe(Command::new("nft").args(["-f", "-"]), script.as_bytes(), QUERY_TIMEOUT).map(drop)
}

/// Makes the clients of deleted flows send a packet, which is answered with a reset.
pub fn challenge_clients<'a>(flows: impl Iterator<Item = &'a Flow>) -> io::Result<()> {
    let mut flows = flows.peekable();
    if flows.peek().is_some() {
        let socket =
            Socket::new(Domain::IPV4, Type::RAW.nonblocking(), Some(Protocol::from(libc::IPPROTO_RAW)))?;
        crate::peers::enlarge_buffers(&socket);
        for flow in flows {
            // A client that misses this gets the reset when it next sends data.
            let _ = socket.send_to(&reset::challenge(flow), &SocketAddrV4::new(*flow.source.ip(), 0).into());
        }
    }
    Ok(())
}
