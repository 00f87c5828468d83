//! Connection limits: which connection is admitted, waits, or gives way. No I/O, no clock.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// A connection younger than this is never evicted, so a burst of short requests queues instead
/// of cutting itself off.
const MIN_AGE: Duration = Duration::from_secs(1);
/// A client's oldest connections are never evicted, up to this many: where programs share an
/// address, these belong to the daemons that were there before the one that leaks.
const SPARED: usize = 64;
/// File descriptors left for the rest of the process, at most a quarter of all.
const SPARE_DESCRIPTORS: usize = 4096;
/// No limit is scaled below this.
const MIN_LIMIT: usize = 16;

/// The capacity of one listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Connections that all but the [`Tier::Privileged`] may hold together.
    pub shared: usize,
    /// Further connections for the [`Tier::Privileged`] only.
    pub reserved: usize,
    /// Connections that are not admitted yet. A TLS handshake holds about 40 KiB.
    pub pending: usize,
    /// File descriptors that an admitted connection needs.
    pub descriptors_each: usize,
    /// Whether the process has a larger listener. This one then gets only an eighth of the file
    /// descriptors, out of those that the larger one leaves.
    pub is_secondary: bool,
}

impl Limits {
    /// `shared` connections, and an eighth more for machines and operators.
    pub const fn of(shared: usize) -> Self {
        Self { shared, reserved: shared.div_ceil(8), pending: 512, descriptors_each: 1, is_secondary: false }
    }

    /// Scales the limits down to a process with this many file descriptors: one that runs out of
    /// them accepts nobody, whatever is reserved.
    #[must_use]
    pub fn fit(self, descriptors: usize) -> Self {
        let descriptors = if self.is_secondary { descriptors / 8 } else { descriptors };
        let usable = descriptors - SPARE_DESCRIPTORS.min(descriptors / 4);
        let wanted = (self.shared + self.reserved) * self.descriptors_each + self.pending;
        let scale = |limit: usize| (limit * usable.min(wanted) / wanted).max(limit.min(MIN_LIMIT));
        Self {
            shared: scale(self.shared),
            reserved: scale(self.reserved),
            pending: scale(self.pending),
            ..self
        }
    }

    fn per_client(&self, tier: Tier) -> usize {
        match tier {
            Tier::Unranked => self.shared,
            Tier::Restricted | Tier::Privileged => self.shared.div_ceil(2),
        }
    }
}

/// A client's claim on the capacity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tier {
    /// A machine or an operator. Only these use the reserve.
    Privileged,
    /// A viewer, an app, or a local program without a client certificate.
    Restricted,
    /// A client without a role, where no cluster key applies. It may use all shared capacity
    /// until another client needs some.
    Unranked,
}

/// The unit that a per-client limit counts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Client {
    /// The holder of a client certificate. At its limit, its new connections are refused.
    Identity(Tier, String),
    /// Everybody at one source address. At the limit a new connection replaces an older one,
    /// because it may come from another program than the one that holds the rest.
    Address(Tier, IpAddr),
}

impl Client {
    fn tier(&self) -> Tier {
        let (Self::Identity(tier, _) | Self::Address(tier, _)) = self;
        *tier
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Identity(_, name) => name.escape_debug().fmt(f),
            Self::Address(_, address) => address.fmt(f),
        }
    }
}

/// How far a pending connection has come. Each stage of an address is counted separately, so silent
/// connections do not displace a handshake from the same address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Silent,
    Handshaking,
    Queued,
}

/// A connection's number, in the order of arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Id(pub u64);

/// The outcome of [`Table::admit`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Admitted,
    /// Admitted in place of this connection of this client, which must be closed.
    Replaces(Id, Client),
    /// Not admitted now.
    Full(Full),
}

/// The limit that keeps a connection out.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Full {
    /// The client's own limit.
    #[error("too many connections: {0} has reached its limit of {1}; close some, or reuse one")]
    Client(Client, usize),
    /// The listener's limit.
    #[error("too many connections: all {0} are in use; try again later")]
    Listener(usize),
}

/// Connections grouped by a key.
#[derive(Debug)]
struct Groups<K> {
    keys: BTreeMap<Id, K>,
    groups: BTreeMap<K, BTreeMap<Id, Instant>>,
    /// Each group's size and oldest connection. The last is the largest; of equals, the oldest.
    ranking: BTreeSet<(usize, Reverse<Id>)>,
}

impl<K: Clone + Ord> Groups<K> {
    fn new() -> Self {
        Self { keys: BTreeMap::new(), groups: BTreeMap::new(), ranking: BTreeSet::new() }
    }

    fn len(&self) -> usize {
        self.keys.len()
    }

    fn count(&self, key: &K) -> usize {
        self.groups.get(key).map_or(0, BTreeMap::len)
    }

    fn insert(&mut self, id: Id, key: K, now: Instant) {
        self.keys.insert(id, key.clone());
        self.change(key, |group| group.insert(id, now));
    }

    fn remove(&mut self, id: Id) {
        if let Some(key) = self.keys.remove(&id) {
            self.change(key, |group| group.remove(&id));
        }
    }

    fn change<T>(&mut self, key: K, change: impl FnOnce(&mut BTreeMap<Id, Instant>) -> T) {
        let rank = |group: &BTreeMap<Id, Instant>| Some((group.len(), Reverse(*group.keys().next()?)));
        let mut group = self.groups.remove(&key).unwrap_or_default();
        if let Some(before) = rank(&group) {
            self.ranking.remove(&before);
        }
        change(&mut group);
        if let Some(after) = rank(&group) {
            self.ranking.insert(after);
            self.groups.insert(key, group);
        }
    }

    /// The key, size and oldest connection of the largest group.
    fn largest(&self) -> Option<(&K, usize, Id)> {
        let &(size, Reverse(oldest)) = self.ranking.last()?;
        Some((self.keys.get(&oldest)?, size, oldest))
    }

    /// The connection of a group that may be evicted now.
    fn victim(&self, key: &K, now: Instant) -> Option<(Id, K)> {
        let group = self.groups.get(key)?;
        let (id, since) = group.iter().nth(SPARED.min(group.len() / 2))?;
        (now.saturating_duration_since(*since) >= MIN_AGE).then(|| (*id, key.clone()))
    }
}

/// The connections of one listener.
#[derive(Debug)]
pub(super) struct Table {
    limits: Limits,
    pending: Groups<(IpAddr, Stage)>,
    privileged: Groups<Client>,
    others: Groups<Client>,
}

impl Table {
    pub fn new(limits: Limits) -> Self {
        Self { limits, pending: Groups::new(), privileged: Groups::new(), others: Groups::new() }
    }

    /// Records the stage of a pending connection. If there are too many, returns the one to close:
    /// the oldest of the address and stage that has the most.
    pub fn set_pending(&mut self, id: Id, address: IpAddr, stage: Stage, now: Instant) -> Option<Id> {
        self.pending.remove(id);
        self.pending.insert(id, (address, stage), now);
        let (_, _, oldest) = self.pending.largest().filter(|_| self.pending.len() > self.limits.pending)?;
        self.pending.remove(oldest);
        Some(oldest)
    }

    /// Admits a connection if its client and the listener have capacity. On a full listener the
    /// client that holds the most gives way to one that holds fewer, but never a privileged
    /// client to an unprivileged one.
    pub fn admit(&mut self, id: Id, client: &Client, now: Instant) -> Admission {
        let victim = match self.make_room(client, now) {
            Ok(victim) => victim,
            Err(full) => return Admission::Full(full),
        };
        self.pending.remove(id);
        let groups = if client.tier() == Tier::Privileged { &mut self.privileged } else { &mut self.others };
        groups.insert(id, client.clone(), now);
        victim.map_or(Admission::Admitted, |(victim, owner)| {
            self.remove(victim);
            Admission::Replaces(victim, owner)
        })
    }

    fn make_room(&self, client: &Client, now: Instant) -> Result<Option<(Id, Client)>, Full> {
        let Limits { shared, reserved, .. } = self.limits;
        let is_privileged = client.tier() == Tier::Privileged;
        let groups = if is_privileged { &self.privileged } else { &self.others };
        let (held, limit) = (groups.count(client), self.limits.per_client(client.tier()));
        let own = || groups.victim(client, now).filter(|_| matches!(client, Client::Address(..)));
        if held >= limit {
            return own().map(Some).ok_or_else(|| Full::Client(client.clone(), limit));
        }
        let total = self.privileged.len() + self.others.len();
        if total < shared + reserved && (is_privileged || self.others.len() < shared) {
            return Ok(None);
        }
        let of_largest = |groups: &Groups<Client>, above: usize| {
            let (largest, _, _) = groups.largest().filter(|(_, size, _)| *size > above)?;
            groups.victim(largest, now)
        };
        let victim = match is_privileged {
            true => of_largest(&self.others, 0).or_else(|| of_largest(&self.privileged, held + 1)),
            false => of_largest(&self.others, held + 1),
        };
        let victim = victim.or_else(|| own().filter(|_| held > SPARED));
        victim.map(Some).ok_or(Full::Listener(total))
    }

    /// Forgets a connection that was closed.
    pub fn remove(&mut self, id: Id) {
        self.pending.remove(id);
        self.privileged.remove(id);
        self.others.remove(id);
    }
}

#[cfg(test)]
#[path = "limits_tests.rs"]
mod tests;
